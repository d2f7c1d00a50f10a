"""Which engine is used for containers, and the image that is made for it."""

import os
import platform
import signal
import socket
import sys
import tempfile
from pathlib import Path

import pytest

from embedded.demo_image import IMAGE, connected, find_busybox, unfit
from embedded.engine import choose_provider, sockets
from embedded.world._docker import read_containers
from tests.docs.errors.sockets import get_refused_address
from tests.support.polling import wait_until

ENGINES = sockets(os.environ)
needs_engine = pytest.mark.skipif(not ENGINES, reason="no Docker engine has a socket here")


def test_no_engine_on_a_socket(tmp_path: Path) -> None:
    """ECS is used; DOCKER_HOST and contexts are not looked at."""
    settings = {
        "HOME": str(tmp_path),
        "DOCKER_HOST": f"tcp://{get_refused_address()}",
        "DOCKER_CONTEXT": "real",
    }
    found = choose_provider(settings, system=tmp_path / "docker.sock")
    assert (found.name, found.why) == ("ecs", "no local Docker socket found")


def test_unresponsive_docker_socket_falls_back_to_ecs_with_reason(tmp_path: Path) -> None:
    """ECS is used, and the reason names the socket; one in the user's runtime folder is found."""
    # The path of a socket has to be short.
    with tempfile.TemporaryDirectory(dir="/tmp") as folder, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{folder}/docker.sock")
        found = choose_provider({"XDG_RUNTIME_DIR": folder}, system=tmp_path / "docker.sock")
    assert found.name == "ecs"
    assert found.why.startswith(f"{folder}/docker.sock: ")


def test_programs_that_do_not_fit(tmp_path: Path) -> None:
    """Only a static program of the engine's own machine can be an image's only file; the reason is told."""
    script = tmp_path / "busybox"
    script.write_text("#!/bin/sh\n")
    assert unfit(script, "amd64") == "is not a 64-bit little-endian ELF program"
    if sys.platform == "linux":
        shell = Path("/bin/sh").resolve()
        assert unfit(shell, platform.machine()) == "is linked dynamically"
        assert unfit(shell, "riscv64") == "does not match the engine's architecture (riscv64)"


@needs_engine
def test_demo_image_runs_becomes_healthy_and_stops_on_sigterm() -> None:
    """It is made without a pull, runs, becomes healthy, which its page answers for, is seen, and needs no kill."""
    found = choose_provider(os.environ)
    assert found.name == "docker", found.why
    assert found.socket is not None
    with connected(found.socket) as client:
        name = f"rescind-test-{os.getpid()}"
        made = client.containers.run(
            f"{IMAGE}:2", detach=True, name=name, network_mode="none", labels={"rescind.key": "k"}
        )
        try:
            wait_until(lambda: client.containers.get(name).health == "healthy", 120)
            seen = read_containers({"RESCIND_DOCKER_SOCKET": str(found.socket)})[name]
            assert (seen.image, seen.state) == (f"{IMAGE}:2", "running")
            assert seen.labels == {"rescind.demo": "2", "rescind.key": "k"}
            made.stop(timeout=50)
            assert made.wait()["StatusCode"] != 128 + signal.SIGKILL
        finally:
            made.remove(force=True)
        assert name not in read_containers({"RESCIND_DOCKER_SOCKET": str(found.socket)})
        assert find_busybox(str(client.version()["Arch"]))[0] is not None
