"""A compensation reads why it runs on every recovery path, with encryption and pages of two steps."""

import asyncio
import json
from collections import defaultdict
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import psycopg
import pytest
from temporalio import activity, workflow
from temporalio.client import WorkflowFailureError
from temporalio.exceptions import ApplicationError

from rescind import (
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Retries,
    Saga,
    Sensitive,
    StepFailed,
    Tool,
    UndoReason,
    undo_reason,
    undoable,
    undoable_remote,
)
from rescind._core.failover._history_scan import HistoryScan
from rescind._core.failover._ledger_rebuild import LedgerRebuilder
from rescind._core.ledger._search import SagaFilter, SagaSearch
from rescind.evidence import Refused
from rescind.ledger import Ledger
from rescind.reconciliation import reconciliation_id
from tests.rescind.encryption.vault import make_keys
from tests.rescind.namespaces import define_task_queue
from tests.rescind.recovery.staged import install_ledger
from tests.rescind.sagas import Handle, Sagas, eventually, until

pytestmark = pytest.mark.release

KEYS = make_keys("reasons")
SEEN: defaultdict[str, list[UndoReason]] = defaultdict(list)
"""What the compensations have read, by case."""

SECRET = "4242-4242-4242"
ERROR = 'no seats: 1e+5 \\u0000 "taken"'


class Seat(Request):
    """`error` makes the step fail."""

    case: str
    error: str = ""
    card: Sensitive[str] = SECRET


@activity.defn
async def take_seat(call: Call[Seat]) -> Result:
    assert undo_reason().kind == "unknown"
    if call.request.error:
        raise Refused(call.request.error)
    return Result()


@activity.defn(no_thread_cancel_exception=True)
def free_seat(receipt: Receipt[Seat, Result]) -> Restoration:
    case = receipt.call.request.case
    SEEN[case].append(undo_reason())
    if case.startswith("retry") and len(SEEN[case]) <= 2:
        raise ConnectionError if len(SEEN[case]) == 1 else Refused("not now")
    return Restoration.exact()


SEAT = Tool(
    name="reasons.take_seat",
    description="Take a seat.",
    forward=take_seat,
    compensate=free_seat,
    is_reversible=True,
    quick=True,
    undo_retries=Retries(tries=3, first_wait=timedelta(milliseconds=50)),
)


@activity.defn
async def drop_ticket(case: str) -> None:
    SEEN[case].append(undo_reason())


@activity.defn
async def print_ticket(case: str) -> None:
    pass


@activity.defn(name="PrintPass")
async def print_pass(case: str) -> None:
    pass


@activity.defn(name="DropPass")
async def drop_pass(case: str, reason: UndoReason) -> None:
    SEEN[case].append(reason)


undoable(
    print_ticket,
    undo=drop_ticket,
    undo_args=lambda args, _: [args.case],
    idempotent=True,
    undo_idempotent=True,
    creates=True,
)
undoable_remote(
    "PrintPass",
    undo="DropPass",
    parameters=["case"],
    undo_args=lambda args, _: [args.case, undo_reason()],
    idempotent=True,
    undo_idempotent=True,
    creates=True,
)


@workflow.defn(sandboxed=False)
class TakeSeats:
    """Takes seats, and then causes the undo that the case names."""

    @workflow.run
    async def run(self, case: str) -> None:
        async with Saga(reference=case) as saga:
            if case.endswith("savepoint"):
                with suppress(StepFailed):
                    async with saga.savepoint():
                        await self.take_seats(saga, case, 1 if "retry" in case else 3, ERROR)
            elif case == "child":
                with suppress(StepFailed):
                    await saga.child(TakeSeats.run, "in child")
            elif case == "remote":
                await workflow.execute_activity(
                    "PrintPass", case, schedule_to_close_timeout=timedelta(minutes=1)
                )
                await self.take_seats(saga, case, 0, ERROR)
            elif case in ("undoable", "own call"):
                await workflow.execute_activity(
                    print_ticket, case, start_to_close_timeout=timedelta(minutes=1)
                )
                if case == "undoable":
                    raise ApplicationError(f"bad \0 {ERROR}")
                await workflow.execute_activity(
                    drop_ticket, case, start_to_close_timeout=timedelta(minutes=1)
                )
            else:
                fails = case in ("failed", "paged", "retry", "in child")
                await self.take_seats(
                    saga, case, {"paged": 5, "retry": 1}.get(case, 2), ERROR if fails else ""
                )
            await workflow.wait_condition(lambda: case not in ("cancelled", "terminated", "restarted"))
            if case == "secret":
                raise ApplicationError(f"declined {SECRET}")
            if case == "rollback":
                await saga.rollback("sold out")
                return
            if case == "undo":
                await saga.undo("take_seat#1")
            await saga.commit(final=True)
        if case == "undo after commit":
            await saga.undo("take_seat#1")

    async def take_seats(self, saga: Saga, case: str, count: int, error: str) -> None:
        for _ in range(count):
            await saga.step(SEAT, Seat(case=case))
        if error:
            await saga.step(SEAT, Seat(case=case, error=error))


@pytest.fixture(scope="module")
def own_dsn(stack_environment: dict[str, str]) -> str:
    """A separate ledger, because other tests could not read its encrypted rows."""
    return install_ledger(stack_environment)[1]


@pytest.fixture(scope="module")
async def client(connect_app, own_dsn):
    return await connect_app([SEAT], own_namespace="reasons", ledger=own_dsn, keys=KEYS, undo_page=2)


@pytest.fixture
async def ledger(own_dsn: str):
    async with Ledger(own_dsn, connections=2, keys=KEYS) as opened:
        yield opened


task_queue = define_task_queue(
    workflows=[TakeSeats], activities=[print_ticket, drop_ticket, print_pass, drop_pass]
)


def failed_at(step: str) -> UndoReason:
    return UndoReason(kind="failed", step=step, message=ERROR)


async def finish(sagas: Sagas, case: str) -> Handle:
    handle = await sagas.start(TakeSeats.run, case)
    with suppress(WorkflowFailureError):
        await handle.result()
    return handle


async def test_reason_of_an_undo_by_the_workflow(sagas: Sagas, own_dsn: str) -> None:
    expected = {
        "failed": [failed_at("take_seat#3")] * 2,
        "paged": [failed_at("take_seat#6")] * 5,
        "savepoint": [failed_at("take_seat#4")] * 3,
        "child": [],
        "remote": [failed_at("take_seat#1")],
        "undoable": [UndoReason(kind="failed", message=f"bad \N{SYMBOL FOR NULL} {ERROR}")],
        "rollback": [UndoReason(kind="rolled_back", message="sold out")] * 2,
        **{case: [UndoReason(kind="rolled_back")] for case in ("undo", "undo after commit", "own call")},
    }
    _, savepoint, *_ = await asyncio.gather(*(finish(sagas, case) for case in ("secret", "savepoint")))
    await asyncio.gather(*(finish(sagas, case) for case in expected if case != "savepoint"))
    assert {case: SEEN[case] for case in expected} == expected
    assert SEEN["in child"] == [failed_at("TakeSeats#1/take_seat#3")] * 2
    assert [SECRET in reason.message for reason in SEEN["secret"]] == [False, False]

    inputs = [
        (await sagas.client.data_converter.decode(scheduled.input.payloads))[0]
        async for event in savepoint.fetch_history_events()
        if (scheduled := event.activity_task_scheduled_event_attributes).activity_id.endswith("/undo")
    ]
    assert [params["why"] for params in inputs[1:]] == ["take_seat#3", "take_seat#2"]
    with psycopg.connect(own_dsn) as connection:
        journal = json.dumps(connection.execute("select body from rescind.history").fetchall())
    assert "undo_reason" in journal
    assert "no seats" not in journal
    assert not (await sagas.ledger.verify()).differences


async def test_reason_of_an_undo_from_outside(sagas: Sagas, look, undo) -> None:
    cases = ("cancelled", "terminated", "restarted")
    cancelled, terminated, restarted = [await sagas.start(TakeSeats.run, case) for case in cases]
    for handle in (cancelled, terminated, restarted):

        async def has_seats(handle: Handle = handle) -> bool:
            view = await sagas.ledger.show(await sagas.saga_id(handle))
            return view is not None and [effect.state for effect in view.effects] == ["applied"] * 2

        await until(has_seats)
    await cancelled.cancel()
    await restarted.terminate()
    await (await sagas.start(TakeSeats.run, "successor", id=restarted.id)).result()
    await terminated.terminate()
    await look()
    committed = await finish(sagas, "committed")
    await (await undo(committed, "take_seat#2", why="anna: one seat")).result()
    await (await undo(committed, why="the rest")).result()
    await eventually(lambda: all(len(SEEN[case]) == 2 for case in cases))
    assert SEEN["cancelled"] == [UndoReason(kind="cancelled")] * 2
    abandoned = [UndoReason(kind="abandoned", message="its workflow is terminated")] * 2
    assert SEEN["terminated"] == SEEN["restarted"] == abandoned
    assert SEEN["committed"] == [
        UndoReason(kind="requested", message=note) for note in ("anna: one seat", "the rest")
    ]


@pytest.mark.parametrize("case", ["retry", "retry savepoint"])
async def test_reason_is_the_same_for_an_automatic_and_a_manual_retry(sagas: Sagas, case: str) -> None:
    handle = await finish(sagas, case)
    reconciliation = sagas.client.get_workflow_handle(
        reconciliation_id(f"{handle.id}/{handle.first_execution_run_id}")
    )
    await reconciliation.execute_update("retry", {"step": "take_seat#1", "who": "anna", "note": "fixed"})
    assert SEEN[case] == [failed_at("take_seat#2")] * 3


async def test_repair_restores_the_reasons_of_steps_and_the_labels(sagas: Sagas, stack_environment) -> None:
    """An empty ledger stands for one that has lost all the saga's writes."""
    since = datetime.now(UTC)
    saga = await sagas.saga_id(await finish(sagas, "lost savepoint"))
    namespace_id, (admin_dsn, dsn) = saga.partition("/")[0], install_ledger(stack_environment)
    async with Ledger(dsn, connections=1, keys=KEYS) as ledger:
        await ledger.force_repair(namespace_id, timedelta(minutes=1), "anna")

        async def is_restored() -> bool:
            found = await HistoryScan(sagas.client, since).run()
            await LedgerRebuilder(ledger, namespace_id).apply(
                [item for item in found if saga.endswith(item.saga)]
            )
            return await ledger.show(saga) is not None

        await until(is_restored)
        view = await ledger.show(saga)
        assert view is not None
        facts = [line.body.get("effect", {}).get("facts") or {} for line in view.journal]
        reasons = [UndoReason(**each["undo_reason"]) for each in facts if "undo_reason" in each]
        assert reasons == [failed_at("take_seat#4")] * 3
        [found] = await SagaSearch(ledger).find(
            SagaFilter(workflow_type="TakeSeats", reference="lost savepoint"), 9
        )
        assert (found.id, found.reference) == (saga, "lost savepoint")
        assert not (await ledger.verify()).differences
    with psycopg.connect(admin_dsn) as connection:
        assert "no seats" not in str(connection.execute("table rescind.journal").fetchall())
