"""Runs the Compose services that use the Dockerfile as local processes."""

import os
import re
import shlex
import shutil
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from tests.install.environments import ROOT, VirtualEnv, run_command
from tests.support.forked import start

Services = dict[str, dict[str, Any]]
_, BUILD_STAGE, FINAL_STAGE = re.split(r"(?m)^FROM ", (ROOT / "Dockerfile").read_text())
IMAGE_PACKAGES = shlex.split(re.findall(r"pip --python \S+ install (.*)", BUILD_STAGE)[0])


def resolve_mounts(text: str, service: dict[str, Any], volumes: Path) -> str:
    """Replace the service's mount points in an argument or a variable with local paths."""
    for mount in service.get("volumes", []):
        source, target = mount.split(":")[:2]
        local = (ROOT if source.startswith(".") else volumes) / source
        local.mkdir(exist_ok=True)
        text = re.sub(rf'(?<![^"]){target}\b', str(local), text)
    return text


def resolve_command(service: dict[str, Any], volumes: Path) -> list[str]:
    """Return a service's command with its mount points replaced by local paths."""
    command = [*service.get("entrypoint", []), *service["command"]]
    return [resolve_mounts(argument, service, volumes) for argument in command]


def copy_stage_files(stage: str, workdir: Path) -> None:
    """Apply the COPY instructions that a Dockerfile stage takes from the build context."""
    for instruction in re.findall(r"(?m)^COPY (?!--from)(.*)", stage):
        *sources, target = instruction.split()
        for source in sources:
            if (ROOT / source).is_dir():
                shutil.copytree(ROOT / source, workdir / target, ignore=shutil.ignore_patterns("__pycache__"))
            else:
                (workdir / os.path.split(target)[0]).mkdir(parents=True, exist_ok=True)
                shutil.copy(ROOT / source, workdir / target)


class ProcessRunner:
    """Runs services with only the files that the Dockerfile copies and the packages that it installs."""

    def __init__(self, services: Services, directory: Path, cleanup: ExitStack) -> None:
        self.services, self.directory, self.cleanup = services, directory, cleanup
        self.processes: dict[str, list[subprocess.Popen[bytes]]] = {}
        self.workdir = directory / "app"
        copy_stage_files(BUILD_STAGE, directory / "src")
        copy_stage_files(FINAL_STAGE, self.workdir)
        self.venv = VirtualEnv(directory / "src")
        self.venv.install(*IMAGE_PACKAGES)
        self.outside_hosts = directory / "outside-hosts"
        self.outside_hosts.touch()
        (site_packages,) = self.venv.bin.parent.glob("lib/*/site-packages")
        shutil.copy(Path(__file__).with_name("network.py"), site_packages / "compose_network.py")
        arguments = f"{list(services)!r}, {str(self.outside_hosts)!r}"
        (site_packages / "network.pth").write_text(
            f"import compose_network; compose_network.install({arguments})"
        )
        self.image_files = set(self.workdir.rglob("*"))

    def run_job(self, name: str) -> None:
        self.execute(name, *resolve_command(self.services[name], self.directory))

    def start(self, name: str) -> None:
        command = resolve_command(self.services[name], self.directory)
        for _ in range(self.services[name].get("scale", 1)):
            with (self.directory / f"{name}.log").open("a") as out:
                process = subprocess.Popen(
                    command, cwd=self.workdir, env=self._build_environment(name), stdout=out
                )
            self.cleanup.enter_context(process)
            self.cleanup.callback(process.terminate)
            self.processes.setdefault(name, []).append(process)

    def execute(self, name: str, *command: str, exit_code: int = 0) -> str:
        return run_command(*command, cwd=self.workdir, env=self._build_environment(name), exit_code=exit_code)

    def launch(self, name: str, *command: str) -> subprocess.Popen[str]:
        """Like `execute`, but return the running command, with its output in one log."""
        return start(command, self._build_environment(name), cwd=self.workdir)

    def read_output(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()

    def wait_until_healthy(self, name: str) -> None:
        deadline = time.monotonic() + 120
        while True:
            try:
                self.execute(name, *self.services[name]["healthcheck"]["test"][1:])
            except AssertionError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(1)
            else:
                return

    def restart(self, name: str) -> None:
        """Kill a service, and start it again."""
        for process in self.processes.pop(name):
            process.kill()
            process.wait()
        self.start(name)
        self.wait_until_healthy(name)

    def stop(self, name: str) -> list[int]:
        """Send SIGTERM to a service's replicas and return their exit codes."""
        for process in self.processes[name]:
            process.terminate()
        return [process.wait(60) for process in self.processes[name]]

    def list_violations(self) -> list[str]:
        """Return the hosts outside Compose's network that were looked up, and the files written into the image."""
        written = set(self.workdir.rglob("*")) - self.image_files
        return [*self.outside_hosts.read_text().split(), *map(str, written)]

    def _build_environment(self, name: str) -> dict[str, str]:
        service = self.services[name]
        image = dict(pair.split("=") for pair in re.findall(r"(?m)^ENV (.*)", FINAL_STAGE)[0].split())
        image |= {"PATH": f"{self.venv.bin}{os.pathsep}{os.defpath}", "HOME": str(self.directory / "no-home")}
        # The image's packages are compiled when they are installed. Here that happens on first use.
        image |= {"PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": str(self.directory / "bytecode")}
        variables = service.get("environment", {}).items()
        return image | {key: resolve_mounts(value, service, self.directory) for key, value in variables}
