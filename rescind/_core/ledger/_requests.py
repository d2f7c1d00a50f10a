"""The requests that record a step's attempts and outcomes. Each passes unchanged from a worker's code to `Ledger`.

To add an option, declare it here, and encode it in the method of `Ledger` that takes the request. Durations are in
seconds.
"""

from dataclasses import KW_ONLY, dataclass

from pydantic import JsonValue

from rescind._core.contract._models import Repeat
from rescind._core.ledger._results import StepIsolation
from rescind._core.protocol._labels import SagaLabels
from rescind._core.protocol._states import RecordState
from rescind.evidence._classification import AttemptOutcome


@dataclass(frozen=True, slots=True, kw_only=True)
class BeginRequest:
    """An attempt that is about to run.

    Attributes:
        tool: The tool's name.
        version: The tool's schema version.
        repeat: When the call may be resent while an earlier attempt's outcome is unknown.
        digest: A digest of the tool and request, used to detect reuse of the key.
        request: The request, stored for the compensation.
        ttl: Seconds from now in which the attempt can take effect.
        owner: The ID of the Temporal run that owns the saga.
        approval: Text that names a pre-approval for the journal, or `{"digest": ...}` of an approval request. In the
            second case the approval is consumed, and the attempt is rejected if there is none.
        origin: Where and how the step runs. It is returned with the effect for every undo.
        min_version: The earliest ledger version whose workers may process the saga from now on.
        activity_attempt: Temporal's attempt number.
        other_digests: Digests of the same request under other encryption keys. They are not stored.
        equal_steps: For a step after a pivot, the number of other steps after it that have the same request and may
            have an effect, as far as the caller knows. A new step is rejected if earlier runs have made more.
        rejects_equal_call: Whether a new step is rejected while an equal one of its workflow ID needs an operator.
        waits_on_failure: Whether the workflow waits for an operator if the step fails, so that it can be held.
        isolation: The step's resources and locks. Without it, the step waits for no other saga.
        labels: What operators find the saga by. The first labels are kept.
    """

    tool: str
    version: int
    repeat: Repeat
    digest: str
    request: JsonValue
    ttl: float
    owner: str
    approval: JsonValue = None
    origin: dict[str, JsonValue] | None = None
    min_version: int | None = None
    activity_attempt: int | None = None
    other_digests: tuple[str, ...] = ()
    equal_steps: int | None = None
    rejects_equal_call: bool = False
    waits_on_failure: bool = False
    isolation: StepIsolation | None = None
    labels: SagaLabels | None = None


@dataclass(frozen=True, slots=True)
class FinishRequest:
    """The outcome of an attempt.

    Attributes:
        outcome: The attempt's classified outcome.
        result: The tool's result, if the effect was applied.
        changed: False if the external state already matched the request.
        found: True if the lookup found the effect and this attempt sent no call.
        late: Seconds in which the provider may still act on this request, or on a copy of it.
        is_answered: The outcome is unknown, but the attempt has no request that is still on its way.
        error: A human-readable error message.
        fingerprint: A hash of the result, if an equal call with an equal result is the same external effect.
        facts: Evidence to keep for the undo. Members that Rescind does not declare are not encrypted.
        is_unchecked: The fingerprint is of an ID that no lookup has checked. The ledger then records whether a saga has
            already undone an effect with that ID, and returns that saga as `Finished.undone_by`.
        with_purged: That saga may also be a purged one.
    """

    outcome: AttemptOutcome
    _: KW_ONLY
    result: JsonValue = None
    changed: bool = True
    found: bool = False
    late: float = 0
    is_answered: bool = False
    error: str | None = None
    fingerprint: str | None = None
    facts: dict[str, JsonValue] | None = None
    is_unchecked: bool = False
    with_purged: bool = False


@dataclass(frozen=True, slots=True)
class SettleRequest:
    """The lookup's verdict on a fenced effect.

    Attributes:
        verdict: `APPLIED`, `ABSENT` or `IN_DOUBT`.
        result: The result that the lookup found.
        note: Why the verdict was reached, for operators.
        fingerprint: As in `FinishRequest`.
        fenced_at: The `clock` of the fence that preceded the lookup. `ABSENT` is not recorded if an attempt could still
            take effect at that time, or without it, now.
        facts: As in `FinishRequest`.
        ends_pending: The verdict also replaces the outcome of a step that `Fenced.is_pending`.
    """

    verdict: RecordState
    result: JsonValue = None
    note: str | None = None
    _: KW_ONLY
    fingerprint: str | None = None
    fenced_at: float | None = None
    facts: dict[str, JsonValue] | None = None
    ends_pending: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class UndoBeginRequest:
    """An undo attempt that is about to run.

    Attributes:
        ttl: Seconds from now in which the attempt can take effect.
        whole: True marks the saga as unwinding. A rollback to a savepoint passes False.
        was_applied: A step without a record becomes in doubt instead of absent.
        was_delivered: Whether the workflow's code had received the step's result, if the caller knows.
        reason: That of a partial rollback, or `{"same_as": key}` for the reason of another effect.
        names_key: Whether the compensation's code names its idempotency key.
    """

    ttl: float
    whole: bool
    was_applied: bool = False
    was_delivered: bool | None = None
    reason: JsonValue = None
    names_key: bool | None = None
