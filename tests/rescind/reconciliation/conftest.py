"""A namespace and a worker for each module, whose reconciliations alert a pager."""

import pytest
from temporalio.client import Client

from rescind.ledger import Ledger
from rescind.reconciliation import Pace
from tests.rescind.alerts.pager import BrokenChannel, Pager
from tests.rescind.namespaces import define_task_queue
from tests.rescind.reconciliation.driver import ReconciliationDriver
from tests.rescind.recovery.staged import LONG, shared_stage, stage
from tests.rescind.toy_workflows import MakeThings
from tests.rescind.toy_world import TOOLS
from tests.support.app import ConnectApp

__all__ = ["shared_stage", "stage"]

task_queue = define_task_queue(workflows=[MakeThings])


@pytest.fixture(scope="module")
def pager() -> Pager:
    return Pager()


@pytest.fixture(scope="module")
def pace() -> Pace:
    """Neither a reminder nor an automatic retry becomes due."""
    return Pace(alerts=(LONG,), retries=(LONG,))


@pytest.fixture(scope="module")
def failing_channels() -> list:
    return [BrokenChannel()]


@pytest.fixture(scope="module")
async def client(connect_app: ConnectApp, pager: Pager, pace: Pace, failing_channels: list) -> Client:
    return await connect_app(
        TOOLS, own_namespace="reconciliation", alerts=[*failing_channels, pager], pace=pace
    )


@pytest.fixture
def desk(client: Client, ledger: Ledger, task_queue: str, pager: Pager) -> ReconciliationDriver:
    return ReconciliationDriver(client, ledger, task_queue, pager)
