"""`check_saga` accepts a saga that waits or is unfinished past its pivot, and fails one that undoes an earlier step."""

import uuid
from collections import defaultdict
from datetime import timedelta
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.common import RetryPolicy

from rescind import Risk, Saga, UndoIncomplete, idempotency_key, undoable
from rescind.testing import Fault, RunVerdict

pytestmark = pytest.mark.release

BOOKS: dict[str, dict[str, str]] = defaultdict(dict)
"""Each owner's entries, by ID."""


class DeclinedError(Exception):
    """The provider has done nothing."""


def post(owner: str, what: str, key: str = "") -> str:
    entry = f"{owner}/{key or uuid.uuid4()}"
    BOOKS[owner][entry] = what
    return entry


@activity.defn
async def remove_entry(entry: str) -> None:
    BOOKS[entry.partition("/")[0]].pop(entry, None)


@activity.defn
async def clear_withdrawals(owner: str) -> None:
    BOOKS[owner] = {entry: what for entry, what in BOOKS[owner].items() if what != "withdraw_money"}


def declare(name: str, has_keys: bool = True, **options: Any) -> Any:
    """Return an activity that posts its own name. It sends a key if it is `idempotent`, unless there are none."""

    @activity.defn(name=name)
    async def step(owner: str) -> str:
        return post(owner, name, idempotency_key() if has_keys and options.get("idempotent") else "")

    if options:
        undoable(step, **options)
    return step


REVERSIBLE: dict[str, Any] = {
    "undo": remove_entry,
    "creates": True,
    "undoes_remainder": True,
    "rejected": [DeclinedError],
}
IRREVERSIBLE: dict[str, Any] = {"undo": None, "risk": Risk.HIGH, "rejected": [DeclinedError]}
STEPS = {
    name: declare(name, **options)
    for name, options in {
        "withdraw_money": REVERSIBLE | {"idempotent": True},
        "withdraw_blindly": REVERSIBLE | {"idempotent": True, "has_keys": False},
        "deposit_money": REVERSIBLE | {"idempotent": False},
        "deposit_hastily": IRREVERSIBLE | {"rejected": ["ConnectionError"]},
        "send_receipt": {},
        "authorize_card": REVERSIBLE | {"idempotent": True},
        "ship_parcel": IRREVERSIBLE,
        "capture_card": REVERSIBLE | {"idempotent": True},
        "email_buyer": IRREVERSIBLE,
    }.items()
}
TRANSFER = ["withdraw_money", "deposit_money", "send_receipt"]
ORDER = ["authorize_card", "ship_parcel", "capture_card", "email_buyer"]


@workflow.defn(sandboxed=False)
class GoForward:
    """Runs the steps, of which the second is the pivot."""

    @workflow.run
    async def run(self, owner: str, names: list[str], refunds: bool) -> None:
        options: dict[str, Any] = {
            "start_to_close_timeout": timedelta(seconds=30),
            "retry_policy": RetryPolicy(maximum_attempts=1 if names[1] == "deposit_hastily" else 3),
        }
        try:
            async with Saga(pivot=STEPS[names[1]], approved=names) as saga:
                for name in names:
                    await workflow.execute_activity(STEPS[name], owner, **options)
                await saga.commit()
        except UndoIncomplete:
            if refunds:
                await workflow.execute_activity(clear_withdrawals, owner, **options)
            raise


@pytest.fixture
def check(check_rescind_saga: Any) -> Any:
    return lambda names, refunds=False, **options: check_rescind_saga(
        GoForward,
        lambda: (uuid.uuid4().hex, names, refunds),
        lambda arguments: {"entries": sorted(BOOKS[arguments[0]].values())},
        activities=[*STEPS.values(), remove_entry, clear_withdrawals],
        **options,
    )


@pytest.mark.parametrize(
    ("names", "leftovers"), [(TRANSFER, ["send_receipt"]), (ORDER, [])], ids=["transfer", "order"]
)
@pytest.mark.one_case
async def test_saga_that_goes_forward_passes(check: Any, names: list[str], leftovers: list[str]) -> None:
    report = (await check(names, leftovers=leftovers)).require()
    found = {(point.step, point.fault): point.found for point in report.points if not point.after}
    assert found[names[1], Fault.FAILS] is RunVerdict.CLEAN
    assert {found[names[1], fault] for fault in (Fault.LOST, Fault.TERMINATED, Fault.RESTARTED)} == {
        RunVerdict.TOLD
    }
    assert found[names[2], Fault.FAILS] is RunVerdict.TOLD


async def test_refund_after_a_deposit_that_was_taken_for_declined_fails(check: Any) -> None:
    """Listing the deposit as a leftover does not excuse it."""
    names = ["withdraw_money", "deposit_hastily"]
    report = await check(names, faults=[Fault.LOST_ONCE], leftovers=names[1:])
    assert [(point.step, point.found) for point in report.wrong] == [(names[1], RunVerdict.LOST_WORK)]


async def test_refund_by_the_workflow_itself_fails_although_the_saga_alerts(check: Any) -> None:
    report = await check(TRANSFER, refunds=True, faults=[Fault.FAILS])
    assert [(point.step, point.found) for point in report.wrong] == [("send_receipt", RunVerdict.LOST_WORK)]


async def test_double_withdrawal_before_the_pivot_is_not_reported_as_undone(check_rescind_saga: Any) -> None:
    def read_totals(arguments: tuple) -> dict[str, int]:
        return {name: list(BOOKS[arguments[0]].values()).count(name) for name in arguments[1]}

    names = ["withdraw_blindly", "deposit_money"]
    report = await check_rescind_saga(
        GoForward,
        lambda: (uuid.uuid4().hex, names, False),
        read_totals,
        activities=[*STEPS.values(), remove_entry],
        faults=[Fault.LOST_ONCE],
    )
    [point] = report.wrong
    assert (point.step, point.found, bool(point.advice)) == (names[0], RunVerdict.DIFFERENT, True)
