"""The application of most tests: a client with the plugin, and its worker, in the test's process.

Tests call the `connect_app` fixture. A module or folder that needs another `client` or `worker` declares it with
`define_client` or `define_worker`. For the example application's own processes, see application.py.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Any, Literal

import pytest
from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.ledger import install
from tests.rescind.namespaces import new_namespace
from tests.support.application import LEDGER_LOGIN

ConnectApp = Callable[..., Awaitable[Client]]


@pytest.fixture(scope="session")
def ledger_dsn(stack_environment: dict[str, str]) -> str:
    """The worker role's DSN of an installed ledger."""
    install(stack_environment["RESCIND_LEDGER_ADMIN_DSN"], workers=[LEDGER_LOGIN])
    return stack_environment["RESCIND_LEDGER_DSN"]


@pytest.fixture(scope="session")
def connect_app(stack_environment: dict[str, str], ledger_dsn: str) -> ConnectApp:
    """A factory of clients with a new plugin, which by default uses the shared ledger, and has no sweeper or approvers.

    It takes the arguments of `RescindPlugin`, and `own_namespace`: the prefix of a namespace to create, in which no
    other test's workers or sagas run.
    """
    address = stack_environment["TEMPORAL_ADDRESS"]

    async def connect(tools: Iterable[Any] = (), *, own_namespace: str = "", **options: Any) -> Client:
        plugin = RescindPlugin(
            tools, **{"ledger": ledger_dsn, "sweeping": None, "approval_alerts": ()} | options
        )
        namespace = await new_namespace(address, own_namespace) if own_namespace else "default"
        return await Client.connect(address, namespace=namespace, plugins=[plugin])

    return connect


def define_client(
    tools: Iterable[Any], *, scope: Literal["module", "session"] = "module", **options: Any
) -> Any:
    """Return a fixture of the client that `connect_app` makes from these arguments."""

    async def client(connect_app: ConnectApp) -> Client:
        return await connect_app(tools, **options)

    return pytest.fixture(client, scope=scope)


def define_worker(*, autouse: bool = False, **options: Any) -> Any:
    """Return a fixture of a running worker of `client`, which `new_worker` makes from these options."""

    async def worker(new_worker: Any) -> AsyncIterator[Worker]:
        async with new_worker(**options) as running:
            yield running

    return pytest.fixture(worker, autouse=autouse)
