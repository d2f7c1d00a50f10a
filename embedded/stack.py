"""Runs Temporal, PostgreSQL and a fake service for each external system of the examples.

The servers do not flush to disk, so their data survives SIGKILL but not a power failure. moto is rebuilt from a request
log, which keeps IDs but not timestamps. The application's database defaults to `repeatable read`, to expose tools that
assume otherwise.
"""

import os
import sys
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

from embedded import git
from embedded._docker_steps import list_docker_notes
from embedded.engine import choose_provider
from embedded.moved_ports import remember_ports
from embedded.state import Description
from rescind_dev import ports, postgres, stack, state
from rescind_dev.http import ask
from rescind_dev.processes import Program

SANDBOX_LOGIN = "sandbox"
SANDBOX_DSN = "RESCIND_SANDBOX_DSN"  # read by `python -m embedded sandbox`
_FAKE_SERVICES = ("aws", "sandbox", "mail", "stripe")


class Stack(stack.Servers[Description]):
    """The servers and fake services of one data directory. They stop when this process exits or is killed.

    A second stack on the directory raises `AlreadyRunningError`. Orphaned processes are stopped first, and existing
    data is reused. If a port is in use, another is chosen and reported in `description.notes`.
    """

    ports = (*stack.PORTS, *_FAKE_SERVICES)
    databases: Mapping[str, str] = {"app": "app", "sandbox": SANDBOX_LOGIN}

    def _start_all(self, notes: list[str], port_reservations: ExitStack) -> None:
        has_data = (self.directory / "postgres").exists()
        super()._start_all(notes, port_reservations)
        if has_data and (advice := list_docker_notes(self.description)):
            self._description = self.description.model_copy(update={"notes": (*notes, *advice)})
            self._description.write()

    def _choose_ports(self, notes: list[str], reservations: ExitStack) -> dict[str, int]:
        self._former_ports = remember_ports(self.directory, _FAKE_SERVICES)
        return super()._choose_ports(notes, reservations)

    def _build_description(self, found: state.Description, environment: dict[str, str]) -> Description:
        del environment  # it is isolated, so it names no Docker engine
        (self.directory / "files" / "app").mkdir(parents=True, exist_ok=True)
        return Description(
            **dict(found), containers=choose_provider(os.environ), former_ports=self._former_ports
        )

    def _list_extra_programs(
        self, port: dict[str, int], environment: dict[str, str]
    ) -> list[Callable[[], Program]]:
        aws = partial(
            own_program,
            *("aws", port["aws"], http_probe("/moto-api/config"), environment),
            *("--data", str(self.directory / "aws.jsonl")),
        )
        return [aws, lambda: self._build_providers_program(port, environment)]

    def _list_setup_tasks(self, environment: dict[str, str]) -> list[Callable[[], object]]:
        return [lambda: git.create(self.directory, environment)]

    def _build_providers_program(self, port: dict[str, int], environment: dict[str, str]) -> Program:
        """Combine the fake providers, SMTP and Stripe in one process, since they share most imports."""
        extra_ports = {name: port[name] for name in ("mail", "stripe")}

        def ready(sandbox: int) -> bool:
            return http_probe("/health")(sandbox) and all(map(ports.answers, extra_ports.values()))

        dsn = postgres.dsn(port["postgres"], SANDBOX_LOGIN, self.description.password, "sandbox")
        options = [
            argument for name, number in extra_ports.items() for argument in (f"--{name}-port", str(number))
        ]
        shared = environment | {SANDBOX_DSN: dsn}
        return replace(own_program("sandbox", port["sandbox"], ready, shared, *options), also=extra_ports)


def own_program(
    name: str, port: int, ready: Callable[[int], bool], environment: dict[str, str], *options: str
) -> Program:
    """Describe a `python -m embedded` server. `ready` is called with its port."""
    command = [
        sys.executable,
        "-m",
        "embedded",
        name,
        "--host",
        ports.LOOPBACK,
        "--port",
        str(port),
        *options,
    ]
    paths = {"PYTHONPATH": str(Path(__file__).parents[1])}
    return Program(name, command, port, lambda: ready(port), environment | paths)


def http_probe(path: str) -> Callable[[int], bool]:
    """Return a readiness probe that passes when `path` responds successfully with JSON."""
    return lambda port: ask(f"http://{ports.LOOPBACK}:{port}{path}") is not None
