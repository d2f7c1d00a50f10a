"""The task queue, IDs and inputs of system workflows such as `rescind.Reconcile` and `rescind.UndoSaga`.

Workers of every release compute these workflow IDs to find a saga's undo or reconciliation, or to avoid a second
notice. So the functions that build them must keep their results.
"""

import hashlib
from datetime import datetime, timedelta

from pydantic import BaseModel, Field

from rescind._core.contract._errors import truncate_text
from rescind._core.contract._models import FrozenModel
from rescind._core.contract._stored_texts import read_undo_request
from rescind._core.protocol._activity_spec import truncate_summary
from rescind._core.protocol._formatting import escape_markdown, quote_text
from rescind._core.protocol._keys import MAX_ID_BYTES, parse_saga_id, split_saga_id
from rescind._core.protocol._operator_input import MAX_NOTE_CHARS, OperatorName, OperatorReason, Proof
from rescind._core.protocol._payloads import Notice, NoticeText, StepRef
from rescind._core.protocol._report import StepCounts

OPERATIONS_QUEUE = "rescind-operations"
"""The task queue of the system worker that runs alongside each application worker.

Applications in one namespace share this queue, and not all of them have a given saga's tools. System workflows
therefore schedule a tool's activities on the queue that ran the step. Ledger activities and alerts run on a queue of
the saga's application, or on the system workflow's own queue if that is unknown or has no workers.
"""

OPERATIONS_QUEUE_V5 = "rescind-operations-v5"
"""Takes the system workflows of sagas that need ledger version 5. Open workflows live on both queues."""

OPERATIONS_QUEUES = (OPERATIONS_QUEUE, OPERATIONS_QUEUE_V5)

_V5_MIN_VERSION = 5
"""The lowest `min_version` of a saga whose system workflows run on `OPERATIONS_QUEUE_V5`."""

RECONCILE_WORKFLOW = "rescind.Reconcile"
REFRESH_SIGNAL = "look_again"
RETRY_NOW_SIGNAL = "rescind_retry_now"

UNDO_SAGA_WORKFLOW = "rescind.UndoSaga"

NOTIFY_WORKFLOW = "rescind.Notify"
SEND_NOW_SIGNAL = "send_now"

LAST_LOOK_WORKFLOW = "rescind.LastLook"
LAST_LOOK_ACTIVITY = "rescind.take_last_look"


def choose_operations_queue(min_version: int) -> str:
    """Return the task queue for the system workflows of a saga with this minimum ledger version."""
    return OPERATIONS_QUEUE_V5 if min_version >= _V5_MIN_VERSION else OPERATIONS_QUEUE


def make_system_workflow_id(kind: str, saga: str, longest: int = MAX_ID_BYTES) -> str:
    """Return `kind/saga`, hashing the saga ID if the result exceeds `longest` bytes.

    A workflow that starts a child with an overlong ID would hang.
    """
    full_id = f"{kind}/{saga}"
    if len(full_id.encode()) <= longest:
        return full_id
    return f"{kind}/{hashlib.sha256(saga.encode()).hexdigest()}"


_MAX_CLOSED_STEPS = 500
_MAX_RESOLUTION_CHARS = 600


class ReconciliationProgress(BaseModel):
    """The state that a reconciliation carries across continue-as-new.

    Attributes:
        alerts: The number of alerts since the last new effect.
        all_alerts: The total number of alerts.
        next_alert: When the next alert is due. None before the first poll.
        retries: The number of automatic retries since the last new effect.
        next_retry: When the next retry is due.
        seen: The steps that operators have been alerted to.
        closed: How the most recently closed steps were resolved, by step.
        told: The channels that delivered an alert. They are also notified when the reconciliation ends.
        has_stopped: Whether operators have been alerted that the saga is unfinished.
        group_key: The group key of the last alert.
        handed_over: The steps that a repair is known to have left to an operator, because it could not replay them.
    """

    alerts: int = 0
    all_alerts: int = 0
    next_alert: datetime | None = None
    retries: int = 0
    next_retry: datetime | None = None
    seen: list[str] = []
    closed: dict[str, str] = {}
    told: list[str] = []
    has_stopped: bool = False
    group_key: str = ""
    handed_over: list[str] = []

    def close(self, step: str, resolution: str) -> None:
        """Record how a step was resolved. Every alert carries these entries, so the oldest are dropped."""
        self.closed.pop(step, None)
        self.closed[step] = truncate_text(resolution, _MAX_RESOLUTION_CHARS)
        if len(self.closed) > _MAX_CLOSED_STEPS:
            del self.closed[next(iter(self.closed))]


class ReconcileInput(BaseModel):
    """The input of `rescind.Reconcile`.

    Attributes:
        saga: The saga ID, `workflow_id/first_execution_run_id`.
        task_queue: The task queue that has the saga's tools, or None for this workflow's queue.
        reference: The saga's business reference, such as an order number.
        progress: The state from the previous run.
        longest_history: The number of history events after which the workflow continues as new.
    """

    saga: str
    task_queue: str | None = None
    reference: str | None = None
    progress: ReconciliationProgress = ReconciliationProgress()
    longest_history: int = 2_000


class Reconciled(FrozenModel):
    """The result of a reconciliation: how each step was resolved, for up to the last 500 steps."""

    saga: str
    closed: dict[str, str]


def reconciliation_id(saga: str, longest: int = MAX_ID_BYTES) -> str:
    """Return the workflow ID of a saga's reconciliation, hashed if it exceeds `longest` bytes."""
    return make_system_workflow_id("rescind-reconcile", saga, longest)


def format_reconciliation_summary(params: ReconcileInput) -> str:
    """Return the static summary for the Web UI."""
    reference = params.reference or parse_saga_id(params.saga).short_name
    return truncate_summary(escape_markdown(f"{reference} needs an operator"))


def format_static_reconciliation_details(saga: str) -> str:
    """Return the static details, which the Web UI shows even without a running worker."""
    workflow_id, run = split_saga_id(saga)
    return (
        f"The saga of workflow {escape_markdown(workflow_id)}, run `{run}`, needs an operator. The "
        "current details say why. To decide about a step, send the Update retry, resolve, waive, confirm or "
        "absent with "
        '`{"step": "...", "who": "...", "note": "..."}`.'
    )


def undo_id(saga: str, longest: int = MAX_ID_BYTES) -> str:
    """Return the ID of a saga's undo workflow, hashed if it exceeds `longest` bytes. Only one runs at a time."""
    return make_system_workflow_id("rescind-undo", saga, longest)


def notice_id(notice: Notice) -> str:
    """Return the ID of the workflow that sends a notice. It changes only with the calls, the steps or the key.

    A shared notice's ID omits the saga, so Temporal rejects its repeats until the first one's retention has passed.
    """
    names = repr((sorted(notice.untracked_calls), notice.undone_results))
    key = notice.cause.key if isinstance(notice.cause, NoticeText) else names
    subject = hashlib.sha256(key.encode()).hexdigest()
    if notice.is_shared:
        return f"rescind-notify-{subject[:32]}"
    return make_system_workflow_id(f"rescind-notify-{subject[:8]}", notice.saga)


class LastLookInput(StepRef):
    """The input of `rescind.LastLook` and of its activity.

    Attributes:
        task_queue: The task queue that has the step's tool.
        timeout: The timeout of one attempt of the activity.
        due_at: When the provider's delay has passed, so that the lookup shows an effect that remains.
        overdue_at: When the compensation has had its time to take effect, so that such an effect needs an operator.
        was_seen: Whether an earlier look has found the effect.
    """

    task_queue: str
    timeout: timedelta
    due_at: datetime
    overdue_at: datetime
    was_seen: bool = False


class LastLookResult(FrozenModel):
    """When to look again, or None if the last look has ended, and the `was_seen` of that look's input."""

    repeat_at: datetime | None = None
    was_seen: bool = False


def last_look_id(step: StepRef) -> str:
    """Return the ID of the workflow that takes a step's last look."""
    return make_system_workflow_id("rescind-last-look", step.key)


def format_undo_reason(failed_at: str | None, error: str) -> str:
    """Describe why a saga was undone: the failed step and its error, or who requested the undo."""
    if (request := read_undo_request(error)) is not None:
        return quote_text(f"undo started by {request}")
    return quote_text(f"{failed_at or 'the saga'} failed: {error}")


class UndoSagaInput(FrozenModel):
    """The input of `rescind.UndoSaga`.

    Attributes:
        saga: The saga ID, `workflow_id/first_execution_run_id`.
        who: The requester's name, up to 200 characters. A name that a worker verifies from `proof` replaces it.
        why: The reason, for the report and the journal.
        committed: Allow undoing a committed saga. The sweeper never sets this.
        steps: The steps to undo, or None for the whole saga.
        task_queue: The task queue that has the saga's tools, or None if unknown.
        epoch: The epoch already claimed, in a continued run.
        below: The position in the step order from which a continued run resumes.
        counts: The saga's steps by status when the previous run ended, so that a continued run need not read them all.
        page: The number of steps to undo per run, or None for the worker's setting.
        let_stand: The irreversible steps that may stay, each by its ID (`ship#1`) or its tool's name (`ship`). The undo
            of a whole saga that is committed, or past its pivot, fails with `UndoRefused` if any other would stay.
            Named steps raise no alert, but the undo then ends with `UndoIncomplete` and the outcome `LEFT`.
        min_version: The saga's minimum ledger version, which selects the undo workflow's task queue.
        proof: The requester's proof of identity. Workers with an operator policy need it unless the undo is automatic.
        request_id: Set by the undo workflow to its first run ID.
        has_parent: Set by the undo workflow if another workflow started it, rather than a client.
        workflow_version: Unused. Stored histories have it.
    """

    saga: str
    who: OperatorName
    why: OperatorReason
    let_stand: tuple[str, ...] = ()
    committed: bool = False
    steps: tuple[str, ...] | None = None
    task_queue: str | None = None
    epoch: int | None = None
    below: tuple[int, ...] | None = None
    counts: StepCounts | None = None
    page: int | None = Field(default=None, ge=1)
    min_version: int = 0
    proof: Proof | None = None
    request_id: str = ""
    has_parent: bool = False
    workflow_version: int = 0

    @property
    def note(self) -> str | None:
        """The reason, as the note of the requester's approval and waivers."""
        return self.why[:MAX_NOTE_CHARS].strip() or None
