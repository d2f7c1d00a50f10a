"""A lookup never adopts another call's effect, and an unverified retry is never reported clean."""

from typing import Any

import pytest

from rescind import Saga
from rescind.evidence import NOTHING
from tests.rescind.adapters.steps.app import SECOND, App, RunBody, call, get_outcome, in_saga, pause, retries
from tests.rescind.adapters.steps.bank import Bank, charge
from tests.support.cases import one_quick


@pytest.mark.parametrize(
    "fault",
    ["declined after another payment", "request lost", pytest.param("declined", marks=pytest.mark.ci)],
)
async def test_another_payment_is_neither_adopted_nor_refunded(app: App, fault: str) -> None:
    bank = Bank(fault)
    bank.declare(lookup=bank.find_latest, lookup_by_key=False, undo_if_unsure=True)
    if "another" not in fault:
        bank.payments["other"] = "other key"
    async with app.serve(*bank.activities):
        assert await app.run(in_saga(charge)) == "UndoIncomplete"
    assert (list(bank.payments), bank.refunds) == (["other"], [])


@pytest.mark.ci
async def test_earlier_payment_found_by_lookup_causes_no_second_refund(app: App) -> None:
    bank = Bank()
    bank.declare(lookup=bank.find_latest, lookup_by_key=False)
    bank.payments["other"] = "other key"
    async with app.serve(*bank.activities):
        assert await app.run(in_saga(charge, fail=True)) == "Later"
    assert (list(bank.payments), len(bank.refunds)) == (["other"], 1)


@pytest.mark.parametrize("lookup", ["find_latest", pytest.param("find_by_key", marks=pytest.mark.ci)])
async def test_lost_response_is_recovered_by_lookup(app: App, lookup: str) -> None:
    bank = Bank("response lost")
    bank.declare(lookup=getattr(bank, lookup), lookup_by_key=lookup == "find_by_key")
    async with app.serve(*bank.activities):
        assert [await app.run(in_saga(charge))] == list(bank.payments)


@pytest.mark.parametrize(
    "fault", [pytest.param("charged, then declined", marks=pytest.mark.ci), "response lost"]
)
async def test_non_retryable_failure_is_undone_instead_of_recovered(app: App, fault: str) -> None:
    bank, policy = Bank(fault), retries(3, non_retryable_error_types=["ConnectionError"])
    bank.declare(lookup=bank.find_by_key)
    async with app.serve(*bank.activities):
        assert await app.run(in_saga(lambda: call("charge", "ada", retry_policy=policy))) == "ActivityError"
    assert (bank.payments, len(bank.refunds)) == ({}, 1)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("fault", "options", "expected"),
    one_quick(
        [
            ("request lost", {"idempotent": True}, ("Later", 0)),
            ("request lost", {"refused": [ConnectionError], "classify_error": lambda _: None}, ("Later", 0)),
            ("request lost", {"refused": ["Declined"], "classify_error": lambda _: NOTHING}, ("Later", 0)),
        ]
    ),
)
async def test_undo_after_a_retry(app: App, fault: str, options: Any, expected: Any) -> None:
    bank = Bank(fault)
    bank.declare(**options)
    async with app.serve(*bank.activities):
        assert (await app.run(in_saga(charge, fail=True)), len(bank.payments)) == expected
    assert len(bank.refunds) == 1


async def test_lost_response_without_a_lookup_is_escalated_and_not_retried(app: App) -> None:
    bank = Bank("response lost")
    bank.declare()
    async with app.serve(*bank.activities):
        assert await app.run(in_saga(charge, fail=True)) == "UndoIncomplete"
    assert (len(bank.payments), len(bank.refunds)) == (1, 0)


@pytest.mark.ci
async def test_committed_report_notes_possible_duplicate(app: App) -> None:
    async def body() -> list[bool]:
        async with Saga() as saga:
            await charge()
            await charge()
            await saga.commit()
        return [step.error is not None for step in saga.report().steps]

    bank = Bank("response lost")
    bank.declare_hasty_retry()
    async with app.serve(*bank.activities):
        assert await app.run(body) == [True, False]


@pytest.mark.release
@pytest.mark.parametrize("fault", one_quick(["", "response lost"]))
async def test_later_payment_is_not_refunded_as_duplicate(app: App, fault: str) -> None:
    async def body() -> None:
        await call("charge", "ada", heartbeat_timeout=60 * SECOND)
        await pause()

    bank = Bank(fault)
    bank.declare(lookup=bank.find_latest, lookup_by_key=False, verify_within=SECOND)
    async with app.serve(*bank.activities):
        first = await app.start_paused(in_saga(body, fail=True))
        payment = await app.run(in_saga(charge))
        await first.signal(RunBody.resume)
        await get_outcome(first)
    assert list(bank.payments) == [payment]
