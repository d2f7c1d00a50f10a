"""What travels between a workflow and the activities around its tools; every one of these always decodes."""

from typing import Any, cast

from pydantic import BaseModel, ConfigDict, JsonValue, RootModel, model_validator

from rescind.contract._catalogue import AnyTool, activity_names
from rescind.contract._models import Restoration
from rescind.protocol._keys import key_of
from rescind.protocol._states import RecordState

GENERIC_SETTLE = "rescind.settle"
"""The activity that settles a step of any tool without a lookup."""


class Wire(BaseModel):
    model_config = ConfigDict(frozen=True)


class Reversal(Wire):
    """How a step is settled and undone, as data, so that a stack can be carried on and rebuilt.

    Attributes:
        compensate: The compensation's activity name; None for a point of no return.
        settle: The activity that settles it.
        start_to_close: Seconds for one attempt of either.
        first_wait: Seconds before the second attempt.
        longest_wait: Seconds between two attempts at most.
        queue: The task queue whose workers have the activities; None for that of the saga.
        quick: Whether the undo may run in the workflow task.
    """

    compensate: str | None
    settle: str
    start_to_close: float
    first_wait: float
    longest_wait: float
    queue: str | None = None
    quick: bool = False


NOBODYS = Reversal(compensate=None, settle=GENERIC_SETTLE, start_to_close=18, first_wait=0.5, longest_wait=30)
"""How a step of a tool is settled that no worker knows: as one whose tool has no lookup, in a tool's default times."""


def reversal_of(tool: AnyTool) -> Reversal:
    """What a record keeps of its tool, so that it can be undone where only the record is at hand."""
    names = activity_names(tool)
    return Reversal(
        compensate=names.get("compensate"),
        settle=names.get("lookup", GENERIC_SETTLE),
        start_to_close=tool.undo_start_to_close.total_seconds(),
        first_wait=tool.undo_retries.first_wait.total_seconds(),
        longest_wait=tool.undo_retries.longest_wait.total_seconds(),
        quick=tool.quick,
    )


PAYLOAD_LIMIT = 1_500_000
"""Bytes of JSON that a request or a result may have: Temporal refuses 2 MiB, and a codec adds to it."""


def says_changed(result: JsonValue) -> bool:
    """Whether a result as JSON says that the step changed anything; one that does not say, did."""
    return not (isinstance(result, dict) and result.get("changed") is False)


def _fields(given: object) -> dict[str, Any]:
    """The fields of a model as JSON; none where it is something else."""
    return cast("dict[str, Any]", given) if isinstance(given, dict) else {}


class SagaOrder(Wire):
    """Addresses a saga: workflow id and first execution run id joined by '/', and the epoch of the caller."""

    saga: str
    epoch: int


class EffectOrder(SagaOrder):
    """Addresses one effect of a saga, and names its tool.

    Attributes:
        step: The step's name and number, `create_bucket#1`.
        seq: Its place in the order of the saga.
        tool: The tool's name.
    """

    step: str
    seq: tuple[int, ...]
    tool: str

    @model_validator(mode="before")
    @classmethod
    def _always_decodes(cls, given: object) -> object:
        """Read a call or a receipt as an order of no saga: a workflow has called a tool's activity as a plain one."""
        fields = _fields(given)
        if "saga" in fields or not {"key", "call"} & fields.keys():
            return given
        return {"saga": "", "epoch": 0, "step": "", "seq": (), "tool": "", "request": None}

    @property
    def key(self) -> str:
        """The effect's key."""
        return key_of(self.saga, self.step)


class ForwardOrder(EffectOrder):
    """Asks for a step.

    Attributes:
        request: What the tool is asked to do.
        approval: Who allowed a point of no return beforehand, in words.
        asked: Whether people were asked; the ledger has their approval, and uses it up.
        tries: Attempts at most, as the call's own retry policy says, 0 for any number; None leaves it to the tool.
        beats_itself: Whether the call has a heartbeat time-out of its own, which the activity keeps by itself.
    """

    request: JsonValue
    approval: str | None = None
    asked: bool = False
    tries: int | None = None
    beats_itself: bool = False


class UndoOrder(EffectOrder):
    """Asks for a step to be undone.

    Attributes:
        whole: False when only a part of the saga is rolled back.
        last_try: The number of the last try that may be begun; None leaves it to the tool.
        look_first: Ask the lookup first; an effect that it does not find any more is not undone again. An attempt
            may take twice as long then.
    """

    whole: bool = True
    last_try: int | None = None
    look_first: bool = False


class PartOrder(SagaOrder):
    """Asks what stands of a part of a saga: of the steps below `place` in its order."""

    place: tuple[int, ...]


class StepAnswer(Wire):
    """What became of a step.

    Attributes:
        state: The state of its record.
        result: The result as JSON; None where there is none or it is too large to travel.
        changed: False for a no-op.
        recovered: True when the result comes from the lookup and not from the call.
        why: What is known where the step did not succeed.
        seconds: For how long the workflow task has waited for it, where it ran there.
        order: Which step it is, where it ran there: then no other event says so.
    """

    state: RecordState
    result: JsonValue = None
    changed: bool = True
    recovered: bool = False
    why: str | None = None
    seconds: float = 0
    order: EffectOrder | None = None


class FailedAttempt(Wire):
    """The detail of a failed activity: the state in which it left the record."""

    state: RecordState | None
    restoration: Restoration | None = None


class Orphan(Wire):
    """An effect that the ledger knows of; `reversal` is None when no tool of this worker can undo it."""

    step: str
    seq: tuple[int, ...]
    tool: str
    state: RecordState
    changed: bool
    reversal: Reversal | None


class Survey(Wire):
    """What stands of a saga when its unwinding begins, in any order.

    Attributes:
        standing: The effects that stand or may stand.
        lost: Steps that the workflow knows to stand, and of which the ledger knows nothing.
        more: Whether there are older ones, too many to be undone by one run.
        shown: Whether the namespace has the search attribute by which the Web UI's list shows what becomes of it.
    """

    standing: list[Orphan]
    lost: list[str] = []
    more: bool = False
    shown: bool = False


class FinalTable(RootModel[list[str]]):
    """The final table of steps, line by line, as it comes back from the activity that is scheduled last.

    A model, since Temporal's converter makes a schema for every other type anew in each workflow.
    """


class SealOrder(SagaOrder):
    """Asks for the seal: `digest` is over the keys of the effects that stand.

    `table` comes back as the answer, so that the history shows the final steps when no worker lives. `final` commits it
    at once, without waiting for the workflow's end.
    """

    digest: str
    table: list[str]
    final: bool = False


class ReportOrder(SagaOrder):
    """Hands the saga's report to the ledger; `table` comes back as the seal's does."""

    report: JsonValue
    table: list[str]


class DoneBefore(Wire):
    """The sagas of the same workflow id that are done and stand, each as workflow id and first run id."""

    sagas: list[str]


class ChildOrder(Wire):
    """Asks whether a child workflow has closed: its workflow id and first execution run id joined by '/'."""

    child: str
