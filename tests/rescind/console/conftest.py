"""A console with a login, in front of an encrypted ledger and a namespace whose worker has the operator policy."""

from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack
from datetime import timedelta
from pathlib import Path

import pytest
from temporalio.client import Client
from temporalio.worker import Worker

from embedded import Description
from rescind import RescindPlugin
from rescind.console._backend import Backend
from rescind.console._server import listen
from rescind.identity import OperatorPolicy
from rescind.ledger import Ledger, install
from rescind.reconciliation import Pace
from tests.rescind.alerts.pager import Pager
from tests.rescind.console.site import Site, connect_to, run_console
from tests.rescind.console.workflows import RunSteps
from tests.rescind.encryption import vault
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import Sagas
from tests.rescind.toy_world import TOOLS
from tests.support.commands import long_deadlines
from tests.support.databases import create_database
from tests.support.login_provider import run_login_provider

__all__ = ["long_deadlines"]

pytestmark = pytest.mark.ci

KEYS = vault.make_keys("console")
POLICY = """
[login]
issuer = "{issuer}"
client_id = "rescind"

[people."anna@example.com"]
groups = ["oncall"]

[people."ben@example.com"]
groups = ["oncall"]

[people."viewer@example.com"]

[[rules]]
tools = "*"
groups = ["oncall"]
"""


@pytest.fixture(scope="package")
def policy_file(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The provider is on another site than the console, as it is in production."""
    with run_login_provider("--require-nonce", "true") as issuer:
        path = tmp_path_factory.mktemp("console") / "operators.toml"
        path.write_text(POLICY.format(issuer=issuer.replace("127.0.0.1", "localhost")))
        yield path


@pytest.fixture(scope="module")
async def site(
    stack: Description, stack_environment: dict[str, str], policy_file: Path
) -> AsyncIterator[Site]:
    """It has its own ledger, because the list of open cases shows all namespaces."""
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=["rescind_ledger_worker"])
    address, listener, inbox = stack_environment["TEMPORAL_ADDRESS"], listen("127.0.0.1", 0), Pager()
    plugin = RescindPlugin(
        [*TOOLS, vault.DEPOSIT],
        ledger=dsn,
        sweeping=None,
        keys=KEYS,
        operators=policy_file,
        alerts=[inbox],
        approval_alerts=[],
        pace=Pace(retries=(timedelta(days=1),)),  # only operators retry
        console_url=f"http://127.0.0.1:{listener.getsockname()[1]}/",
    )
    client = await Client.connect(
        address, namespace=await new_namespace(address, "console"), plugins=[plugin]
    )
    async with AsyncExitStack() as cleanup:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("RESCIND_KEYS", KEYS)
            backend = Backend(connect_to(client), dsn, client.namespace)
            policy = OperatorPolicy.load(policy_file)
            config = await cleanup.enter_async_context(
                run_console(backend, listener, policy=policy, web_ui=stack.web_ui, client_secret="secret")
            )
        ledger = await cleanup.enter_async_context(Ledger(dsn, connections=2, keys=KEYS))
        await cleanup.enter_async_context(
            Worker(client, task_queue="console", workflows=[RunSteps, vault.Deposits])
        )
        yield Site(config, Sagas(client, ledger, "console"), dsn, inbox)
