"""An operator undoes a step by hand, and then does what the messages say. Nothing is undone twice."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from datetime import timedelta
from typing import Any
from uuid import uuid4

import httpx
import psycopg
import pytest
from pydantic import JsonValue
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from activities import catalogue
from rescind import Saga, SagaReport, undoable, undoable_remote
from rescind._core.worker.undo._undo_calls import UndoCalls
from rescind.agents import AgentCalls, AgentOutcome
from rescind.cli._app import app
from rescind.evidence import Refused
from rescind.plans import ExecutePlan, ExecutePlanInput, Plan
from rescind.sql import marker_table_ddl, undoable_transaction
from rescind.testing import read_certificates
from tests.rescind.tools.postgres_fixtures import run
from tests.support.commands import invoke_async, long_deadlines, point_at  # noqa: F401  (a fixture)
from tests.system.certificates.cases import (
    CONTAINER,
    Case,
    Outside,
    cases,
    engine_case,
    outside_of,
    settings_of,
)
from tests.system.certificates.generate import FOLDER

TOOLS = {tool.name: tool for tool in catalogue.TOOLS}
# Its undo would otherwise last for the five minutes that EC2 may need.
TOOLS["vm.launch"] = TOOLS["vm.launch"].model_copy(update={"late_for": timedelta(seconds=1)})
REVERSIBLE = [tool for tool in TOOLS.values() if tool.is_reversible and not tool.read_only]
CASES = sorted((each.tool, each.case) for each in read_certificates(FOLDER) if TOOLS[each.tool] in REVERSIBLE)
MOMENTS = ("committed", "stuck, resolve", "stuck, retry")
WALLET = {"dsn": ""}


async def connect() -> psycopg.AsyncConnection:
    return await psycopg.AsyncConnection.connect(WALLET["dsn"])


async def book_payment(db: Any, order: str) -> str:
    await db.execute("insert into payment values (%s, 30)", [order])
    return order


async def credit(db: Any, order: str) -> None:
    """Like a provider without keys, refund as often as asked."""
    await db.execute("insert into payment values (%s, -30)", [order])


def define_activity(name: str, function: Callable[[Any, str], Awaitable[Any]]) -> Any:
    @activity.defn(name=name)
    async def call(order: str) -> str | None:
        async with await connect() as db:
            return await function(db, order)

    return call


async def find(db: Any, order: str) -> str | None:
    query = "select 1 from payment where name = %s having sum(cents) > 0"
    return order if await (await db.execute(query, [order])).fetchone() else None


PLAIN, BLIND, REMOTE = (
    [define_activity(f"{kind}_{each.__name__}", each) for each in (book_payment, credit, find)]
    for kind in ("plain", "blind", "remote")
)
PLAIN_TOOL = undoable(
    PLAIN[0], undo=PLAIN[1], lookup=PLAIN[2], lookup_by_key=False, creates=True, idempotent=False
)
undoable(BLIND[0], undo=BLIND[1], creates=True, idempotent=False, undo_idempotent=False)
undoable_remote(
    REMOTE[0], undo=REMOTE[1], lookup=REMOTE[2], creates=True, idempotent=False, undo_idempotent=False
)
TRANSACTION = undoable_transaction(connect, book_payment, undo=credit, detect_conflicts=False)
KINDS = {
    "undoable": PLAIN[0],
    "undoable without a lookup": BLIND[0],
    "quick": PLAIN[0],
    "remote": REMOTE[0],
    "transaction": TRANSACTION.do,
    "agent call": TRANSACTION.do,
}


@workflow.defn
class CallTool:
    """Commits one step of a tool."""

    @workflow.run
    async def run(self, name: str, request: JsonValue) -> None:
        async with Saga(approved=[name]) as saga:
            await saga.step(TOOLS[name], TOOLS[name].request_type.model_validate(request))
            await saga.commit()


@workflow.defn
class Pay:
    """Commits one payment, as a step of the given kind."""

    @workflow.run
    async def run(self, kind: str, order: str) -> None:
        async with Saga() as saga:
            if kind == "agent call":
                calls = AgentCalls(saga, [TRANSACTION.tool])
                await calls.call_or_error_text(calls.functions[0].name, {"order": order})
            elif kind == "quick":
                await workflow.execute_local_activity(
                    KINDS[kind], order, start_to_close_timeout=timedelta(seconds=8)
                )
            else:
                queue = {"task_queue": "remote"} if kind == "remote" else {}
                await workflow.execute_activity(
                    KINDS[kind], order, schedule_to_close_timeout=timedelta(seconds=60), **queue
                )
            AgentOutcome(success=True, summary="").require_success()
            await saga.commit()


@pytest.fixture(scope="module")
async def outside(stack_environment: dict[str, str], tmp_path_factory: Any) -> AsyncIterator[Outside]:
    async with outside_of(stack_environment, tmp_path_factory.mktemp("manual")) as made:
        with pytest.MonkeyPatch.context() as worker:
            for name, value in settings_of(made).items():
                worker.setenv(name, value)
            yield made


@pytest.fixture(scope="module")
async def client(outside: Outside, connect_app: Any, ledger_dsn: str) -> AsyncIterator[Client]:
    WALLET["dsn"] = outside.ledger
    run(outside.ledger, f"create table payment (name text, cents int); {marker_table_ddl()}")
    client = await connect_app([*REVERSIBLE, TRANSACTION.tool], own_namespace="manual", quick_steps=True)
    address = outside.environment["TEMPORAL_ADDRESS"]
    async with AsyncExitStack() as stack:
        stack.enter_context(point_at(address, client.namespace, ledger_dsn))
        remote = await Client.connect(address, namespace=client.namespace)
        await stack.enter_async_context(Worker(remote, task_queue="remote", activities=REMOTE))
        worker = Worker(
            client,
            task_queue="manual",
            workflows=[CallTool, Pay, ExecutePlan],
            activities=[*PLAIN[:2], *BLIND[:2], *TRANSACTION.activities],
            workflow_runner=UnsandboxedWorkflowRunner(),
        )
        await stack.enter_async_context(worker)
        yield client


@dataclass
class Operator:
    """Runs commands on one saga of one step."""

    saga: str

    async def run(self, command: str, *words: str) -> tuple[int, str]:
        result = await invoke_async(app, command, self.saga, *words)
        print(command, result.out, result.err)  # noqa: T201  (shown if the test fails)
        return result.code, result.out

    async def read_report(self) -> SagaReport:
        return SagaReport.model_validate_json((await self.run("show", "--json"))[1])

    async def make_stuck(self) -> None:
        async def refuse(*_: object) -> None:
            raise Refused("the provider declined the undo")

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(UndoCalls, "compensate", refuse)
            assert (await self.run("undo", "--yes"))[0] == 3

    async def close(self, moment: str) -> None:
        """Say that the step was undone by hand whenever a message offers that, and retry whenever one advises it."""
        [step] = [each.step for each in (await self.read_report()).steps]
        first = ("undo", "--yes") if moment == "committed" else ("retry", step)
        if moment == "stuck, resolve" or (await self.run(*first))[0]:
            assert moment == "stuck, resolve" or "resolve" in (await invoke_async(app, "unresolved")).out
            code, answer = await self.run("resolve", step, "--note", "undone by hand")
            if code and "retry" in answer:
                await self.run("retry", step)
        [closed] = (await self.read_report()).steps
        assert (closed.state.value in ("undone", "resolved"), closed.is_disputed) == (True, False)


async def undo_by_hand(case: Case, before: Any, outside: Outside) -> None:
    world: Any = case.world
    if hasattr(world, "take_away"):
        await world.take_away()
    elif case.tool == "postgres.migrate":
        await asyncio.to_thread(run, getattr(world, "_whole", world).dsn, case.request.down)
    elif case.tool == "files.write":
        (world.place / world.path).write_text("old\n")
    elif case.tool == "ecs.deploy":
        revision = before["services"][0]["taskDefinition"]
        await asyncio.to_thread(
            world.ecs.update_service, cluster="certified", service=world.service, taskDefinition=revision
        )
    elif case.tool == CONTAINER:
        for name in (await world.snapshot()).keys() - before.keys():
            await asyncio.to_thread(world.client.api.remove_container, name, force=True)
        for name in before:
            await asyncio.to_thread(world.client.api.start, name)
    elif case.tool == "hotels.book_blind":
        async with httpx.AsyncClient() as http:
            for reference in await world.snapshot():
                url = f"{outside.environment['RESCIND_HOTELS_URL']}/blind/bookings/{reference}"
                (await http.delete(url)).raise_for_status()
    else:
        assert case.tool == "email.send"  # the operator's correction does not pass through the tool


async def read_without_bookkeeping(case: Case) -> Any:
    """Leave out the markers and unused revisions that a manual undo forgets, and that the tool may still remove."""
    snapshot = await case.world.snapshot()
    if case.provider == "postgres":
        return {
            name: each for name, each in snapshot.relations.items() if not name.startswith("rescind_marks.")
        }
    if case.provider == "git":
        return [ref for ref in snapshot if not ref.startswith("refs/rescind/")]
    return snapshot["services"] if case.provider == "ecs" else snapshot


@pytest.mark.one_case
@pytest.mark.parametrize(
    ("name", "variant", "is_plan", "moment"),
    [
        (*case, moment)
        for case in [*((*each, False) for each in CASES), ("postgres.migrate", "", True)]
        for moment in MOMENTS
        # No tool can see an operator's own email, so `undo` and `retry` ask for another correction.
        if case[0] != "email.send" or moment == "stuck, resolve"
    ],
)
@pytest.mark.timeout(1200)  # test_reports.py may have the Docker engine alone for 900 seconds
async def test_tool_undone_by_hand_changes_nothing_more_and_closes(
    client: Client, outside: Outside, name: str, variant: str, moment: str, *, is_plan: bool
) -> None:
    with engine_case(outside.environment if name == CONTAINER else {}) as container:
        if name == CONTAINER and container is None:
            pytest.skip("needs a Docker engine")
        case: Any = container or next(c for c in cases(outside) if (c.tool, c.case) == (name, variant))
        await case.world.reset()
        before, operator = await case.world.snapshot(), Operator(uuid4().hex)
        request = (case.request() if callable(case.request) else case.request).model_dump(mode="json")
        options: Any = {"id": operator.saga, "task_queue": "manual"}
        if is_plan:
            plan = Plan.model_validate({"steps": [{"id": "s", "tool": name, "arguments": request}]})
            await client.execute_workflow(ExecutePlan.run, ExecutePlanInput(plan=plan), **options)
        else:
            await client.execute_workflow(CallTool.run, args=[name, request], **options)
        await case.world.snapshot()  # waits until the provider shows the change
        if moment != "committed":
            await operator.make_stuck()
        await undo_by_hand(case, before, outside)
        restored = await read_without_bookkeeping(case)
        await operator.close(moment)
        assert await read_without_bookkeeping(case) == restored


@pytest.mark.one_case
@pytest.mark.parametrize("moment", MOMENTS[:2])
@pytest.mark.parametrize("kind", KINDS)
async def test_payment_refunded_by_hand_is_refunded_once(client: Client, kind: str, moment: str) -> None:
    operator = Operator(uuid4().hex)
    await client.execute_workflow(Pay.run, args=[kind, operator.saga], id=operator.saga, task_queue="manual")
    if moment != "committed":
        await operator.make_stuck()
    async with await connect() as db:
        await credit(db, operator.saga)
    if moment == "committed":
        # The saga is closed. The preview must not pass the payment off as present, which would invite an undo.
        preview = " ".join((await operator.run("undo", "--dry-run"))[1].split())
        assert "now: not checked" in preview or "now: not found" in preview
    else:
        await operator.close(moment)
    payments = run(WALLET["dsn"], f"select cents from payment where name = '{operator.saga}' order by 1")
    assert payments == [(-30,), (30,)]


async def migrate_prices(client: Client, up: str, down: str) -> Operator:
    operator = Operator(uuid4().hex)
    up, down = (f"UPDATE price SET amount = amount {each}" for each in (up, down))
    request = {"database": "postgres.migrate", "name": "m", "up": up, "down": down, "restores": "exact"}
    await client.execute_workflow(
        CallTool.run, args=["postgres.migrate", request], id=operator.saga, task_queue="manual"
    )
    return operator


@pytest.fixture
def prices(outside: Outside) -> str:
    run(
        dsn := outside.dsns["postgres.migrate"],
        """DROP SCHEMA IF EXISTS rescind_marks CASCADE; DROP TABLE IF EXISTS price;
        CREATE TABLE price (id int PRIMARY KEY, amount int); INSERT INTO price VALUES (1, 19), (2, 250)""",
    )
    return dsn


@pytest.mark.parametrize("is_resolved", [False, True])
async def test_conversion_undone_by_hand_blocks_no_earlier_one(
    client: Client, prices: str, *, is_resolved: bool
) -> None:
    first, later = await migrate_prices(client, "* 100", "/ 100"), await migrate_prices(client, "+ 5", "- 5")
    run(prices, "UPDATE price SET amount = amount - 5")
    if is_resolved:  # after this edit, only the operator's word shows that the migration is gone
        run(prices, "UPDATE price SET amount = 30000 WHERE id = 2")
        assert (await later.run("undo", "--yes"))[0] == 3
        await later.close("stuck, resolve")
    assert [(await each.run("undo", "--yes"))[0] for each in (first, later)] == [0, 0]
    assert run(prices, "SELECT amount FROM price ORDER BY id") == [(19,), (300 if is_resolved else 250,)]


async def test_conversion_without_its_marker_stays_unresolved(client: Client, prices: str) -> None:
    operator = await migrate_prices(client, "* 100", "/ 100")
    run(prices, "DROP SCHEMA rescind_marks CASCADE")
    assert (await operator.run("undo", "--yes"))[0] == 3
    assert (await operator.run("retry", "migrate#1"))[0] == 3


async def test_undo_of_conversion_whose_reply_is_lost_stays_clean(
    client: Client, prices: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lose_reply(*arguments: Any) -> None:
        monkeypatch.setattr(UndoCalls, "compensate", compensate)
        await compensate(*arguments)
        raise ConnectionResetError

    operator, compensate = await migrate_prices(client, "* 100", "/ 100"), UndoCalls.compensate
    monkeypatch.setattr(UndoCalls, "compensate", lose_reply)
    assert (await operator.run("undo", "--yes"))[0] == 0
    assert run(prices, "SELECT amount FROM price ORDER BY id") == [(19,), (250,)]
