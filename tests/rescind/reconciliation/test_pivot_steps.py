"""Each kind of step as the pivot and after it, in a sandbox, without a workflow cache and with encryption."""

from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from temporalio.api.operatorservice.v1 import CreateNexusEndpointRequest
from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.ledger import Ledger
from tests.rescind.encryption.vault import make_keys
from tests.rescind.namespaces import new_namespace
from tests.rescind.reconciliation import pivot_orders as orders
from tests.rescind.reconciliation.driver import ReconciliationDriver
from tests.rescind.reconciliation.pivot_orders import Order, ShipOrder, ShipWithOwnApproval
from tests.rescind.reconciliation.test_pivot import decide, get_status, sweep
from tests.rescind.recovery.staged import install_ledger
from tests.rescind.saga.scripted import get_outcome
from tests.rescind.sagas import Handle, get_undone_things, until
from tests.rescind.sql import bank
from tests.rescind.sql.conftest import site
from tests.rescind.toy_world import TOOLS, World

__all__ = ["site"]

pytestmark = [pytest.mark.release, pytest.mark.one_case]

KEYS = make_keys("first")
KINDS = ["tool", "activity", "local activity", "remote", "nexus"]
ALL = ["hold", "ship", "bill"]


@pytest.fixture(scope="module")
def ledger_dsn(stack_environment: dict[str, str]) -> str:
    """A separate ledger, because the commands of other tests could not read its encrypted requests."""
    return install_ledger(stack_environment)[1]


@pytest.fixture(scope="module")
async def ledger(ledger_dsn: str) -> AsyncIterator[Ledger]:
    async with Ledger(ledger_dsn, connections=2, keys=KEYS) as opened:
        yield opened


@pytest.fixture(scope="module")
async def client(stack_environment, ledger_dsn, pager, pace) -> Client:
    address = stack_environment["TEMPORAL_ADDRESS"]
    plugin = RescindPlugin(
        TOOLS, ledger=ledger_dsn, sweeping=None, keys=KEYS, alerts=[pager], approval_alerts=[], pace=pace
    )
    return await Client.connect(address, namespace=await new_namespace(address, "pivot"), plugins=[plugin])


@pytest.fixture(scope="module")
async def task_queue(client: Client) -> AsyncIterator[str]:
    """The provider's worker has the application's codec, but not the plugin."""
    plain = Client(client.service_client, namespace=client.namespace, data_converter=client.data_converter)
    target = {"worker": {"namespace": client.namespace, "task_queue": orders.PROVIDER_QUEUE}}
    request = CreateNexusEndpointRequest(spec={"name": client.namespace, "target": target})
    await plain.operator_service.create_nexus_endpoint(request)
    async with (
        Worker(
            plain,
            task_queue=orders.PROVIDER_QUEUE,
            activities=orders.PROVIDER_ACTIVITIES,
            nexus_service_handlers=[orders.CourierHandler()],
        ),
        Worker(
            client,
            task_queue="orders",
            workflows=[ShipOrder, ShipWithOwnApproval],
            activities=[*orders.ACTIVITIES, *bank.ACTIVITIES],
            activity_executor=ThreadPoolExecutor(8),
            max_cached_workflows=0,
        ),
    ):
        yield "orders"


async def start(desk: ReconciliationDriver, world: World, **order: Any) -> Handle:
    return await desk.start(ShipOrder.run, Order(world=world.name, **order))


async def get_alerted_step(desk: ReconciliationDriver, handle: Handle) -> str:
    [line] = (await desk.alerts(handle, 1))[0].effects
    return line.step


async def confirm(desk: ReconciliationDriver, handle: Handle, kind: str) -> None:
    result = {"name": "manual"} if kind == "tool" else "manual"
    await desk.send_action(handle, "confirm", await get_alerted_step(desk, handle), result=result)


@pytest.mark.parametrize("kind", KINDS)
async def test_declined_pivot_rolls_back(desk: ReconciliationDriver, world: World, kind: str) -> None:
    world.plan["make ship"] = ["refuse"]
    handle = await start(desk, world, ship=kind)
    assert await get_outcome(handle) == "SagaUndone"
    assert (world.things, await get_status(desk, handle), await desk.alerts(handle, 0)) == ({}, "undone", [])


@pytest.mark.parametrize("kind", KINDS)
async def test_pivot_in_doubt_continues_with_the_confirmed_result(
    desk: ReconciliationDriver, world: World, kind: str
) -> None:
    world.plan["make ship"] = ["lose_reply"]
    handle = await start(desk, world, ship=kind)
    await confirm(desk, handle, kind)
    assert (await get_outcome(handle), dict(world.makes)) == (["manual", "bill"], dict.fromkeys(ALL, 1))


@pytest.mark.parametrize("verb", ["approve", "reject", "confirm"])
@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind != "local activity"])
async def test_operator_decides_about_a_declined_later_step(
    desk: ReconciliationDriver, world: World, kind: str, verb: str
) -> None:
    world.plan["make bill"] = ["refuse"]
    handle = await start(desk, world, ship=kind, bill=kind)
    if verb == "confirm":
        await confirm(desk, handle, kind)
    else:
        await decide(handle, verb, await get_alerted_step(desk, handle))
    outcome = {"approve": ["ship", "bill"], "reject": "UndoIncomplete", "confirm": ["ship", "manual"]}[verb]
    assert (await get_outcome(handle), get_undone_things(world)) == (outcome, [])

    if verb != "approve":  # a reset calls the rejected step, and not the one that was done manually
        again = await get_outcome(await desk.reset(handle, before_activity=1))
        assert again == ["ship", "manual" if verb == "confirm" else "bill"]
    assert (world.makes["ship"], world.makes["bill"]) == (1, verb != "confirm")
    assert (await get_status(desk, handle), (await desk.ledger.verify()).differences) == ("done", [])


@pytest.mark.parametrize("kind", ["database", "database call"])
async def test_database_step_is_a_pivot(desk: ReconciliationDriver, world: World, site, kind: str) -> None:
    handle = await start(desk, world, ship=kind, cents=130)
    assert (await get_outcome(handle), world.things) == ("SagaUndone", {})
    handle = await start(desk, world, ship=kind, fails=True)
    assert (await get_outcome(handle), list(world.things), site.balance) == ("UndoIncomplete", ["hold"], 70)


@pytest.mark.parametrize(
    ("verb", "outcome", "balance"),
    [("approve", ["ship", "70"], 70), ("reject", "UndoIncomplete", 200), ("confirm", ["ship", "5"], 200)],
)
async def test_operator_decides_about_a_failed_database_step(
    desk: ReconciliationDriver, world: World, site, verb: str, outcome: Any, balance: int
) -> None:
    handle = await start(desk, world, bill="database", cents=130)
    step = await get_alerted_step(desk, handle)
    site.sql("update accounts set cents = 200")
    if verb == "confirm":
        await desk.send_action(handle, verb, step, result={"balance": "5"})
    else:
        await decide(handle, verb, step)
    assert (await get_outcome(handle), site.balance, get_undone_things(world)) == (outcome, balance, [])


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        *((kind, None) for kind in ("tool", "activity", "remote", "nexus")),
        ("activity", "burn_item"),
        ("remote", "remote.burn_far"),
        ("nexus", "Courier.announce"),
    ],
)
async def test_irreversible_pivot_is_named_and_approved_in_any_form(
    desk: ReconciliationDriver, world: World, kind: str, name: str | None
) -> None:
    handle = await start(desk, world, ship=f"irreversible {kind}", name=name, is_approved=True, fails=True)
    assert ((await desk.report(handle)).pivot is not None, list(world.things)) == (True, ["hold", "ship"])


@pytest.mark.ci
@pytest.mark.parametrize("kind", ["remote on another queue", "ambiguous nexus"])
async def test_call_that_may_not_be_the_declared_pivot_is_rejected(
    desk: ReconciliationDriver, world: World, kind: str
) -> None:
    handle = await start(desk, world, ship=kind)
    assert await get_outcome(handle) in ("SagaRefused", "SagaUndone")
    assert (world.things, world.was_made("ship")) == ({}, False)


@pytest.mark.parametrize("kind", ["tool", "activity", "remote"])
async def test_timeout_around_a_failed_step_withdraws_its_request(
    desk: ReconciliationDriver, world: World, kind: str
) -> None:
    """The workflow has moved on, so an operator must not do the step manually."""
    world.plan["make bill"] = ["refuse"]
    handle = await start(desk, world, bill=kind, patience=6)
    await desk.alerts(handle, 1)

    async def is_running() -> bool:
        return await get_status(desk, handle) == "running"

    await until(is_running)
    assert (await desk.ledger.gates(await desk.saga_id(handle)), list(world.things)) == ([], ALL[:2])
    await handle.terminate()
    await sweep(desk)
    assert await get_status(desk, handle) == "stalled"


async def test_step_that_needed_two_approvals_needs_two_to_be_called_again(
    desk: ReconciliationDriver, world: World
) -> None:
    async def is_waiting() -> bool:
        return bool(await desk.ledger.gates(await desk.saga_id(handle)))

    world.plan["tell bill"] = ["refuse"]
    handle = await start(desk, world, bill="critical tool")
    for calls in (0, 1):
        await (desk.alerts(handle, 1) if calls else until(is_waiting))
        for who in ("anna", "ben"):
            assert world.log.count("tell bill") == calls
            await handle.execute_update("approve", {"step": "shout#1", "who": who})
    assert (await get_outcome(handle), world.makes["bill"]) == (["ship", "bill"], 1)


async def test_workflow_with_its_own_approve_update_gets_the_error(
    desk: ReconciliationDriver, world: World
) -> None:
    world.plan["make bill"] = ["refuse"]
    handle = await desk.start(ShipWithOwnApproval.run, Order(world=world.name))
    assert (await get_outcome(handle), list(world.things)) == ("UndoIncomplete", ALL[:2])
    assert (await desk.alerts(handle, 1))[0].status == "stalled"
