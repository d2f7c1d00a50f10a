"""A Docker engine that nobody else uses, which is gone with all its containers when its block is left."""

import os
import shutil
import socket
import subprocess
import tempfile
import time
from collections.abc import Generator
from contextlib import closing, contextmanager
from pathlib import Path

import docker

from tests.support.containers import ENGINE_SETTING
from tests.support.logs import keep_log

START_LIMIT = 60.0
"""Seconds."""


def why_no_engine() -> str:
    """Why a Docker engine can't be started here; empty if it can."""
    if not ENGINE_SETTING:
        return "the tests use Docker only if RESCIND_DOCKER_SOCKET is set"
    if os.geteuid() != 0:
        return "dockerd starts only as root"
    if Path("/sys/class/net/docker0").exists():
        return "an engine without a bridge would delete this machine's docker0"
    return "" if shutil.which("dockerd") else "there is no dockerd on the PATH"


@contextmanager
def own_engine() -> Generator[str]:
    """Its unix:// address; it has no image, no network and no firewall."""
    with tempfile.TemporaryDirectory(prefix="rescind-docker-", ignore_cleanup_errors=True) as folder:
        address = f"unix://{folder}/socket"
        places = [f"--{name}={folder}/{name}" for name in ("data-root", "exec-root", "pidfile")]
        command = ["dockerd", f"--host={address}", *places, "--bridge=none", "--iptables=false"]
        log = Path(folder) / "log"
        with log.open("wb") as out:
            engine = subprocess.Popen([*command, "--ip6tables=false"], stdout=out, stderr=out)
        keep_log(log)
        try:
            _wait_for(address, engine, log)
            yield address
            remove_containers(address)
        finally:
            engine.terminate()
            engine.wait(timeout=30)
            # The daemon leaves this mount behind, and no folder with a mount in it can be removed.
            subprocess.run(["umount", f"{folder}/exec-root/netns/default"], check=False, capture_output=True)


def remove_containers(address: str) -> None:
    """Remove every container: one that checks its own health would keep the machine busy."""
    with closing(docker.DockerClient(base_url=address, timeout=30)) as client:
        for each in client.containers.list(all=True):
            each.remove(force=True, v=True)


def _wait_for(address: str, engine: subprocess.Popen[bytes], log: Path) -> None:
    deadline = time.monotonic() + START_LIMIT
    while not _listens(address):
        if engine.poll() is not None or time.monotonic() > deadline:
            raise RuntimeError(f"dockerd did not start:\n{log.read_text()}")
        time.sleep(0.05)


def _listens(address: str) -> bool:
    # By a plain socket: a client of the SDK leaks its own when nobody listens.
    with socket.socket(socket.AF_UNIX) as asked:
        return asked.connect_ex(address.removeprefix("unix://")) == 0
