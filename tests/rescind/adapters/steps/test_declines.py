"""`rejected=NON_RETRYABLE` on a real server, and the advice for a step that lacks it."""

from http.client import IncompleteRead, RemoteDisconnected
from io import BytesIO
from typing import Any
from urllib.error import HTTPError

import aiosmtplib
import httpx
import psycopg
import pytest
import requests
import stripe
from botocore.exceptions import ClientError
from pydantic import TypeAdapter, ValidationError
from temporalio import activity
from temporalio.api.failure.v1 import Failure
from temporalio.converter import DataConverter
from temporalio.exceptions import ApplicationError
from urllib3.exceptions import ResponseError

from rescind import NON_RETRYABLE, RecordState, ToolRefused, get_saga_report, undoable, undoable_remote
from rescind._core._timings import TIMINGS
from rescind._core.adapters._declines import is_inconclusive, is_interruption
from rescind._core.alerts._models import Alert, OpenLine, Severity, redact_alert
from rescind._core.contract._sentences import ADVICE_PREFIX
from tests.rescind.adapters.steps.app import SECOND, App, call, get_outcome, in_saga, retries
from tests.rescind.alerts.pager import Pager
from tests.rescind.sagas import eventually

ERRORS = {
    "flagged": lambda: ApplicationError("declined", type="Declined", non_retryable=True),
    "listed": lambda: PermissionError("declined"),
    "timeout": lambda: TimeoutError("no response"),
    "lost": ConnectionResetError,
}


@pytest.mark.release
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

    declare(charge, undo=refund, idempotent=True, undo_idempotent=True, creates=True, rejected=rejected)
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


def raise_http_error(client: str, status: int) -> None:
    if client == "httpx":
        httpx.Response(status, request=httpx.Request("POST", "/payments")).raise_for_status()
    if client == "requests":
        response = requests.Response()
        response.status_code = status
        response.raise_for_status()
    if client == "urllib":
        with HTTPError("/payments", status, "failed", {}, BytesIO()) as error:
            raise error
    if client == "stripe":
        raise stripe.StripeError("failed", http_status=status)
    raise ClientError({"ResponseMetadata": {"HTTPStatusCode": status}}, "PutItem")


def wrap_http_error(client: str, status: int) -> None:
    try:
        raise_http_error(client, status)
    except Exception as error:
        raise ApplicationError("the payment failed", non_retryable=True) from error


@pytest.mark.parametrize("client", ["httpx", "requests", "urllib", "stripe", "boto3"])
@pytest.mark.parametrize("status", [402, 504])
async def test_wrapped_response_is_inconclusive_only_if_the_server_failed(client: str, status: int) -> None:
    with pytest.raises(ApplicationError) as caught:
        wrap_http_error(client, status)
    assert is_inconclusive(caught.value, has_lookup=True) is (status == 504)
    if client not in (
        "stripe",
        "boto3",
    ):  # their messages, which are all that a remote step gets, have no status
        await DataConverter.default.encode_failure(caught.value, failure := Failure())
        assert is_inconclusive(await DataConverter.default.decode_failure(failure), has_lookup=True) is (
            status == 504
        )


@pytest.mark.parametrize(("body", "is_undecodable"), [("<html>", True), ("{}", False)])
def test_wrapped_validation_error_is_inconclusive_only_for_invalid_json(
    body: str, is_undecodable: bool
) -> None:
    with pytest.raises(ValidationError) as caught:
        TypeAdapter(int).validate_json(body)
    wrapped = ApplicationError("the payment failed", non_retryable=True)
    wrapped.__cause__ = caught.value
    remote, own = (
        ApplicationError(text, type="ValidationError") for text in (str(caught.value), "no such item")
    )
    found = [is_inconclusive(error, has_lookup=True) for error in (wrapped, caught.value, remote, own)]
    assert found == [is_undecodable, True, True, False]


def test_clients_exhausted_retries_of_a_5xx_response_are_inconclusive() -> None:
    assert is_inconclusive(
        ResponseError(ResponseError.SPECIFIC_ERROR.format(status_code=504)), has_lookup=False
    )


def test_smtp_rejection_is_no_server_error() -> None:
    assert not is_inconclusive(aiosmtplib.SMTPDataError(550, "no such mailbox"), has_lookup=True)


@pytest.mark.release
@pytest.mark.parametrize("fault", ["timeout", "504", "missing field"])
async def test_remote_charge_that_lands_after_its_first_lookup_is_refunded(
    app: App, fault: str, monkeypatch
) -> None:
    monkeypatch.setattr(TIMINGS, "default_provider_delay_seconds", 5)
    books = []

    @activity.defn
    async def charge() -> str:
        if fault == "timeout":
            raise ApplicationError("no answer", non_retryable=True) from httpx.ReadTimeout("")
        return wrap_http_error("httpx", 504) if fault == "504" else {}["id"]

    @activity.defn
    async def find_charge() -> str | None:
        found = "payment" if sum(books) else None
        books[:] = books or [30]
        return found

    @activity.defn
    async def refund() -> None:
        books.append(-30)

    options = {"lookup": find_charge, "lookup_by_key": True, "idempotent": False, "rejected": NON_RETRYABLE}
    undoable_remote(charge, undo=refund, undo_idempotent=False, **options)
    policy = retries(1, non_retryable_error_types=["KeyError"])
    async with app.serve(charge, find_charge, refund, operations=True):
        body = in_saga(lambda: call(charge, retry_policy=policy, schedule_to_close_timeout=60 * SECOND))
        assert (await app.run(body), books) == ("ActivityError", [30, -30])


@pytest.mark.ci
async def test_final_error_that_the_lookup_overrules_alerts_unless_it_is_listed(app: App) -> None:
    @activity.defn
    async def hold_deposit(error_type: str) -> str:
        if activity.info().attempt == 1:
            raise ConnectionResetError
        raise ApplicationError("failed", type=error_type, non_retryable=True)

    async def find_deposit(error_type: str) -> str:
        return f"deposit-{error_type}"

    options = {"lookup": find_deposit, "lookup_by_key": True, "idempotent": True, "rejected": ["Exists"]}
    undoable(hold_deposit, undo=lambda: None, **options)
    async with app.serve(hold_deposit, operations=True, alerts=[pager := Pager()]):
        listed = await app.start(in_saga(lambda: call(hold_deposit, "Exists")))
        assert await listed.result() == "deposit-Exists"
        unlisted = await app.start(in_saga(lambda: call(hold_deposit, "Declined")))
        assert await unlisted.result() == "deposit-Declined"
        await eventually(lambda: pager.was_alerted(unlisted))
    assert not pager.was_alerted(listed)


@pytest.mark.release
async def test_eager_attempt_is_retried_as_its_policy_says(ledger_dsn: str, eager_address: str) -> None:
    """Only a server before 1.32 withholds the policy."""

    @activity.defn
    async def charge(error_type: str) -> str:
        if activity.info().attempt == 1:
            raise ApplicationError("failed", type=error_type)
        return "paid"

    undoable(
        charge, undo=lambda: None, idempotent=True, rejected=NON_RETRYABLE, undo_idempotent=True, creates=True
    )
    policy = retries(2, non_retryable_error_types=["Declined"])
    app = App(eager_address, "default", ledger_dsn)
    async with app.serve(charge, cache=10):
        assert (
            await app.run(in_saga(lambda: call(charge, "Declined", retry_policy=policy))) == "ActivityError"
        )
        assert await app.run(in_saga(lambda: call(charge, "NotFoundError", retry_policy=policy))) == "paid"


def test_value_is_refused_where_it_could_not_hold() -> None:
    with pytest.raises(ToolRefused, match="in rejected"):
        undoable_remote(
            "Charge",
            undo="Refund",
            idempotent=True,
            refused=NON_RETRYABLE,
            undo_idempotent=True,
            creates=True,
        )
    with pytest.raises(ToolRefused, match="Nexus"):
        undoable_remote(
            "Charge",
            service="Bank",
            undo="Refund",
            idempotent=True,
            rejected=[NON_RETRYABLE],
            undo_idempotent=True,
            creates=True,
        )


def test_alert_of_an_encrypted_ledger_keeps_only_the_advice() -> None:
    known = f"look for card=4242{ADVICE_PREFIX}declare rejected=NON_RETRYABLE"
    line = OpenLine(step="charge#1", summary="charge", how="in doubt", since=0, known=known, to_do="check")
    text = redact_alert(Alert(key="k", number=1, severity=Severity.HIGH, reference="17", effects=[line])).text
    assert "rejected=NON_RETRYABLE" in text
    assert "4242" not in text
