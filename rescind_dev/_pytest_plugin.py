"""The fixtures of `rescind.testing.plugin`, in a module that is cheap to import.

pytest loads this module in every project that has Rescind installed. It is outside the `rescind` package because
importing that package loads temporalio, pydantic and psycopg. Each fixture imports the SDK when it is first used.
"""

import os
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from importlib import import_module
from typing import Any

import pytest

LEDGER_VARIABLE = "RESCIND_TEST_LEDGER_DSN"
TEMPORAL_VARIABLE = "RESCIND_TEST_TEMPORAL_ADDRESS"


@pytest.fixture(scope="session")
def rescind_test_ledger(pytestconfig: pytest.Config) -> Iterator[str]:
    """Yield the administrator DSN of the test session's ledger.

    The ledger is installed in the database that RESCIND_TEST_LEDGER_DSN names, or else on a temporary server. Once a
    local Temporal server has stopped, its sagas are deleted, so that later tests do not inherit their locks.
    RESCIND_ALERT_URLS is unset, so that a test's sagas page nobody.
    """
    server = import_module("rescind.testing").own_database()
    with (
        _get_or_start_server(LEDGER_VARIABLE, server, pytestconfig) as dsn,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.delenv("RESCIND_ALERT_URLS", raising=False)
        import_module("rescind.ledger").install(dsn, standbys="never-promoted")
        # Parallel test processes that share a ledger cannot tell whose sagas it holds.
        is_shared = bool(os.environ.get(LEDGER_VARIABLE)) and hasattr(pytestconfig, "workerinput")
        forget_stopped_servers = import_module("rescind.testing._stopped_servers").forget_stopped_servers
        with nullcontext() if is_shared else forget_stopped_servers(dsn, pytestconfig.pluginmanager):
            yield dsn


@pytest.fixture(scope="session")
def rescind_test_temporal(pytestconfig: pytest.Config) -> Iterator[str]:
    """Yield RESCIND_TEST_TEMPORAL_ADDRESS if it is set, or else the address of a temporary Temporal server."""
    server = import_module("rescind.testing").own_temporal()
    with _get_or_start_server(TEMPORAL_VARIABLE, server, pytestconfig) as address:
        yield address


@pytest.fixture(scope="session")
def rescind_test_plugin(rescind_test_ledger: str) -> Iterator[None]:
    """Add `RescindPlugin` to every client, `WorkflowEnvironment` and `Replayer` that is created from now on.

    List it in pytest's `usefixtures` setting, so that existing tests run unchanged. The plugin uses the session's
    ledger and starts no sweeper. A client that passes its own plugin keeps it, and `RESCIND_LEDGER_DSN` names the
    session's ledger.

    Without a sweeper, the saga of a terminated workflow is not undone.

    Instead of using this fixture, a test can pass `RescindPlugin(ledger=rescind_test_ledger, sweeping=None)` to its
    client. The rules below do not apply to a client with its own plugin.

    These rules apply to your own tests, but not to `check_saga`:

    - If a mocked step raises an error, Rescind assumes that the call had no effect.
    - If a mock returns the same ID every time, each call is still undone separately. The exception is a get-or-create
      step, whose calls with equal arguments share one effect.
    - A worker need not register a compensation that its test never reaches.
    - Two tests that use the same lock or effect ID do not affect each other.
    - If a call's response is lost, Rescind skips its default wait for a late request.
    - If a pivot's payment stays pending, the workflow waits forever. Have the lookup eventually report that the payment
      succeeded or does not exist.
    """
    with import_module("rescind.testing._existing_tests").add_plugin_everywhere(rescind_test_ledger):
        yield


@pytest.fixture
def rescind_check_tool(rescind_test_ledger: str) -> Callable[..., Awaitable[Any]]:
    """Return `check_tool`, bound to the session's ledger."""
    return partial(import_module("rescind.testing").check_tool, ledger=rescind_test_ledger)


@pytest.fixture
def rescind_check_saga(
    rescind_test_temporal: str, request: pytest.FixtureRequest
) -> Callable[..., Awaitable[Any]]:
    """Return `check_saga`, bound to the session's server. Its progress and results bypass output capture."""
    terminal = request.config.pluginmanager.get_plugin("terminalreporter")
    line_breaks = iter("\n")  # the first message ends pytest's line of dots

    def print_progress(message: str) -> None:
        if terminal:
            with _suspend_pytest_capture(request.config):
                terminal.write_line(next(line_breaks, "") + message)
                terminal.flush()

    check_saga = import_module("rescind.testing").check_saga
    return partial(check_saga, temporal=rescind_test_temporal, say=print_progress)


@contextmanager
def _get_or_start_server(
    variable: str, temporary_server: AbstractContextManager[str], config: pytest.Config
) -> Generator[str]:
    with ExitStack() as stack:
        with _suspend_pytest_capture(config):  # shows the progress of a first download
            address = os.environ.get(variable) or stack.enter_context(temporary_server)
        stack.enter_context(import_module("rescind._core.ledger._development").assume_development())
        yield address


def _suspend_pytest_capture(config: pytest.Config) -> AbstractContextManager[None]:
    capture = config.pluginmanager.get_plugin("capturemanager")
    return capture.global_and_fixture_disabled() if capture else nullcontext()
