"""The pytest plugin: servers for the tests of tools and sagas, and `check_tool` and `check_saga` bound to them."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import nullcontext
from functools import partial
from typing import Any, Protocol

import pytest

from rescind.contract._models import Req, Res
from rescind.contract._tool import Tool
from rescind.ledger import install
from rescind.testing._check_tool import check_tool
from rescind.testing._laws import Certificate
from rescind.testing._postgres import own_database
from rescind.testing._temporal import own_temporal
from rescind.testing._world import World
from rescind.testing.saga._check_saga import check_saga
from rescind.testing.saga._results import SagaCheck

VARIABLE = "RESCIND_TEST_LEDGER_DSN"
"""Where the connection string of a database for tests may be given; otherwise a server is started."""


TEMPORAL_VARIABLE = "RESCIND_TEST_TEMPORAL_ADDRESS"
"""Where the address of a Temporal server for tests may be given; otherwise one is started."""


class CheckTool(Protocol):
    """What the fixture `rescind_check_tool` gives: `check_tool` with a ledger."""

    def __call__(
        self, tool: Tool[Req, Res], request: Req | Callable[[], Req], world: World, *, case: str = ""
    ) -> Awaitable[Certificate]:
        """Try every law on a tool."""
        ...


@pytest.fixture(scope="session")
def rescind_test_ledger() -> Iterator[str]:
    """The connection string of a ledger for tests, with an administrator's rights; one for the whole session.

    It is installed in the database that RESCIND_TEST_LEDGER_DSN names, or on a server of its own.
    """
    given = os.environ.get(VARIABLE)
    with nullcontext(given) if given else own_database() as dsn:
        install(dsn)
        yield dsn


@pytest.fixture
def rescind_check_tool(rescind_test_ledger: str) -> CheckTool:
    """`check_tool` with the session's ledger; await what it answers."""

    def check(
        tool: Tool[Req, Res], request: Req | Callable[[], Req], world: World, *, case: str = ""
    ) -> Awaitable[Certificate]:
        return check_tool(tool, request, world, ledger=rescind_test_ledger, case=case)

    return check


class CheckSaga(Protocol):
    """What the fixture `rescind_check_saga` gives: `check_saga` with a server."""

    def __call__(
        self,
        workflow: type,
        make_input: Callable[[], Any],
        world: World | Callable[..., Any],
        **options: Any,
    ) -> Awaitable[SagaCheck]:
        """Try a workflow with something going wrong at each of its steps; the options are those of `check_saga`."""
        ...


@pytest.fixture(scope="session")
def rescind_test_temporal() -> Iterator[str]:
    """The address of a Temporal server for tests; one for the whole session.

    It is that of the environment variable RESCIND_TEST_TEMPORAL_ADDRESS, where that is set.
    """
    if given := os.environ.get(TEMPORAL_VARIABLE):
        yield given
        return
    with own_temporal() as address:
        yield address


@pytest.fixture
def rescind_check_saga(rescind_test_temporal: str, request: pytest.FixtureRequest) -> CheckSaga:
    """`check_saga` with the session's server; await what it answers. How long it takes is told at once."""
    terminal = request.config.pluginmanager.get_plugin("terminalreporter")
    capture = request.config.pluginmanager.get_plugin("capturemanager")

    def say(words: str) -> None:
        if terminal and capture:
            with capture.global_and_fixture_disabled():
                terminal.write_line(f"\n{words}")

    return partial(check_saga, temporal=rescind_test_temporal, say=say)
