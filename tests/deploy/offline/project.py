"""A copy of the project, in which `docker compose` runs on a private engine."""

import shutil
import subprocess
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from tests.deploy.offline.engine import PACKAGES, Engine, run_engine
from tests.deploy.offline.images import bootstrap_debian, build_stand_ins, download_debian_packages
from tests.install.environments import ROOT

LOGS = ROOT / "build/test-results/compose"


class ComposeProject:
    """Runs Compose's commands. Like `ProcessRunner`, it can also run a command in a service."""

    def __init__(self, engine: Engine, directory: Path) -> None:
        self.engine = engine
        self.directory = directory

    def run(self, *arguments: str, exit_code: int = 0) -> str:
        return self.engine.run("docker", "compose", *arguments, cwd=self.directory, exit_code=exit_code)

    def run_shell(self, script: str) -> str:
        """Run commands as the manual prints them."""
        return self.engine.run("sh", "-ec", script, cwd=self.directory)

    def launch_shell(self, command: str) -> subprocess.Popen[str]:
        """Like `run_shell` for one command, but return it while it runs, with its output in one pipe."""
        return self.engine.launch("sh", "-c", f"exec {command}", cwd=self.directory)

    def up(self) -> None:
        """Start or update the services, and wait until all are healthy."""
        self.save_logs()
        self.run("up", "--wait", "--wait-timeout=900")

    def down(self, *options: str) -> None:
        self.save_logs()
        self.run("down", *options)

    def execute(self, name: str, *command: str, exit_code: int = 0) -> str:
        return self.run("exec", name, *command, exit_code=exit_code)

    def launch(self, name: str, *command: str) -> subprocess.Popen[str]:
        """Start a command in a container of its own, where it outlives a `restart`, with its output in one pipe."""
        options = ("--rm", "--no-deps")
        return self.engine.launch("docker", "compose", "run", *options, name, *command, cwd=self.directory)

    def read_output(self, name: str) -> str:
        return self.run("logs", name)

    def restart(self, name: str) -> None:
        """Kill a service, and start it again."""
        self.engine.run("docker", "kill", *self._list_replicas(name))
        self.up()

    def stop(self, name: str) -> list[int]:
        """Send SIGTERM to a service's replicas and return their exit codes."""
        containers = self._list_replicas(name)
        self.run("stop", name)
        return [int(code) for code in self.engine.run("docker", "wait", *containers).split()]

    def save_logs(self) -> None:
        """Write each container's state and output to `LOGS`, because both are removed with the container."""
        script = """
            for name in $(docker compose ps --all --format '{{.Name}}'); do
              log="$1/$name-$(docker inspect --format '{{.Config.Hostname}}' "$name").log"
              docker inspect --format '{{json .State}}' "$name" >"$log"
              docker logs --timestamps "$name" >>"$log" 2>&1
            done
        """
        self.engine.run("sh", "-c", script, "sh", LOGS, cwd=self.directory)

    def _list_replicas(self, name: str) -> list[str]:
        return self.run("ps", "--quiet", name).split()


def copy_project(target: Path) -> None:
    """Copy what Compose and the build read, but not a developer's `.env` or override, which may name real accounts."""
    ignore_rules = (ROOT / ".dockerignore").read_text().splitlines()
    build_context = [rule.removeprefix("!") for rule in ignore_rules if rule.startswith("!")]
    target.mkdir()
    names = (".dockerignore", "Dockerfile", "docker-compose.yml", "deploy", *build_context)
    subprocess.run(["cp", "--recursive", "--parents", *names, target], cwd=ROOT, check=True)


@contextmanager
def create_project() -> Generator[ComposeProject]:
    """Yield the project on an engine that has only the stand-in images. Afterwards, only `LOGS` remains."""
    shutil.rmtree(LOGS, ignore_errors=True)
    LOGS.mkdir(parents=True)
    print(f"The logs of the engine, the commands and the containers are in {LOGS}")  # noqa: T201 - shown on failure
    with tempfile.TemporaryDirectory(prefix="rescind-compose-", dir="/tmp") as name:
        folder = Path(name)
        debian = folder / "debian"
        bootstrap_debian(debian)
        packages = download_debian_packages(debian, PACKAGES, folder / "engine-packages")
        with run_engine(folder, packages, LOGS) as engine:
            build_stand_ins(engine, debian, folder / "stand-ins")
            project = ComposeProject(engine, folder / "rescind")
            copy_project(project.directory)
            try:
                yield project
            finally:
                project.save_logs()
