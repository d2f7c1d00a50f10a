"""`check_saga` and the test fixture with pivots in keyed and later sagas, and with a pivot that stays pending."""

import asyncio
import uuid
from collections import Counter
from collections.abc import Generator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError, FailureError
from temporalio.worker import Worker

from rescind import Applied, Risk, Saga, UndoIncomplete, idempotency_key, undoable
from rescind.testing import Fault, RunVerdict
from rescind.testing._existing_tests import add_plugin_everywhere

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]


class Bank:
    """Has the owner and text of each entry, by idempotency key."""

    def __init__(self) -> None:
        self.entries: dict[str, tuple[str, str]] = {}
        self.pending: set[str] = set()
        self.confirms = True

    def post(self, owner: str, text: str) -> str:
        self.entries[idempotency_key()] = owner, text
        return idempotency_key()

    async def snapshot(self) -> list[str]:
        return [text + " (pending)" * (key in self.pending) for key, (_, text) in self.entries.items()]

    async def reset(self) -> None:
        self.entries.clear()

    @contextmanager
    def keep_pending(self) -> Generator[None]:
        self.confirms = False
        try:
            yield
        finally:
            self.confirms = True


BANK = Bank()


def list_entries(arguments: tuple) -> list[str]:
    return sorted(text for owner, text in list(BANK.entries.values()) if owner == arguments[0])


def count_entries(arguments: tuple) -> dict[str, int]:
    return Counter(text.split()[0] for text in list_entries(arguments))


@activity.defn
async def debit_seller(owner: str, seller: str) -> str:
    return BANK.post(owner, f"debit {seller}")


@activity.defn
async def void_debit(entry: str) -> None:
    BANK.entries.pop(entry, None)


@activity.defn
async def wire_seller(owner: str, seller: str) -> str:
    entry = BANK.post(owner, f"wire {seller}")
    if not BANK.confirms:
        BANK.pending.add(entry)
        raise ApplicationError("pending")
    return entry


async def find_wire(owner: str, seller: str) -> Applied[str] | None:
    key = idempotency_key()
    return Applied(result=key, partial=key in BANK.pending) if key in BANK.entries else None


@activity.defn
async def restore_balance(owner: str, seller: str) -> None:
    BANK.entries = {key: entry for key, entry in BANK.entries.items() if entry != (owner, f"debit {seller}")}


@activity.defn
async def thank_seller(owner: str, seller: str) -> None:
    """Is not declared, so its failure leaves the saga unfinished."""


undoable(
    debit_seller, undo=void_debit, idempotent=True, rejected=["Declined"], undo_idempotent=True, creates=True
)
undoable(
    wire_seller,
    undo=None,
    risk=Risk.HIGH,
    lookup=find_wire,
    idempotent=True,
    rejected=["Declined"],
    lookup_by_key=True,
)
ACTIVITIES = [debit_seller, void_debit, wire_seller, restore_balance, thank_seller]


async def call(step: Any, *args: str) -> None:
    await workflow.execute_activity(
        step,
        args=args,
        start_to_close_timeout=timedelta(seconds=30),
        retry_policy=RetryPolicy(maximum_attempts=2),
    )


async def pay(owner: str, seller: str, *later: Any, **options: Any) -> None:
    async with Saga(pivot=wire_seller, approved=[wire_seller], **options) as saga:
        for step in (debit_seller, wire_seller, *later):
            await call(step, owner, seller)
        await saga.commit()


@workflow.defn(sandboxed=False)
class PayMonthly:
    """Has one saga in each run."""

    @workflow.run
    async def run(self, owner: str, sellers: list[str]) -> None:
        await pay(owner, sellers[0])
        if sellers[1:]:
            workflow.continue_as_new(args=[owner, sellers[1:]])


@workflow.defn(sandboxed=False)
class PayAtOnce:
    """Has concurrent sagas, and completes even if some fail."""

    @workflow.run
    async def run(self, owner: str, sellers: list[str]) -> None:
        payouts = (pay(owner, seller, key=seller, once=True) for seller in sellers)
        await asyncio.gather(*payouts, return_exceptions=True)


@workflow.defn(sandboxed=False)
class RestoreAfterPaying:
    """Wrongly restores the balance of a seller who has been paid."""

    @workflow.run
    async def run(self, owner: str, sellers: list[str]) -> None:
        for seller in sellers:
            try:
                await pay(owner, seller, thank_seller, key=seller)
            except UndoIncomplete:
                await call(restore_balance, owner, seller)
            except FailureError:
                continue


@pytest.fixture
def check(check_rescind_saga: Any) -> Any:
    return lambda subject, sellers, read, *faults: check_rescind_saga(
        subject, lambda: (uuid.uuid4().hex, sellers), read, activities=ACTIVITIES, faults=faults
    )


@pytest.mark.parametrize("read", [list_entries, count_entries])
async def test_periods_with_equal_entries_or_one_total_pass(check: Any, read: Any) -> None:
    report = (await check(PayMonthly, ["ann", "ann"], read, Fault.FAILS, Fault.TERMINATED)).require()
    told = {(point.step, point.fault) for point in report.points if point.found is RunVerdict.TOLD}
    assert told == {(step, Fault.TERMINATED) for step in ("wire_seller", "wire_seller of saga 2")}


async def test_concurrent_payouts_pass(check: Any) -> None:
    faults = Fault.FAILS, Fault.CANCELLED, Fault.RESTARTED
    (await check(PayAtOnce, ["ann", "bo"], list_entries, *faults)).require()


async def test_refund_past_the_pivot_of_any_keyed_saga_fails(check: Any) -> None:
    report = await check(RestoreAfterPaying, ["ann", "bo"], list_entries, Fault.FAILS)
    assert {(point.step, point.found) for point in report.wrong} == {
        (step, RunVerdict.LOST_WORK) for step in ("thank_seller", "thank_seller#2")
    }


async def test_pivot_that_stays_pending_passes_as_alerted(check: Any) -> None:
    report = (await check(PayMonthly, ["ann", "bo"], BANK, Fault.PENDING)).require()
    assert [point.found for point in report.points if "wire" in point.step] == [RunVerdict.TOLD] * 2


async def test_fixture_runs_later_pivots_and_settles_a_pending_one(
    private_temporal: str, test_ledger: str
) -> None:
    arguments = (owner := uuid.uuid4().hex), ["ann", "bo"]
    with add_plugin_everywhere(test_ledger):
        client = await Client.connect(private_temporal)
        async with Worker(client, task_queue=owner, workflows=[PayMonthly], activities=ACTIVITIES):
            with BANK.keep_pending():
                handle = await client.start_workflow(
                    PayMonthly.run, args=arguments, id=owner, task_queue=owner
                )
                async for event in handle.fetch_history_events(wait_new_event=True):
                    if event.activity_task_scheduled_event_attributes.activity_id.endswith("/decision"):
                        break
            BANK.pending.clear()
            await handle.result()
    assert list_entries(arguments) == ["debit ann", "debit bo", "wire ann", "wire bo"]
