"""`rejected=NON_RETRYABLE` on a real server, and the advice for a step that lacks it."""

from http.client import IncompleteRead, RemoteDisconnected
from typing import Any

import httpx
import psycopg
import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import NON_RETRYABLE, RecordState, ToolRefused, get_saga_report, undoable, undoable_remote
from rescind._core.adapters._declines import ADVICE_PREFIX, is_interruption
from rescind._core.reconciliation._alerts import Alert, OpenLine, Severity, redact_alert
from tests.rescind.adapters.steps.app import SECOND, App, call, get_outcome, in_saga, retries

ERRORS = {
    "flagged": lambda: ApplicationError("declined", type="Declined", non_retryable=True),
    "listed": lambda: PermissionError("declined"),
    "timeout": lambda: TimeoutError("no response"),
    "lost": ConnectionResetError,
}


@pytest.mark.ci
@pytest.mark.parametrize("declare", [undoable, undoable_remote])
@pytest.mark.parametrize("rejected", [NON_RETRYABLE, ()])
async def test_decline_needs_an_operator_only_if_undeclared(app: App, declare: Any, rejected: Any) -> None:
    @activity.defn
    async def charge(errors: list[str]) -> None:
        error = ERRORS[errors[activity.info().attempt - 1]]()
        raise error

    @activity.defn
    async def refund(errors: list[str]) -> None:
        pytest.fail(f"nothing was charged after {errors}")

    declare(charge, undo=refund, idempotent=True, rejected=rejected)
    policy = retries(2, non_retryable_error_types=["PermissionError", "TimeoutError"])
    options = {"retry_policy": policy, "schedule_to_close_timeout": 60 * SECOND}
    async with app.serve(charge, refund):
        for errors in (["flagged"], ["listed"], ["timeout"], ["lost", "flagged"]):
            handle = await app.start(in_saga(lambda errors=errors: call(charge, errors, **options)))
            outcome, [step] = await get_outcome(handle), (await get_saga_report(handle)).steps
            is_decline = errors[0] in ("flagged", "listed")
            if is_decline and rejected:
                assert (outcome, step.state) == ("ActivityError", RecordState.ABSENT), errors
            else:
                assert (outcome, step.state) == ("UndoIncomplete", RecordState.IN_DOUBT), errors
                assert ("rejected=NON_RETRYABLE" in step.error) is is_decline, step.error


@pytest.mark.parametrize(
    ("cause", "is_lost"),
    [
        (httpx.RemoteProtocolError("Server disconnected without sending a response."), True),
        (httpx.ReadError(""), True),
        (RemoteDisconnected(), True),
        (IncompleteRead(b""), True),
        (psycopg.OperationalError("server closed the connection unexpectedly"), True),
        (ApplicationError("from another service", type="APIConnectionError"), True),
        (psycopg.errors.CheckViolation(), False),
        (ApplicationError("from another service", type="AccountDisconnected"), False),
    ],
)
def test_error_raised_from_a_lost_connection_is_no_decline(cause: Exception, is_lost: bool) -> None:
    error = ApplicationError("the payment failed", non_retryable=True)
    error.__cause__ = cause
    assert is_interruption(error) is is_lost


def test_value_is_refused_where_it_could_not_hold() -> None:
    with pytest.raises(ToolRefused, match="in rejected"):
        undoable_remote("Charge", undo="Refund", idempotent=True, refused=NON_RETRYABLE)
    with pytest.raises(ToolRefused, match="Nexus"):
        undoable_remote("Charge", service="Bank", undo="Refund", idempotent=True, rejected=[NON_RETRYABLE])


def test_alert_of_an_encrypted_ledger_keeps_only_the_advice() -> None:
    known = f"look for card=4242{ADVICE_PREFIX}declare rejected=NON_RETRYABLE"
    line = OpenLine(step="charge#1", summary="charge", how="in doubt", since=0, known=known, to_do="check")
    text = redact_alert(Alert(key="k", number=1, severity=Severity.HIGH, reference="17", effects=[line])).text
    assert "rejected=NON_RETRYABLE" in text
    assert "4242" not in text
