"""The trial's own servers."""

from collections.abc import Iterator
from dataclasses import replace
from types import MappingProxyType
from typing import Any

import pytest

from rescind_dev import DevServers, settings
from rescind_dev.processes import Program
from tests.support.stack_fixture import ExclusivePorts


class _EagerServers(ExclusivePorts, DevServers):
    """Starts an activity eagerly if its worker asks for that, which the other tests' server does not."""

    wanted = MappingProxyType({})  # leaves Temporal's default port free

    def _prepare_temporal(self, *arguments: Any) -> Program:
        program = super()._prepare_temporal(*arguments)
        option = "--dynamic-config-value=system.enableActivityEagerExecution=true"
        environment = {**program.environment, "GOMAXPROCS": "1", "GOGC": "400"}  # saves processor time
        return replace(program, command=[*program.command, option], environment=environment)


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    with _EagerServers(tmp_path_factory.mktemp("servers"), ui_port=0) as started:
        yield settings(started.description)
