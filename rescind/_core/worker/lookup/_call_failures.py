"""What the errors of an `undoable` or remote step's attempts mean for its lookup.

A lookup sees one write, so it can replace one lost response but not an error. For example, an activity creates a
schema, which the lookup finds, and then fails to migrate it. *Adoption* means that the step succeeds with the result
that its lookup found.

| The attempts that may have acted | Consequence |
|---|---|
| Each got a 4xx other than 402, 408, 409, 425 or 429 | The step fails, and an effect that is found by key is undone |
| The first raised an error that cannot be a lost response | The call is retried while that recurs; adoption alerts |
| One got a 500 or 503, raised a `KeyError`, or returned after its cancellation | Adoption alerts |
| There were several, not counting those that got a 409 | Adoption alerts |
| Adoption would alert, and the latest was refused for now, as with a 503 | The call is retried before adoption |
| The latest got a 409 | The retry does not wait for a late request, but the settling does |

A 500, a 503 or a 409 can follow a complete write, so none of them leads to an undo. The first row needs a compensation,
and does not apply at or past a pivot. Otherwise that adoption alerts too. The undo itself alerts unless each status
was 401, 403 or 404, because a search can list a payment that was declined with a 422.

The ledger keeps this summary instead of every error, because retries may be unlimited. `_forward_failures.py` calls
`add` and stores the result. `_forward.py` and `_settle.py` read it. For a remote step, `_remote_steps.py` stores the
result of `summarize_remote_call` instead.

These errors cannot be a lost response: a 403, a refused connection, the application's own exception, and a 401 or 403
that follows an empty lookup.

These can be one, also as the cause of the application's own exception: a timeout, a lost connection, an unreadable
response or another 5xx.

The retry policy can end the retries sooner, and it alone limits those of an error in `refused`. The retries of a call
that was only refused for now end halfway to the workflow's next timer or timeout, because they only spare an alert.

None of this applies to a lookup that says `partial=False`, an idempotent step with `undo_if_unsure`, or a database
step. The lookup of a `Tool` must report partial work, so only a return after a cancellation makes its adoption alert.
"""

from dataclasses import dataclass
from typing import Self

from pydantic import JsonValue
from temporalio import activity

from rescind._core._timings import TIMINGS
from rescind._core.adapters._declines import (
    CallError,
    ErrorKind,
    describe_call_error,
    find_statuses,
    is_temporary_refusal,
)
from rescind._core.adapters._lookup import Baseline
from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.contract._models import FrozenModel
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._evidence import Finding
from rescind._core.protocol._payloads import StepRef
from rescind._core.wire._request_log import Doubt
from rescind._core.worker.coordination._step_notices import (
    report_late_return,
    report_overruled_error,
    report_resent_request,
    report_unanswered_calls,
)
from rescind._core.worker.lookup._lookup import Sighting
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind.evidence import Evidence

_FINAL_KINDS = (ErrorKind.DENIAL, ErrorKind.DECLINE)


def has_judged_errors(tool: AnyTool) -> bool:
    """Return whether the rules above apply to the errors of a tool's calls."""
    kind = get_step_kind(tool)
    return kind.lookup is not None and not kind.is_transactional


@dataclass(frozen=True, slots=True)
class CallCircumstances:
    """What `CallFailures.add` must know about a call besides its error. This is not stored.

    Attributes:
        attempt_number: The attempt's number in the ledger.
        is_first: No earlier attempt can have taken effect.
        has_found_nothing: The lookup ran before the call, and found no effect.
        has_failed_lookup: The lookup before the call raised too, so the provider as a whole was down.
        may_be_repeat: The effect may already exist, so the provider may have refused the call only for being a repeat.
        follows_write: The error would prove that nothing happened, but the call had already made a write.
        forbids_repeat: The step declares `idempotent=False`.
        baseline: The baseline that this attempt took, if any.
    """

    attempt_number: int
    is_first: bool
    has_found_nothing: bool
    has_failed_lookup: bool
    may_be_repeat: bool
    follows_write: bool
    forbids_repeat: bool
    baseline: Baseline | None


class CallFailures(FrozenModel):
    """The stored fact `call_failures`. Other releases read it from the ledger, so its fields keep their names.

    Attributes:
        own_error: An error that can be neither a lost response nor the refusal of a repeat.
        since: When the attempt that raised `own_error` started, by the clock of Temporal's server. Without that error,
            when the latest attempt that may have made the effect started.
        is_recurring: Whether the latest call raised `own_error` again, or got a 429.
        is_refused_for_now: Whether that call got a 503 or 429, could not connect, or raised an error in `refused`.
        server_errors: How many attempts got a 500, 503 or `KeyError`.
        unknown_attempts: How many of the ledger's attempts with an unknown outcome this summary covers.
        open_calls: How many of those may have acted, and got no 409.
        is_denied: Whether there is an attempt that may have acted, and each got a `DENIAL` or `DECLINE`.
        has_decline: Whether any attempt got the latter.
        has_returned_late: Whether such an attempt returned after it was cancelled at its timeout.
        repeat_error: The latest error that is neither a lost response nor a 409, although it may refuse a repeat.
        found_id: What `identify_plainly` returned for an effect that a retry's lookup found by key.
        answered_attempt: The latest attempt that got a 409 with `idempotent=False`. The retry after it skips the wait
            for a late request. Unlike the ledger's fact `answered`, this does not shorten the settling.
        baseline: What the lookup found before the first call, which then seemed to have had no effect.
        resent: A write that a failed call's client has sent again. It matters unless the step had no effect.
        has_stopped_early: Whether each attempt that may have acted was refused after its own write, so none completed.
    """

    own_error: str | None = None
    since: float = 0
    is_recurring: bool = False
    is_refused_for_now: bool = False
    server_errors: int = 0
    unknown_attempts: int = 0
    open_calls: int = 0
    is_denied: bool = False
    has_decline: bool = False
    has_returned_late: bool = False
    repeat_error: str | None = None
    found_id: str | None = None
    answered_attempt: int | None = None
    baseline: Baseline | None = None
    resent: Doubt | None = None
    has_stopped_early: bool = False

    @classmethod
    def read(cls, tool: AnyTool, stored: JsonValue, *, unknown_attempts: int) -> Self:
        """Parse the stored fact. An attempt that it lacks, as when a worker died, counts as a lost response."""
        failures = cls.model_validate(stored or {})
        unreported = unknown_attempts - failures.unknown_attempts
        if unreported <= 0 or not has_judged_errors(tool):
            return failures
        changes = {
            "open_calls": failures.open_calls + unreported,
            "is_denied": False,
            "has_stopped_early": False,
        }
        return failures.model_copy(update=changes | {"unknown_attempts": unknown_attempts})

    @classmethod
    def summarize_remote_call(cls, error: CallError | None, *, was_retried: bool) -> Self:
        """Describe a call that Temporal has retried without the ledger, and whose last error is all that is known.

        The earlier attempts count as one lost response. After it, the last error may only refuse a repeat.
        """
        kind = error.kind if error else ErrorKind.OTHER
        return cls(
            own_error=error.name if error and error.is_own and not was_retried else None,
            server_errors=int(kind is ErrorKind.SERVER_ERROR),
            unknown_attempts=1,
            open_calls=was_retried + (kind is not ErrorKind.CONFLICT),
            is_denied=kind in _FINAL_KINDS and not was_retried,
            has_decline=kind is ErrorKind.DECLINE,
        )

    @property
    def overruled_error(self) -> str | None:
        """The error to name in an alert if the step adopts what its lookup finds, or None if none is to blame."""
        if error := self.own_error or self.repeat_error:
            return error
        if self.is_denied:
            return "a 4xx response"
        return "a server error" if self.server_errors else None

    @property
    def is_adoption_doubtful(self) -> bool:
        """Whether adoption alerts, unless the lookup says that the work is complete."""
        return bool(self.overruled_error) or self.has_returned_late or self.open_calls > 1

    def forbids_adoption(self, tool: AnyTool, sighting: Sighting) -> bool:
        """Return whether the errors show that what the lookup finds is only a part of the work, and can be undone."""
        if not (self.is_denied and tool.is_reversible):
            return False
        return (
            sighting.finding is Finding.OWN_EFFECT and sighting.is_found_by_key and not sighting.is_complete
        )

    @property
    def has_recurring_error(self) -> bool:
        """Whether the call keeps raising `own_error`, so that its work may be incomplete."""
        return bool(self.own_error) and self.is_recurring

    @property
    def retry_seconds(self) -> float:
        """For how much longer the call keeps its own retries, although the lookup finds its effect.

        A retry that returns spares an alert. For example, a payment gets a 500, and its provider then answers with 503s
        for ten seconds.
        """
        may_return = self.is_refused_for_now or self.has_recurring_error
        if not (self.is_adoption_doubtful and may_return):
            return 0
        elapsed = activity.info().started_time.timestamp() - self.since
        return TIMINGS.own_error_retry_seconds - elapsed

    def to_facts(self) -> dict[str, JsonValue]:
        """Return the member of a step's facts that the ledger's `fetch_step` and `fence` read."""
        return {"call_failures": self.model_dump(mode="json", exclude_defaults=True)}

    def add(self, error: Exception, evidence: Evidence, call: CallCircumstances) -> Self:
        """Return the summary with a call's error added."""
        described = describe_call_error(error)
        statuses = find_statuses(error)
        may_have_acted = not evidence.nothing_happened
        changes: dict[str, object] = {
            "is_recurring": described.name == self.own_error or 429 in statuses,
            "is_refused_for_now": call.has_failed_lookup or is_temporary_refusal(error, evidence),
            "baseline": None if may_have_acted else (self.baseline or call.baseline),
        }
        if call.forbids_repeat and may_have_acted and described.kind is ErrorKind.CONFLICT:
            changes["answered_attempt"] = call.attempt_number
        may_be_first_effect = call.is_first or call.has_found_nothing
        if may_be_first_effect and not self.own_error:
            changes["since"] = activity.info().started_time.timestamp()

        # A classifier takes a 401 or 403 for "no effect", but a retry may get one after its own write. The lookup would
        # then find that write, and an earlier attempt with a lost response would get the credit for it.
        is_denied_retry = not call.is_first and (401 in statuses or 403 in statuses)
        is_open = may_have_acted or is_denied_retry
        if is_open and not call.may_be_repeat and described.is_own:
            changes |= {
                "own_error": described.name,
                "since": activity.info().started_time.timestamp(),
                "is_recurring": True,
            }
        elif may_have_acted and described.is_own and described.kind is not ErrorKind.CONFLICT:
            changes["repeat_error"] = described.name
        return self.model_copy(update=changes | self._count(described.kind if may_have_acted else None, call))

    def _count(self, kind: ErrorKind | None, call: CallCircumstances) -> dict[str, object]:
        """Return the counts with one more call, whose `kind` is None if it had no effect."""
        earlier = CallFailures() if call.is_first else self
        counts: dict[str, object] = {
            "unknown_attempts": earlier.unknown_attempts + (kind is not None),
            "server_errors": earlier.server_errors + (kind is ErrorKind.SERVER_ERROR),
        }
        if kind is not None:
            counts["has_stopped_early"] = call.follows_write and (
                earlier.has_stopped_early or not earlier.unknown_attempts
            )
        # With `idempotent=False`, the lookup has shown before this call that the earlier ones had no effect.
        if call.is_first or (call.forbids_repeat and call.has_found_nothing):
            earlier = CallFailures()
            is_denied = kind in _FINAL_KINDS
        else:
            is_denied = earlier.is_denied and kind in (*_FINAL_KINDS, None)
        return counts | {
            "open_calls": earlier.open_calls + (kind not in (ErrorKind.CONFLICT, None)),
            "is_denied": is_denied,
            "has_decline": earlier.has_decline or kind is ErrorKind.DECLINE,
            "has_returned_late": earlier.has_returned_late,
        }

    def add_lookup(self) -> Self:
        """Return the summary with an attempt that made no call, although its outcome is recorded as unknown."""
        return self.model_copy(update={"unknown_attempts": self.unknown_attempts + 1})

    async def report_adoption(self, runtime: WorkerRuntime, step: StepRef, sighting: Sighting) -> None:
        """Alert if the step succeeds with what its lookup found, and its failures were not just one lost response."""
        if self.resent:
            await report_resent_request(runtime, step, self.resent)
        if sighting.is_complete or not self.is_adoption_doubtful:
            return
        if self.has_returned_late:
            await report_late_return(runtime, step)
        elif self.overruled_error:
            await report_overruled_error(runtime, step, self.overruled_error)
        else:
            await report_unanswered_calls(runtime, step)
