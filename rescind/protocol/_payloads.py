"""Inputs and results of the step activities. Tool data is carried as JSON values, so decoding never fails."""

from typing import Any, cast

from pydantic import Field, JsonValue, RootModel, model_validator

from rescind.contract._catalogue import AnyTool, get_activity_names
from rescind.contract._models import FrozenModel, Restoration
from rescind.contract._sensitive import find_sensitive_names
from rescind.protocol._keys import make_effect_key
from rescind.protocol._states import RecordState
from rescind.protocol._undo_order import UndoOrder

GENERIC_SETTLE_ACTIVITY = "rescind.settle"
"""The activity that settles a step of any tool without a lookup."""


class UndoSpec(FrozenModel):
    """The activity names and options needed to settle or undo a step without access to its `Tool`.

    Attributes:
        compensate: The compensation's activity name, or None for an irreversible step.
        settle: The name of the activity that determines the step's outcome.
        start_to_close: The timeout of one attempt of either activity, in seconds.
        first_wait: The initial retry interval, in seconds.
        longest_wait: The maximum retry interval, in seconds.
        queue: The activities' task queue, or None for the saga's.
        quick: Whether the undo may run as a local activity.
        schedule_to_start: How long to wait for a worker, in seconds. Set only by an unwind.
        is_stored: Whether a worker without the tool read this from the ledger. The step's queue may have a newer one.
        sensitive: The names of the request's and result's fields that are masked in output.
    """

    compensate: str | None
    settle: str
    start_to_close: float
    first_wait: float
    longest_wait: float
    queue: str | None = None
    quick: bool = False
    schedule_to_start: float | None = None
    is_stored: bool = False
    sensitive: tuple[str, ...] = ()


UNKNOWN_TOOL_UNDO_SPEC = UndoSpec(
    compensate=None, settle=GENERIC_SETTLE_ACTIVITY, start_to_close=18, first_wait=0.5, longest_wait=30
)
"""Settles a step of an unregistered tool without a lookup, using the default timeouts."""


def build_undo_spec(tool: AnyTool) -> UndoSpec:
    """Extract the settings that a step record keeps from its tool."""
    names = get_activity_names(tool)
    return UndoSpec(
        compensate=names.get("compensate"),
        settle=names.get("lookup", GENERIC_SETTLE_ACTIVITY),
        start_to_close=tool.undo_start_to_close.total_seconds(),
        first_wait=tool.undo_retries.first_wait.total_seconds(),
        longest_wait=tool.undo_retries.longest_wait.total_seconds(),
        quick=tool.quick,
        sensitive=find_sensitive_names(tool.request_type, tool.result_type),
    )


MAX_PAYLOAD_BYTES = 1_500_000
"""Limits a request or result. Temporal rejects 2 MiB, and a codec may add overhead."""


def get_changed_flag(result: JsonValue) -> bool:
    """Return the `changed` field of a JSON result, defaulting to True."""
    return not (isinstance(result, dict) and result.get("changed") is False)


def _as_dict_or_empty(value: object) -> dict[str, Any]:
    return cast("dict[str, Any]", value) if isinstance(value, dict) else {}


class SagaRef(FrozenModel):
    """A saga ID (`workflow_id/first_execution_run_id`) with the caller's epoch."""

    saga: str
    epoch: int


class StepRef(SagaRef):
    """Identifies one step of a saga.

    Attributes:
        step: The step name and number, such as `create_bucket#1`.
        seq: The position in the saga's step order.
        tool: The tool name.
    """

    step: str
    seq: tuple[int, ...]
    tool: str

    @model_validator(mode="before")
    @classmethod
    def _accept_direct_call(cls, value: object) -> object:
        """Decode a `Call` or `Receipt` with an empty saga ID: a workflow called the tool's activity directly."""
        fields = _as_dict_or_empty(value)
        if "saga" in fields or not {"key", "call"} & fields.keys():
            return value
        return {"saga": "", "epoch": 0, "step": "", "seq": (), "tool": "", "request": None}

    @property
    def key(self) -> str:
        """The effect's key."""
        return make_effect_key(self.saga, self.step)


class ForwardInput(StepRef):
    """The input of a forward activity.

    Attributes:
        request: The tool's request.
        approval: How an irreversible step was pre-approved, for the journal. With `asked`, the reason that the tool
            gave for requiring approval, if any.
        asked: Whether approval was requested. If so, starting the step consumes the approval in the ledger.
        tries: The call's own maximum attempts: 0 for unlimited, None for the tool's setting.
        beats_itself: Whether the call sets a heartbeat timeout, so that the activity sends its own heartbeats.
        has_total_timeout: Whether the call sets a Schedule-To-Close timeout.
        cancellable: False if the call's cancellation type is `ABANDON`.
        parameters: The parameter names of an `undoable` activity in the workflow's release, in order.
        resources: The rendered `acts_on`, or None if the workflow is too old to wait for a lock.
        lock: Whether the step locks them. A restored ledger is rebuilt from both.
        concurrent_steps: See `UndoOrder`. None unless the saga sets `parallel_undo`.
    """

    request: JsonValue
    approval: str | None = None
    asked: bool = False
    tries: int | None = None
    beats_itself: bool = False
    has_total_timeout: bool = False
    cancellable: bool = True
    parameters: tuple[str, ...] = ()
    resources: tuple[str, ...] | None = None
    lock: bool = False
    concurrent_steps: tuple[str, ...] | None = None


class SettleInput(StepRef):
    """The input of a settle activity. If the step has `failed` definitely, any effect is undone instead of used."""

    failed: bool = False


class UndoInput(StepRef):
    """The input of a compensation activity.

    Attributes:
        whole: False during a partial rollback.
        last_try: The number of the last attempt allowed, or None for the tool's setting.
        look_first: Run the lookup first, and skip the undo if the effect is gone. The attempt may take twice as long.
        arguments: The encoded arguments, if the workflow called an `undoable` activity's compensation itself.
    """

    whole: bool = True
    last_try: int | None = None
    look_first: bool = False
    arguments: list[JsonValue] | None = None


class ExplicitUndoResult(Restoration):
    """The result of a compensation that the workflow called itself, with its encoded return `value`."""

    value: JsonValue = None


class BeginChildUnwindInput(SagaRef):
    """Requests the outstanding effects of the child saga whose `seq` is `place`."""

    place: tuple[int, ...]


class ReadUndoOrderInput(SagaRef):
    """Requests the dependencies of the steps that a partial rollback will undo."""

    steps: tuple[str, ...]


class ReadUndoOrderResult(FrozenModel):
    """The dependencies by step, for the steps that may be undone concurrently with others."""

    orders: dict[str, UndoOrder]


class UsedResources(FrozenModel):
    """A step's resources and how they are protected."""

    resources: tuple[str, ...]
    lock: bool
    detects_conflicts: bool | None


class StepResult(FrozenModel):
    """The result of a forward or settle activity.

    Attributes:
        state: The step's state in the ledger.
        result: The tool's result, or None if it is missing or too large for a payload.
        changed: False for a no-op.
        recovered: True if the result came from the lookup.
        why: The reason, if the step did not succeed or may have taken effect twice.
        seconds: The duration, for a local activity.
        order: The step's identity, for a local activity, whose input is not in the history.
        used: The step's declared resources, so that a failover repair can restore them without the tool.
    """

    state: RecordState
    result: JsonValue = None
    changed: bool = True
    recovered: bool = False
    why: str | None = None
    seconds: float = 0
    order: StepRef | None = None
    used: UsedResources | None = None


class FailedAttempt(FrozenModel):
    """The failure details of a step activity.

    Attributes:
        state: The state in which the attempt left the step.
        definite: Whether the step has failed even if it took effect.
        retry_state: The reason for not retrying that the caller should see, if it is not the usual one.
    """

    state: RecordState | None
    restoration: Restoration | None = None
    definite: bool = False
    retry_state: int | None = None


class OutstandingEffect(FrozenModel):
    """An effect that may need undoing. `reversal` is None if the worker does not have its tool."""

    step: str
    seq: tuple[int, ...]
    tool: str
    state: RecordState
    changed: bool
    reversal: UndoSpec | None
    undo_order: UndoOrder | None = None


class BeginUnwindResult(FrozenModel):
    """The ledger's view of a saga at the start of an unwind.

    Attributes:
        standing: The outstanding effects, in any order.
        lost: Steps that the workflow knows to be applied but that are missing from the ledger.
        more: Whether there are more effects than one run can undo.
        shown: Whether the namespace has the `RescindState` search attribute.
        min_version: The lowest ledger version that a worker needs for this saga, or 0 for any.
    """

    standing: list[OutstandingEffect]
    lost: list[str] = Field(default=[])
    more: bool = False
    shown: bool = False
    min_version: int = 0


class FinalStepTable(RootModel[list[str]]):
    """The lines of the final step table, returned by the saga's last activity.

    This is a model because Temporal's converter rebuilds the schema of any other type in each workflow.
    """


class SealInput(SagaRef):
    """The input of the seal activity. `digest` covers the keys of the applied effects.

    `table` is echoed as the result, so that the history shows the steps without a running worker. `final` commits the
    saga immediately instead of when the workflow completes. `untracked_calls` are stored for a later undo of a keyed
    saga, which its workflow soon forgets.
    """

    digest: str
    table: list[str]
    final: bool = False
    untracked_calls: tuple[str, ...] = ()


class StoreReportInput(SagaRef):
    """Stores the saga's report in the ledger. `table` is echoed as the result, as for the seal."""

    report: JsonValue
    table: list[str]


class ChildWorkflowRef(FrozenModel):
    """Identifies a child workflow as `workflow_id/first_execution_run_id`."""

    child: str
