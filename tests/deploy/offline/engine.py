"""A Docker engine in a network namespace of its own, which has no route out."""

import os
import shutil
import subprocess
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from rescind_dev.ports import answers, any_free
from tests.support.forked import start
from tests.support.machine_lock import alone
from tests.support.polling import wait_until

PROGRAMS = ("debootstrap", "dpkg-deb", "ip", "iptables", "nsenter", "runc", "socat", "unshare")
# The engine comes from the base image's Debian release, because Debian 12 has no Compose 2.
PACKAGES = ("docker.io", "docker-cli", "docker-compose", "docker-buildx")


def list_missing_requirements() -> list[str]:
    missing = [program for program in PROGRAMS if not shutil.which(program)]
    return missing if os.geteuid() == 0 else ["root", *missing]


@dataclass
class Engine:
    """Runs commands in the engine's network namespace, where `docker` is its client."""

    pid: int
    environment: dict[str, str]
    log: Path

    def run(self, *command: str | Path, cwd: Path | None = None, exit_code: int = 0) -> str:
        """Require the command's exit code, and return its standard output."""
        with self.log.open("a") as log:
            print("$", *command, file=log, flush=True)
            offset = log.tell()
            result = subprocess.run(
                self._enter(*command),
                cwd=cwd,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                check=False,
            )
            log.write(result.stdout)
        assert result.returncode == exit_code, f"{command}\n{self.log.read_bytes()[offset:].decode()}"
        return result.stdout

    def launch(self, *command: str, cwd: Path) -> subprocess.Popen[str]:
        """Like `run`, but return the running command, with its output in one log."""
        return start(self._enter(*command), self.environment, cwd=cwd)

    @contextmanager
    def forward(self, published_port: int) -> Generator[int]:
        """Yield a port on this machine's loopback that leads to one on the engine's."""
        connect = " ".join(self._enter("socat", "STDIO", f"TCP:127.0.0.1:{published_port}"))
        with alone("start"):
            port = any_free()
            command = ["socat", f"TCP-LISTEN:{port},bind=127.0.0.1,reuseaddr,fork", "SYSTEM:$CONNECT,nofork"]
            relay = subprocess.Popen(command, env=self.environment | {"CONNECT": connect})
            wait_until(lambda: answers(port))
        with relay:
            try:
                yield port
            finally:
                relay.terminate()

    def _enter(self, *command: str | Path) -> list[str]:
        return ["nsenter", f"--target={self.pid}", "--net", *map(str, command)]


@contextmanager
def run_engine(folder: Path, packages: Path, logs: Path) -> Generator[Engine]:
    """Unpack Docker from Debian's `packages` into `folder`, and run it there. A socket needs a short path."""
    programs = folder / "programs"
    for pattern in ("docker*.deb", "containerd*.deb", "tini*.deb"):
        for package in packages.glob(pattern):
            subprocess.run(["dpkg-deb", "--extract", package, programs], check=True)
    (folder / "cli-plugins").symlink_to(programs / "usr/libexec/docker/cli-plugins")
    environment = {
        "PATH": f"{programs}/usr/sbin:{programs}/usr/bin:{os.environ['PATH']}",
        "HOME": str(folder),
        "DOCKER_CONFIG": str(folder),
        "DOCKER_HOST": f"unix://{folder}/socket",
        "DOCKER_CLI_HINTS": "false",
    }
    command = ["unshare", "--net", "--mount", "bash", Path(__file__).with_name("engine.sh"), folder]
    engine_log = logs / "engine.log"
    # Leaving this block closes the script's input and waits for it. Its own session keeps Ctrl-C from its cleanup.
    with (
        engine_log.open("w") as log,
        subprocess.Popen(
            command, env=environment, stdin=subprocess.PIPE, stdout=log, stderr=log, start_new_session=True
        ) as process,
    ):
        wait_until(lambda: process.poll() is not None or "API listen on" in engine_log.read_text(), 300)
        assert process.poll() is None, engine_log.read_text()
        yield Engine(process.pid, environment, logs / "commands.log")
