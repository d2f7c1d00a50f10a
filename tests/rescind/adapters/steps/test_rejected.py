"""`rejected=` ends a call without an effect and without a retry, and proves nothing about earlier attempts."""

import asyncio
import functools
from typing import Any

import pytest
from temporalio import activity
from temporalio.client import WorkflowFailureError
from temporalio.exceptions import ActivityError, ApplicationError, RetryState

from rescind import Outcome, RecordState, ToolRefused, get_saga_report, undoable, undoable_remote
from rescind.cli._tables import format_attempts_by_step
from rescind.evidence import NOTHING, Evidence
from rescind.ledger import Ledger
from tests.rescind.adapters.steps.app import SECOND, App, call, get_outcome, in_saga, retries
from tests.rescind.sagas import Sagas, eventually

pytestmark = pytest.mark.ci


class InvalidName(Exception):
    """The base of the provider's errors."""


class NameTaken(InvalidName):
    """Another tenant has the name."""


class Tenants:
    """Each attempt to insert takes the next fault from the script, and the last fault repeats."""

    def __init__(self, *script: str, undo_error: Exception | None = None) -> None:
        self.script, self.undo_error = script, undo_error
        self.rows: set[str] = set()
        self.attempts = self.undo_attempts = 0
        self.activities = [self.insert, self.delete, self.find]

    @activity.defn
    async def insert(self, name: str) -> str:
        fault = self.script[min(self.attempts, len(self.script) - 1)]
        self.attempts += 1
        if fault == "taken":
            raise NameTaken("the name is taken")
        if fault != "request lost":
            self.rows.add(name)
        if fault == "cut off":  # as when a client's connection pool is closed
            raise asyncio.CancelledError
        if fault == "hangs":
            await asyncio.Event().wait()
        if fault:
            raise ConnectionError(fault)
        return name

    @activity.defn
    async def delete(self, name: str) -> None:
        self.undo_attempts += 1
        if self.undo_error:
            raise self.undo_error
        self.rows.discard(name)

    @activity.defn
    async def find(self, name: str) -> str | None:
        return name if name in self.rows else None


def declare(kind: str, **options: Any) -> None:
    options |= {"undo_idempotent": True, "creates": True}
    if kind == "remote":
        undoable_remote("insert", undo="delete", idempotent=True, **options)
    else:
        undoable(Tenants.insert, undo=Tenants.delete, idempotent=True, **options)


def insert(name: str = "acme") -> Any:
    return call("insert", name, retry_policy=retries(0), schedule_to_close_timeout=60 * SECOND)


KINDS = pytest.mark.parametrize("kind", ["local", "remote"])


@pytest.mark.parametrize("kind", ["local", ("remote")])
async def test_rejected_call_with_unlimited_retries_fails_once_and_rolls_back(app: App, kind: str) -> None:
    tenants = Tenants("", "taken")
    declare(kind, rejected=["NameTaken"])

    async def body() -> None:
        await insert("first")
        await insert("second")

    async with app.serve(*tenants.activities, operations=kind == "remote"):
        handle = await app.start(in_saga(body))
        with pytest.raises(WorkflowFailureError) as failed:
            await handle.result()
    error, report = failed.value.cause, await get_saga_report(handle)
    assert (type(error), error.retry_state) == (ActivityError, RetryState.NON_RETRYABLE_FAILURE)
    assert (error.cause.type, error.cause.message) == ("NameTaken", "the name is taken")
    assert (tenants.attempts, tenants.rows, report.outcome) == (2, set(), Outcome.UNDONE)
    assert [step.state for step in report.steps] == [RecordState.UNDONE, RecordState.ABSENT]


@KINDS
async def test_rejection_after_lost_response_is_escalated(app: App, kind: str) -> None:
    tenants = Tenants("response lost", "taken")
    declare(kind, rejected=["NameTaken"])
    async with app.serve(*tenants.activities):
        assert await app.run(in_saga(insert)) == "UndoIncomplete"
    assert (tenants.attempts, tenants.rows) == (2, {"acme"})


@pytest.mark.parametrize(
    ("fault", "option", "listed"),
    [
        ("cut off", "rejected", RuntimeError),
        ("cut off", "refused", RuntimeError),
        ("hangs", "rejected", TimeoutError),
    ],
)
async def test_listed_error_type_does_not_cover_an_interruption(
    app: App, fault: str, option: str, listed: type
) -> None:
    """Rescind reports an interruption as a RuntimeError or a TimeoutError, which the activity did not raise."""
    tenants = Tenants(fault)
    undoable(
        Tenants.insert,
        undo=Tenants.delete,
        idempotent=False,
        undo_idempotent=True,
        creates=True,
        **{option: [listed]},
    )

    async def body() -> None:
        await call("insert", "acme", retry_policy=retries(2), start_to_close_timeout=SECOND)

    async with app.serve(*tenants.activities):
        assert await app.run(in_saga(body)) == "UndoIncomplete"
    assert (tenants.attempts, tenants.rows) == (1, {"acme"})


@pytest.mark.parametrize("fault", ["cut off", ("hangs")])
async def test_classifier_cannot_rule_out_an_interrupted_call(app: App, fault: str) -> None:
    def classify(error: BaseException) -> Evidence | None:
        return NOTHING if isinstance(error, OSError | RuntimeError) else None

    tenants = Tenants(fault)
    undoable(
        Tenants.insert,
        undo=Tenants.delete,
        idempotent=False,
        classify_error=classify,
        undo_idempotent=True,
        creates=True,
    )

    async def body() -> None:
        await call("insert", "acme", retry_policy=retries(2), start_to_close_timeout=SECOND)

    async with app.serve(*tenants.activities):
        assert await app.run(in_saga(body)) == "UndoIncomplete"
    assert (tenants.attempts, tenants.rows) == (1, {"acme"})


async def test_listed_error_type_does_not_cover_a_result_that_cannot_be_serialized(app: App) -> None:
    tenants = Tenants("")

    @activity.defn(name="insert")
    async def return_client_object(name: str) -> Any:
        await tenants.insert(name)
        return object()

    undoable(
        return_client_object,
        undo=Tenants.delete,
        idempotent=False,
        rejected=[TypeError, ValueError],
        undo_idempotent=True,
        creates=True,
    )
    async with app.serve(return_client_object, tenants.delete):
        assert await app.run(in_saga(insert)) == "UndoIncomplete"
    assert (tenants.attempts, tenants.rows) == (1, {"acme"})


async def test_rejection_after_lost_request_is_settled_by_the_lookup(app: App) -> None:
    tenants = Tenants("request lost", "taken")
    declare("local", rejected=[NameTaken], lookup=Tenants.find, lookup_by_key=False)
    async with app.serve(*tenants.activities):
        assert await app.run(in_saga(insert)) == "ActivityError"
    assert (tenants.attempts, tenants.undo_attempts) == (2, 0)


@KINDS
async def test_rejected_undo_is_stuck_after_one_attempt(app: App, kind: str) -> None:
    tenants = Tenants("", undo_error=NameTaken("in use"))
    declare(kind, rejected=["NameTaken"])
    async with app.serve(*tenants.activities, operations=kind == "remote"):
        handle = await app.start(in_saga(insert, fail=True))
        assert await get_outcome(handle) == "UndoIncomplete"
    report = await get_saga_report(handle)
    assert (tenants.undo_attempts, [step.state for step in report.left]) == (1, [RecordState.STUCK])


async def test_refused_call_is_retried_and_show_counts_its_attempts(app: App, ledger: Ledger) -> None:
    tenants = Tenants("taken")
    declare("local", refused=[NameTaken], rejected=[InvalidName])
    async with app.serve(*tenants.activities):
        handle = await app.start(in_saga(insert))
        await eventually(lambda: tenants.attempts >= 3)
    view = await Sagas(app.client, ledger, app.queue).view(handle)
    await handle.terminate()
    remark = format_attempts_by_step(view)["insert#1"]
    assert f"{view.effects[0].attempt} attempts" in remark
    assert "the name is taken" in remark


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        ("local", {"rejected": [NameTaken], "refused": ["NameTaken"]}),
        ("local", {"rejected": NameTaken}),
        ("local", {"rejected": "NameTaken"}),
        ("local", {"rejected": [ApplicationError("an instance")]}),
        ("remote", {"rejected": ["NameTaken"], "refused": ["NameTaken"]}),
        ("remote", {"rejected": ["NameTaken"], "service": "Tenants"}),
    ],
)
def test_invalid_rejected_list_is_a_declaration_error(kind: str, options: dict[str, Any]) -> None:
    with pytest.raises(ToolRefused, match=r"rejected|refused"):
        declare(kind, **options)


async def test_lookup_and_undo_whose_decorator_supplies_a_parameter_are_called(app: App) -> None:
    tenants = Tenants("response lost")

    def with_rows(function: Any) -> Any:
        @functools.wraps(function)
        async def call_with_rows(*args: Any) -> Any:
            return await function(*args, rows=tenants.rows)

        return call_with_rows

    @with_rows
    async def find(name: str, rows: set[str]) -> str | None:
        return name if name in rows else None

    @with_rows
    async def delete(name: str, *, rows: set[str]) -> None:
        rows.discard(name)

    undoable(
        Tenants.insert,
        undo=delete,
        undo_args=lambda _, result: [result],
        lookup=find,
        idempotent=True,
        lookup_by_key=False,
        creates=True,
    )
    async with app.serve(*tenants.activities):
        assert await app.run(in_saga(insert, fail=True)) == "Later"
    assert tenants.rows == set()
