"""A failover loses writes of sagas that are past their pivot. All sagas of the module go through the same one.

The standby has either nothing of a saga, or everything up to the write in question. The worker is replaced too, so only
Temporal knows what happened.
"""

import asyncio
import base64
import itertools
import uuid
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest
from temporalio import activity
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import Absent, Applied, Call, RescindPlugin, Risk, Tool
from rescind._operator._connection import Server
from rescind._operator._resume import preview_resume
from rescind.ledger import Ledger
from rescind.recovery import Sweeping
from tests.rescind import toy_world
from tests.rescind.alerts.pager import Pager
from tests.rescind.namespaces import new_namespace
from tests.rescind.reconciliation.driver import ReconciliationDriver, until_awaiting_decision
from tests.rescind.recovery.conftest import look_once
from tests.rescind.saga import scripted
from tests.rescind.saga.scripted import COMMIT, FAIL, WAIT, catch, finish, firm_step, get_outcome
from tests.rescind.sagas import eventually, get_undone_things, until, until_called
from tests.rescind.toy_world import TOOLS, WORLDS, MakeThing, Thing, World
from tests.support.postgres_cluster import run_replicated_ledger

pytestmark = pytest.mark.release

KEYS = f"one:{base64.b64encode(bytes(range(32))).decode()} digest:{base64.b64encode(bytes(32)).decode()}"
HOLD, BILL = firm_step("hold"), firm_step("bill")
PASSED = ["log", "passed"]

STANDBYS = ("empty", "behind")
STOPS = ("running", "failed", "terminated", "partial", "declined", "commits", "terminated and resumed")
DECISIONS = {
    "confirm the pivot": ("make ship", "lose_reply", ["hold", "ship", "bill"]),
    "confirm": ("make bill", "refuse", ["hold", "ship"]),
    "approve": ("make bill", "refuse", ["hold", "ship", "bill"]),
    "reject": ("make bill", "refuse", ["hold", "ship"]),
}
"""The call that needs each decision, what that call does, and what the workflow has made after the decision."""

SEQUELS = ("continues", "is reset", "was terminated and is reset")


@activity.defn
async def ship_part(call: Call[MakeThing]) -> Thing:
    WORLDS[call.request.world].make("ship", call.key)
    raise ApplicationError("the second parcel did not fit", non_retryable=True)


@activity.defn
async def find_part(call: Call[MakeThing]) -> Applied[Thing] | Absent:
    is_shipped = WORLDS[call.request.world].was_made("ship")
    return Applied(result=Thing(name="ship"), partial=True) if is_shipped else Absent()


SHIP_PART = Tool(
    name="toy.ship_part",
    description="Ship only a part, and fail.",
    forward=ship_part,
    compensate=None,
    lookup=find_part,
    is_reversible=False,
    risk=Risk.HIGH,
)


@dataclass
class Order:
    """A saga that ships, and what happens to it while the standby is disconnected."""

    desk: ReconciliationDriver
    standby: str
    ending: str
    decision: str | None = None

    async def start(self) -> None:
        """Run until just before the announcement or the decision."""
        name = f"world-{uuid.uuid4()}"
        self.world = WORLDS[name] = World(name=name)
        pivot = "SHIP_PART" if self.ending == "partial" else "MAKE_BLIND"
        ship = scripted.step("ship", tool=pivot)
        if self.decision:
            call, behaviour, _ = DECISIONS[self.decision]
            self.world.plan[call] = [behaviour]
            script = [HOLD, ship, catch(BILL), firm_step("mail"), PASSED, WAIT, COMMIT]
        elif self.ending in ("commits", "terminated and resumed"):
            ship, bill = ["random_step", "ship", pivot], ["random_step", "bill", "MAKE_DEDUPLICATED"]
            script = [HOLD, ["log", "held"], ["wait", "ship"], ship, PASSED, WAIT, bill, COMMIT]
        else:
            script = [HOLD, ["log", "held"], ["wait", "ship"], ship, PASSED, WAIT, FAIL]
        if self.ending == "declined":
            self.world.plan["make ship"] = ["refuse"]
        saga = scripted.saga(
            *script, pivot=pivot, approved=[SHIP_PART.name], read_only_calls=["log_scripted_line"]
        )
        self.handle = await scripted.start(self.desk, self.world, saga)
        await (self.desk.alerts(self.handle, 1) if self.decision else until_called(self.world, "held"))

    async def proceed(self) -> None:
        """Make the writes that the failover will lose."""
        if self.standby == "empty":
            await self.start()
        match self.decision:
            case None:
                await self.handle.signal("signal", [["set", "ship"]])
            case "approve" | "reject":
                await self.handle.execute_update(
                    self.decision, {"step": "bill#1", "who": "anna", "note": "why"}
                )
            case _:
                step = "bill#1" if self.decision == "confirm" else "ship#1"
                await self.desk.send_action(self.handle, "confirm", step, result={"name": "by hand"})
        if self.ending == "partial":
            await until_awaiting_decision(self.handle, "ship#1")
            return
        if self.ending == "declined":
            assert await get_outcome(self.handle) == "SagaUndone"
            return
        await until_called(self.world, "passed")
        if self.ending == "failed":
            assert await finish(self.handle) == "UndoIncomplete"
        elif "terminated" in self.ending:
            await self.handle.terminate()

    async def wait_for_status(self, status: str) -> None:
        async def has_status() -> bool:
            return (await self.desk.view(self.handle)).status == status

        await until(has_status)


Orders = dict[tuple[str | None, str, str], Order]


@asynccontextmanager
async def run_worker(desk: ReconciliationDriver, dsn: str) -> AsyncGenerator[None]:
    plugin = RescindPlugin([*TOOLS, SHIP_PART], ledger=dsn, sweeping=None, alerts=[desk.pager])
    address = desk.client.service_client.config.target_host
    client = await Client.connect(address, namespace=desk.client.namespace, plugins=[plugin])
    async with Worker(client, task_queue=desk.task_queue, **scripted.WORKER):
        yield


async def run_few_at_a_time(jobs: list[Callable[[], Awaitable[None]]]) -> None:
    """On a busy machine, the waits of all sagas at once would time out."""
    for start in range(0, len(jobs), 4):
        await asyncio.gather(*(job() for job in jobs[start : start + 4]))


@pytest.fixture(
    scope="module", params=["", pytest.param(KEYS, marks=pytest.mark.trial)], ids=["plain", "encrypted"]
)
async def orders(stack_environment: dict[str, str], request: Any) -> AsyncIterator[Orders]:
    """The sagas by decision, standby and ending, after the repair and a sweep."""
    address = stack_environment["TEMPORAL_ADDRESS"]
    with pytest.MonkeyPatch.context() as patch, run_replicated_ledger() as pair:
        patch.setenv("RESCIND_KEYS", request.param)
        patch.setattr(toy_world, "SHIP_PART", SHIP_PART, raising=False)
        namespace = await new_namespace(address, "pivot")
        client = await Client.connect(address, namespace=namespace, plugins=[RescindPlugin()])
        desk = ReconciliationDriver(client, Ledger(pair.dsn, connections=2), "orders", Pager())
        cases = [
            *itertools.product([None], STANDBYS, STOPS),
            *itertools.product(DECISIONS, STANDBYS, SEQUELS),
        ]
        orders = {case: Order(desk, *case[1:], decision=case[0]) for case in cases}
        async with run_worker(desk, pair.dsn):
            await run_few_at_a_time([order.start for order in orders.values() if order.standby == "behind"])
            await asyncio.to_thread(pair.stop_replication)
            await run_few_at_a_time([order.proceed for order in orders.values()])
        await asyncio.to_thread(pair.fail_over)
        announced = pair.standby.sql("select 1 from rescind.saga where pivots is not null")
        decided = pair.standby.sql(
            "select 1 from rescind.journal where event in ('resolve', 'approve', 'reject')"
        )
        assert (len(announced), decided) == (len(DECISIONS) * len(SEQUELS), [])

        async def has_resumed() -> bool:
            query = "select 1 from rescind.watermark where said_at is not null"
            return bool(await asyncio.to_thread(pair.standby.sql, query))

        async with run_worker(desk, pair.dsn), desk.ledger:
            await until(has_resumed, within=180)
            await look_once(client, "repaired", Sweeping())
            yield orders
            assert (await desk.ledger.verify()).differences == []


@pytest.mark.one_case
@pytest.mark.parametrize("ending", ["running", "failed", "terminated"])
@pytest.mark.parametrize("standby", STANDBYS)
async def test_lost_announcement_never_leads_to_a_refund(orders: Orders, standby: str, ending: str) -> None:
    order = orders[None, standby, ending]
    if ending == "running":
        assert await finish(order.handle) == "UndoIncomplete"
    await order.wait_for_status("stalled")
    await order.desk.alerts(order.handle, 1)
    await look_once(order.desk.client, order.handle.id, Sweeping())

    view = await order.desk.view(order.handle)
    assert (view.state, view.pivot, view.status) == ("open", "ship#1", "stalled")
    assert (list(order.world.things), get_undone_things(order.world)) == (["hold", "ship"], [])


@pytest.mark.parametrize("standby", STANDBYS)
async def test_saga_whose_announcement_was_lost_commits_without_an_alert(
    orders: Orders, standby: str
) -> None:
    order = orders[None, standby, "commits"]
    assert await finish(order.handle) == []
    await order.wait_for_status("done")
    await look_once(order.desk.client, order.handle.id, Sweeping())

    assert order.world.makes == {"hold": 1, "ship": 1, "bill": 1}
    assert (get_undone_things(order.world), order.desk.pager.was_alerted(order.handle)) == ([], False)


@pytest.mark.parametrize("standby", STANDBYS)
async def test_lost_rollback_after_a_declined_pivot_is_neither_repeated_nor_alerted(
    orders: Orders, standby: str
) -> None:
    order = orders[None, standby, "declined"]
    await order.wait_for_status("undone")
    await look_once(order.desk.client, order.handle.id, Sweeping())

    assert (list(order.world.things), get_undone_things(order.world)) == ([], ["hold"])
    assert not order.desk.pager.was_alerted(order.handle)


@pytest.mark.parametrize("standby", STANDBYS)
async def test_resume_finishes_a_terminated_saga_whose_announcement_was_lost(
    orders: Orders, standby: str
) -> None:
    """The pivot has a random argument, so the reset point must follow it."""
    order = orders[None, standby, "terminated and resumed"]
    desk, server = order.desk, Server(order.desk.client, "orders")
    await order.wait_for_status("stalled")
    [alert, *_] = await desk.alerts(order.handle, 1)
    assert [finding.key.partition("/")[0] for finding in alert.questions] == ["unfinished"]

    [action] = (await preview_resume(server, desk.ledger, await desk.saga_id(order.handle))).actions
    await action.send(server, who="anna", note=None, proof=None)
    assert await finish(desk.client.get_workflow_handle(order.handle.id)) == []
    await order.wait_for_status("done")
    await eventually(lambda: [each.number for each in desk.pager.alerts if each.saga == alert.saga][-1] == 0)
    assert (order.world.makes, get_undone_things(order.world)) == ({"hold": 1, "ship": 1, "bill": 1}, [])


def test_failover_sends_no_alert_that_is_not_about_a_saga(orders: Orders) -> None:
    pager = orders[None, "empty", "running"].desk.pager
    assert [alert.text for alert in pager.alerts if alert.saga is None] == []


@pytest.mark.parametrize("standby", STANDBYS)
async def test_partial_pivot_does_not_pass_for_a_success(orders: Orders, standby: str) -> None:
    order = orders[None, standby, "partial"]
    await order.wait_for_status("needs_a_person")
    missing = await order.desk.ledger.open_effects(await order.desk.saga_id(order.handle))
    assert [(effect.tool, effect.has_failed) for effect in missing.effects] == [(SHIP_PART.name, True)]

    await until_awaiting_decision(await order.desk.reset(order.handle, before_activity=1), "ship#1")
    assert ("passed" in order.world.log, order.world.makes["ship"]) == (False, 1)


@pytest.mark.one_case
@pytest.mark.parametrize("sequel", SEQUELS)
@pytest.mark.parametrize("standby", STANDBYS)
@pytest.mark.parametrize("decision", DECISIONS)
async def test_lost_decision_is_restored_and_no_call_is_repeated(
    orders: Orders, decision: str, standby: str, sequel: str
) -> None:
    order = orders[decision, standby, sequel]
    desk, world = order.desk, order.world
    calls = [call for call in world.log if call.startswith("make")]
    await order.wait_for_status("stalled" if "terminated" in sequel else "running")
    handle = order.handle if sequel == "continues" else await desk.reset(order.handle, before_activity=1)

    caught = await asyncio.wait_for(finish(handle), 60)
    assert caught == (["StepFailed (absent)"] if decision == "reject" else [])
    assert list(world.things) == [*DECISIONS[decision][2], "mail"]
    assert [call for call in world.log if call.startswith(("make", "unmake"))] == calls
    view = await desk.view(order.handle)
    authors = [line.body["who"] for line in view.journal if line.event in ("resolve", "approve", "reject")]
    assert (view.status, authors) == ("done", ["anna"])
