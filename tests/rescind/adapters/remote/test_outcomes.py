"""What the error of a remote call proves, and which retries the call may have."""

import dataclasses
from datetime import timedelta
from typing import Any

import pytest
from temporalio import exceptions, workflow
from temporalio.common import RetryPolicy
from temporalio.converter import PayloadConverter
from temporalio.exceptions import ActivityError, ApplicationError, RetryState, TimeoutType
from temporalio.worker import StartActivityInput, StartNexusOperationInput

from rescind import NON_RETRYABLE, undoable_remote
from rescind._core._timings import TIMINGS
from rescind._core.adapters._remote import find_remote_declaration
from rescind._core.saga._remote_step import RemoteStep
from rescind.evidence._classification import AttemptOutcome
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)

MINUTE = timedelta(minutes=1)
STARTED_EVENT = 7
NEXUS = {"service": "Bank", "rejected": []}


@pytest.fixture(autouse=True)
def converter(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a step encode its arguments outside a workflow."""
    monkeypatch.setattr(workflow, "payload_converter", lambda: PayloadConverter.default)


def make_step(options: dict[str, Any], **call_options: Any) -> RemoteStep:
    defaults = {"undo": "Refund", "idempotent": True, "refused": ["Busy"], "rejected": ["Declined"]}
    undoable_remote("Charge", undo_idempotent=True, creates=True, **defaults | options)
    kind = StartNexusOperationInput if "service" in options else StartActivityInput
    fields = {
        field.name: "Charge" if field.name == "operation" else None for field in dataclasses.fields(kind)
    }
    call = kind(**fields | {"schedule_to_close_timeout": 9 * MINUTE} | call_options)
    call.args = ["ada"]
    return RemoteStep(find_remote_declaration(options.get("service"), "Charge", "bank"), call, "bank", None)


def make_error(cause: Any, state: RetryState = RetryState.MAXIMUM_ATTEMPTS_REACHED) -> ActivityError:
    """Return the failure of a call, given a failure type, a timeout type or None for a cancellation."""
    ids = {"scheduled_event_id": 5, "started_event_id": STARTED_EVENT, "identity": "", "activity_id": "1"}
    error = ActivityError("failed", activity_type="Charge", retry_state=state, **ids)
    if isinstance(cause, TimeoutType):
        error.__cause__ = exceptions.TimeoutError("timeout", type=cause, last_heartbeat_details=[])
        error.__cause__.__cause__ = ApplicationError("an earlier attempt", type="Busy")
    else:
        error.__cause__ = ApplicationError("failed", type=cause) if cause else exceptions.CancelledError()
    return error


@pytest.mark.parametrize(
    ("options", "attempts", "refusals", "checked"),
    [
        ({}, 0, [], ["Busy", "Declined"]),
        ({}, 1, ["Busy", TimeoutType.SCHEDULE_TO_START], ["Declined"]),
        ({"idempotent": False}, 0, ["Busy", TimeoutType.SCHEDULE_TO_START], ["Declined"]),
        (NEXUS, None, ["Busy"], None),
        (NEXUS | {"lookup": "Find"}, None, [], None),
    ],
    ids=["retries", "one attempt", "not idempotent", "Nexus", "Nexus with a lookup"],
)
def test_error_proves_no_effect_only_if_no_earlier_attempt_could_have_had_one(
    options: Any, attempts: int | None, refusals: list[Any], checked: list[str] | None
) -> None:
    """For the types in `checked`, the worker reads the attempt's number from the history."""
    step = make_step(
        options, **{} if attempts is None else {"retry_policy": RetryPolicy(maximum_attempts=attempts)}
    )
    for cause in ("Busy", "Declined", "Broken", None, *TimeoutType):
        step._error = error = make_error(cause)
        assert step._classify(error) is (
            AttemptOutcome.REFUSED if cause in refusals else AttemptOutcome.UNKNOWN
        ), cause
        assert checked is None or step._rejected_event_id == STARTED_EVENT * (cause in checked), cause


@pytest.mark.parametrize(
    ("options", "call_options", "minutes"),
    [
        ({}, {}, (0, 0, 5, 5)),
        ({}, {"start_to_close_timeout": 2 * MINUTE}, (0, 0, 2, 2)),
        ({}, {"start_to_close_timeout": 8 * MINUTE, "heartbeat_timeout": MINUTE}, (5, 5, 5, 5)),
        ({"idempotent": False}, {"heartbeat_timeout": MINUTE}, (0, 0, 5, 5)),
        (NEXUS, {}, (0, 5, 5, 5)),
    ],
)
def test_attempt_is_in_flight_unless_it_has_failed_or_run_out_of_time(
    options: Any, call_options: Any, minutes: Any
) -> None:
    step, causes = (
        make_step(options, **call_options),
        ("Broken", TimeoutType.START_TO_CLOSE, TimeoutType.HEARTBEAT, None),
    )
    assert (
        tuple(step._bound_in_flight_time(make_error(cause), 5 * MINUTE) / MINUTE for cause in causes)
        == minutes
    )


BY_KEY = {"lookup": "Find", "lookup_by_key": True}


@pytest.mark.parametrize(
    ("options", "error_type", "message", "is_decline"),
    [
        (BY_KEY, "Declined", "HTTP Error 422", True),
        (BY_KEY, "Declined", "HTTP Error 504", False),
        ({"rejected": NON_RETRYABLE}, "Failed", "HTTP Error 504", False),
        ({"rejected": NON_RETRYABLE}, "KeyError", "id", True),
        (BY_KEY | {"rejected": NON_RETRYABLE}, "KeyError", "id", False),
    ],
)
def test_lost_response_is_a_decline_only_where_the_declaration_must_be_believed(
    options: Any, error_type: str, message: str, is_decline: bool
) -> None:
    step = make_step(options)
    step._error = make_error(error_type, RetryState.NON_RETRYABLE_FAILURE)
    step._error.__cause__ = ApplicationError(message, type=error_type)
    assert step._rejected_event_id == (STARTED_EVENT if is_decline else 0)


@pytest.mark.parametrize(
    ("status", "advised"), [(402, ("Fault", True)), (500, ("!Fault", True)), (504, None)]
)
def test_only_a_possible_decline_is_reported_for_advice(status: int, advised: Any) -> None:
    step = make_step({})
    step._error = make_error("Fault", RetryState.NON_RETRYABLE_FAILURE)
    step._error.__cause__ = ApplicationError(f"HTTP Error {status}", type="Fault")
    assert step._advised_error == advised


def test_request_may_still_arrive_unless_the_only_attempt_was_answered(monkeypatch) -> None:
    monkeypatch.setattr(TIMINGS, "default_provider_delay_seconds", 60)
    step = make_step({})
    step._error = make_error("ListedInThePolicy", RetryState.NON_RETRYABLE_FAILURE)
    assert step._failed_event_id == 0
    step._error.__cause__ = ApplicationError("failed", non_retryable=True)
    assert step._failed_event_id == STARTED_EVENT
    assert [step._bound_earlier_attempts(taken) for taken in (MINUTE / 100, MINUTE / 10)] == [
        0 * MINUTE,
        MINUTE,
    ]
    step._activity.retry_policy = RetryPolicy(maximum_attempts=1)
    assert not step._bound_earlier_attempts(MINUTE)


def test_only_the_services_own_final_error_is_a_definite_failure() -> None:
    step, final = make_step({}), RetryState.NON_RETRYABLE_FAILURE
    definite = make_error("Broken", final)
    for error in (
        definite,
        make_error("Broken"),
        make_error(TimeoutType.HEARTBEAT, final),
        make_error(None, final),
        None,
    ):
        step._error = error
        assert step._has_failed_definitely is (error is definite)


@pytest.mark.parametrize(("is_idempotent", "attempts"), [(True, 4), (False, 1)])
def test_call_is_retried_only_if_idempotent_and_never_after_a_rejection(
    is_idempotent: bool, attempts: int
) -> None:
    step = make_step({"idempotent": is_idempotent})
    policy = step._limit_retries(RetryPolicy(maximum_attempts=4, non_retryable_error_types=["Own"]))
    assert (policy.maximum_attempts, policy.non_retryable_error_types) == (attempts, ["Own", "Declined"])
    assert step._limit_retries(None).maximum_attempts == (0 if is_idempotent else 1)


def test_declaration_for_the_calls_task_queue_is_preferred_to_the_general_one() -> None:
    undoable_remote("Charge", undo="Refund", idempotent=True, undo_idempotent=True, creates=True)
    undoable_remote(
        "Charge",
        undo="Void",
        idempotent=True,
        task_queue="eu",
        name="remote.eu.charge",
        lookup="Find",
        creates=True,
        undo_idempotent=True,
    )
    declarations = [find_remote_declaration(None, "Charge", queue) for queue in ("eu", "us")]
    assert [(item.undo, item.needs_baseline) for item in declarations] == [("Void", True), ("Refund", False)]
    assert find_remote_declaration("Bank", "Charge", "eu") is None
