"""The payloads of remote steps, whose calls run on workers without the plugin."""

from datetime import datetime

from pydantic import Field, JsonValue

from rescind._core.adapters._declines import CallError
from rescind._core.contract._models import FrozenModel
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._payloads import ForwardInput, SagaRef, StepRef, StepResult
from rescind.evidence._classification import AttemptOutcome

REMOTE_CALL_WORKFLOW = "rescind.RemoteCall"

STEP_KEY_HEADER = "rescind-step-key"
"""The Nexus header that identifies a step to its operation, compensation and lookup."""

UNDECLARED_CALL_HEADER = "rescind-undeclared"
"""Marks an activity that a saga calls by name without knowing a compensation for it."""

CALL_NOT_ENDED_FAILURE_TYPE = "CallNotEnded"

UNREGISTERED_FAILURE_TYPES = (
    "NotFoundError",
    "ActivityNotRegisteredError",
    "java.lang.IllegalArgumentException",
)
"""The failure types with which Temporal's SDKs report an unknown activity type."""


class BeginRemoteInput(ForwardInput):
    """Records a remote call before it is scheduled. The call may be in flight for `seconds`."""

    seconds: float


class BeginRemoteResult(StepResult):
    """Allows the call if `state` is `intended`. Otherwise the step was applied before a reset.

    Attributes:
        attempt: The ledger's number for the call.
        began_at: A time on the server's clock shortly before the call was recorded.
        run_id: The workflow run for which it was recorded.
        first_run_id: The run of the step's first attempt, if this is a later one.
    """

    attempt: int = 0
    began_at: datetime | None = None
    run_id: str | None = None
    first_run_id: str | None = None


class FinishRemoteInput(SagaRef):
    """Records the outcome of a remote call.

    Attributes:
        step: The call's step.
        contradicts_lookup: The call reported a failure, so an effect that a lookup finds may be another call's.
        rejected_event_id: The history event that started a rejected attempt. If that was the call's first attempt, the
            call had no effect.
        failed_event_id: The history event that started an attempt with a non-retryable error. If that was the call's
            first attempt, no request is on its way.
        own_error: The type of an error that the declaration could list, and whether it was non-retryable.
        last_error: The other service's last error, if Temporal reports one.
        was_retried: Whether the call is known to have had several attempts.
        attempt: The ledger's number for the call.
        outcome: How the call ended.
        result: What it returned.
        error: The message of its error.
        seconds: For how long the call may still be in flight, if its outcome is unknown.
        seconds_if_failed: Replaces `seconds` if `failed_if` matches the result.
        begun_by: The run for which the attempt was recorded, which a reset may have replaced.
        cancelled_call: The activity ID or Nexus key of a call that the workflow has cancelled.
        sent_after_event_id: A history event that precedes the events of that cancelled call.
    """

    step: StepRef
    contradicts_lookup: bool = False
    rejected_event_id: int = 0
    failed_event_id: int = 0
    own_error: tuple[str, bool] | None = None
    last_error: CallError | None = None
    was_retried: bool = False
    attempt: int
    outcome: AttemptOutcome
    result: JsonValue = None
    error: str | None = None
    seconds: float = 0
    seconds_if_failed: float = 0
    begun_by: str | None = None
    cancelled_call: str | None = None
    sent_after_event_id: int = 0


class RemoteCallInput(FrozenModel):
    """One attempt of a remote compensation or lookup.

    Attributes:
        name: The activity type or Nexus operation.
        service: The Nexus service, or None for an activity.
        target: The task queue or Nexus endpoint.
        args: The encoded arguments.
        key: The activity ID, or the value of `STEP_KEY_HEADER`.
        headers: The headers of the step's call, each a serialized payload in base64.
        seconds: The Schedule-To-Close timeout.
    """

    name: str
    service: str | None
    target: str
    args: list[JsonValue]
    key: str
    headers: dict[str, str] = Field(default={})
    seconds: float


class RemoteCallResult(FrozenModel):
    """The encoded result of a remote compensation or lookup."""

    value: JsonValue = None


FINISH_REMOTE_ACTIVITY = ActivitySpec("rescind.finish_remote", FinishRemoteInput, StepResult)


FENCE_STEP_ACTIVITY = ActivitySpec("rescind.fence_step", StepRef, StepResult)
