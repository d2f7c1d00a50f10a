"""What a saga waits for, and how every view words its cause and its remedy."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from enum import StrEnum
from itertools import groupby

from pydantic import Field

from rescind._core._timings import TIMINGS
from rescind._core.adapters._step_kind import is_remote_tool
from rescind._core.contract._models import FrozenModel
from rescind._core.contract._sentences import LAST_ERROR_PREFIX
from rescind._core.contract._stored_texts import is_wait_message
from rescind._core.protocol import _keys
from rescind._core.protocol._activity_spec import is_internal_activity
from rescind._core.protocol._formatting import quote_text
from rescind._core.saga._step import PLUGIN_ADVICE, format_registration_advice

UNREGISTERED_MESSAGE = "is not registered on this worker"
"""The SDK's words for an unknown activity or workflow. An application's errors may have the same type."""


class WaitKind(StrEnum):
    """What a saga waits for. `ACTIVITY` is a call that is not a step, or Rescind's bookkeeping."""

    CALL = "call"
    REMOTE_CALL = "remote_call"
    """The end of a remote call whose result no workflow awaits any more."""
    LOOKUP = "lookup"
    COMPENSATION = "compensation"
    VERIFICATION = "verification"
    LOCK = "lock"
    LEDGER = "ledger"
    ACTIVITY = "activity"
    WORKFLOW_TASK = "workflow_task"


class WaitState(StrEnum):
    """The state of a wait's current attempt. A `QUEUED` one is due, and no worker has started it."""

    RUNNING = "running"
    QUEUED = "queued"
    BACKING_OFF = "backing_off"
    PAUSED = "paused"


_RETRY_ADVICE = "Fix the cause of the error, or wait if it is temporary"
_WAIT_ADVICE = "This wait ends by itself"
_FIRST_ERROR_ADVICE = (
    "Temporal keeps only the first error, so if this one is fixed, read the worker's log. The next attempt can be "
    "minutes away"
)
_ADVICE_BY_KIND = {
    WaitKind.WORKFLOW_TASK: "Fix the workflow's code or the worker's setup, or revert the deploy that broke it, and "
    "restart the worker. To fail the saga on purpose, raise `ApplicationError`",
    WaitKind.LOCK: "Run `rescind locks` to see whether another saga is in the way, and let that one finish",
    WaitKind.LEDGER: "Run `rescind doctor` with the worker's settings",
    WaitKind.REMOTE_CALL: "Wait for the call to end, and do not terminate the workflow",
    WaitKind.VERIFICATION: "Wait for the provider to show the undo. An alert follows if it does not",
}


class Wait(FrozenModel):
    """A piece of work that a saga waits for.

    Attributes:
        kind: What the work is, or what holds it up.
        state: The state of the current attempt.
        workflow_id: The workflow that waits: the saga's own, a child, its undo or its reconciliation.
        step: The step that the work belongs to, if any.
        activity: The activity type or Nexus operation. Empty for a workflow task.
        activity_id: The activity's ID, if Temporal has one.
        task_queue: The queue of the work. Empty if the server does not report it.
        attempts: The number of attempts that have ended, without those of a call or compensation that only waited. A
            wait for a lock, the ledger or a remote call counts its checks.
        last_error: The error of the last attempt that ended. If that only waited, the provider's precedes it.
        next_attempt: When the next attempt is due, if one is scheduled.
        since: When the work was first scheduled, or a later time if its history is too long to read.
        queued_since: When the current attempt became due, if no worker has started it.
        noted_advice: What to do, if the workflow repeats the work on a timer. `last_error` then has the cause.

    In each of these two groups, a property builds on the one before it:

    - `is_held_up` (nothing works on it) and `is_delayed` (views show it, also if it is being retried).
    - `noted_advice`, `specific_advice` (the sweeper adds it to alerts) and `advice` (always a text, for the views).
    """

    kind: WaitKind
    state: WaitState
    workflow_id: str
    step: str | None = None
    activity: str = ""
    activity_id: str = ""
    task_queue: str = ""
    attempts: int = 0
    last_error: str | None = None
    next_attempt: datetime | None = None
    since: datetime | None = None
    queued_since: datetime | None = None
    noted_advice: str | None = Field(default=None, exclude=True)

    @property
    def is_delayed(self) -> bool:
        """Whether this is worth showing: not a first attempt that is running, or that has only just become due."""
        if self.attempts or self.noted_advice:
            return True
        return self.is_held_up or (self.kind is WaitKind.LOCK and has_lasted(self.since))

    @property
    def is_held_up(self) -> bool:
        """Whether the work is paused, or has been due for longer than a free worker needs to start it."""
        if self.state is WaitState.PAUSED:
            return True
        return self.state is WaitState.QUEUED and has_lasted(self.queued_since)

    @property
    def advice(self) -> str:
        """What an operator can do about the wait."""
        if self.state is WaitState.PAUSED:
            return "Unpause it with Temporal's CLI"
        default = (
            _WAIT_ADVICE
            if is_wait_message(self.last_error)
            else _ADVICE_BY_KIND.get(self.kind, _RETRY_ADVICE)
        )
        advice = self.specific_advice or default
        is_task = self.kind is WaitKind.WORKFLOW_TASK
        if not self.is_held_up:
            return f"{advice}. {_FIRST_ERROR_ADVICE}" if is_task else advice
        start = (
            "Start a worker on that task queue. If one is running, it is busy or has no "
            f"`{'workflows' if is_task else 'activities'}`"
        )
        if self.attempts:
            return f"{advice}. {start}"
        return f"{start}. Correcting a wrong queue name does not move work that is already queued"

    @property
    def specific_advice(self) -> str | None:
        """The remedy if the cause is known: the workflow has noted it, or the work is not registered.

        Without a ledger, `_wait_reader.py` also shows an unmasked error if this is set. So add only causes whose errors
        cannot contain a secret.
        """
        error = self.last_error or ""
        if self.noted_advice or UNREGISTERED_MESSAGE not in error:
            return self.noted_advice
        if self.kind is WaitKind.WORKFLOW_TASK and "Workflow class" in error:
            return "Add the workflow's class to the worker's `workflows`, and restart it"
        name, _, suffix = quote_text(self.activity).rpartition(".")  # such as `charge.undo`
        # One of Rescind's activities may instead report that a tool or a remote compensation is missing.
        if is_internal_activity(self.activity) and self.activity in error:
            return PLUGIN_ADVICE
        if is_remote_tool(self.activity) and self.activity in error:
            return "Import the `undoable_remote` declaration before the worker is created, and restart it"
        if name and suffix in ("step", "undo") and self.activity in error:
            return format_registration_advice(name)
        return (
            "Add that activity to `activities` on the worker of its task queue, and restart the worker. If it belongs "
            "to a `Tool`, add the tool to RescindPlugin(tools=[...]) instead"
        )

    @property
    def text(self) -> str:
        """One line with the work, its attempts and its last error. A planned wait has neither."""
        if is_wait_message(self.last_error) and not self.is_held_up:
            return quote_text(f"{self._subject} is waiting: {self.last_error}")
        attempts = f"{self.attempts} attempt{'' if self.attempts == 1 else 's'} so far"
        parts = [attempts] if self.attempts else []
        if self.state is WaitState.QUEUED:
            queue, version = _keys.split_version_queue(self.task_queue)
            worker = f"worker of version {version}" if version else "worker"
            where = f" on the task queue {queue!r}" if queue else ""
            parts.append(f"waiting for a free {worker}{where}")
        elif self.state is WaitState.PAUSED:
            parts.append("paused in Temporal")
        elif self.next_attempt:
            parts.append(f"the next at {self.next_attempt:%H:%M:%S} UTC")
        else:
            is_retried = self.attempts or self.noted_advice
            parts.append("still being retried" if is_retried else "the first attempt is running")
        error = LAST_ERROR_PREFIX + self.last_error if self.last_error else ""
        return quote_text(f"{self._subject}: {', '.join(parts)}{error}")

    @property
    def _subject(self) -> str:
        match self.kind:
            case WaitKind.WORKFLOW_TASK:
                subject = "the workflow" if self.state is WaitState.PAUSED else "the workflow task of"
                return f"{subject} {self.workflow_id}"
            case WaitKind.ACTIVITY:
                return f"the activity {self.activity!r}"
            case WaitKind.LOCK if not self.attempts:
                # Only an attempt's failure shows that another saga is in the way.
                return f"the lock request of {self.step or 'the saga'}"
            case WaitKind.LOCK | WaitKind.LEDGER:
                awaited = "the ledger" if self.kind is WaitKind.LEDGER else "another saga"
                return f"{self.step or 'the saga'} waits for {awaited}"
            case WaitKind.REMOTE_CALL:
                return f"the undo of {self.step or 'a step'} waits for its call to end"
            case _:
                return f"the {self.kind} of {self.step or self.activity or 'the saga'}"


def format_waits(waits: Sequence[Wait]) -> Iterator[str]:
    """Yield a line for each wait, and one with the advice for each series of waits that share it."""
    for advice, series in groupby(waits, lambda wait: wait.advice):
        yield from (wait.text for wait in series)
        yield f"  {advice}."


def count_seconds_since(moment: datetime | None) -> float:
    """Return the age of a moment, or 0 if it is unknown."""
    return (datetime.now(UTC) - moment).total_seconds() if moment else 0


def has_lasted(since: datetime | None) -> bool:
    """Return whether a moment is at least one progress poll ago, which makes a wait worth showing."""
    return count_seconds_since(since) >= TIMINGS.progress_poll_seconds
