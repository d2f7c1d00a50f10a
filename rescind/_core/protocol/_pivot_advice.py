"""What every view says about a saga that is past its pivot or waits before its undo, and each way to proceed."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple, Protocol

from rescind._core.contract._tool_names import format_tool_name
from rescind._core.protocol._cases import CaseFacts
from rescind._core.protocol._formatting import format_command, format_tool_command
from rescind._core.protocol._operator_input import ResultField, list_result_options
from rescind._core.protocol._states import RecordState

PAST_PIVOT = "past its pivot"

CANCELLATION_ADVICE = (
    "To let the saga finish when a customer cancels too late, send a signal that the block checks only before its "
    "pivot, instead of cancelling the workflow"
)
FAILED_STEP_ADVICE = (
    "To prevent this wait, retry outages without maximum_attempts, and handle declines in a `saga.savepoint()` behind "
    "`workflow.patched()`"
)

_NOTE = ("--note", "REASON")


class Option(NamedTuple):
    """One way to proceed. `verb` names the decision, and the operator replaces the command's words in capitals."""

    verb: str
    text: str
    command: str


class ForwardSaga(Protocol):
    """A saga as its reconciliation or the ledger describes it."""

    @property
    def pivot(self) -> str | None: ...
    @property
    def has_stopped(self) -> bool: ...


class ForwardStep(CaseFacts, Protocol):
    """A step that needs an operator, with what its advice needs besides its case."""

    @property
    def tool(self) -> str: ...
    @property
    def result_fields(self) -> Sequence[ResultField]: ...


def format_past_pivot(pivot: str) -> str:
    """Return the phrase with which every view names the pivot."""
    return f"{PAST_PIVOT} ({pivot})"


def format_what_follows(saga: ForwardSaga, name: str, state: RecordState) -> str:
    """Say what happens once a step is known to be applied or absent."""
    if state is RecordState.ABSENT and name == saga.pivot:
        return "The earlier steps are then rolled back, unless the workflow handles the failure"
    if saga.has_stopped:
        return "The saga then still has to be finished"
    if state is RecordState.ABSENT:
        return "Its work is then missing. Unless the step is optional, another alert says how to get it done"
    return "The workflow then continues"


def offer_hold(text: str, saga_id: str, name: str, program: str = "rescind") -> Option:
    """Return the option that must precede an operator's manual work on a step."""
    return Option("hold", text, format_command(program, "hold", saga_id, name, options=("--for", "30m")))


def offer_show(text: str, saga_id: str) -> Option:
    """Return the option that leads from an alert to everything that it leaves out."""
    return Option("show", text, format_command("rescind", "show", saga_id))


def list_step_options(
    saga_id: str, saga: ForwardSaga, name: str, step: ForwardStep, program: str = "rescind"
) -> list[Option]:
    """Return the decisions about a step that has failed, or that nothing undoes past the pivot, and otherwise none."""
    confirm = format_command(
        program, "confirm", saga_id, name, options=list_result_options(step.result_fields)
    )
    if not step.goes_forward:
        return _list_options_before_undo(saga_id, name, program) if step.has_failed else []
    if not step.has_failed:  # the outcome is unknown
        goes_on = format_what_follows(saga, name, RecordState.APPLIED)
        fails = format_what_follows(saga, name, RecordState.ABSENT)
        return [
            Option("confirm", f"If it took effect, record its result. {goes_on}", confirm),
            Option(
                "absent",
                f"If it had no effect, record that. {fails}",
                format_command(program, "absent", saga_id, name),
            ),
        ]
    manually = "If its work was done manually, record the result"
    if saga.has_stopped:
        return [
            Option("confirm", f"{manually} before you resume, which would otherwise do it again", confirm)
        ]
    confirm_manual_work = Option(
        "confirm", f"{manually}. {format_what_follows(saga, name, RecordState.APPLIED)}", confirm
    )
    if name == saga.pivot or step.hold:
        return [confirm_manual_work]
    part = ""
    if step.state is RecordState.APPLIED:
        part = " If it is still incomplete, its part that took effect is compensated first."
    bulk = format_tool_command(program, "resume", format_tool_name(step.tool))
    return [
        Option(
            "resume",
            f"Once the cause is fixed, call the step again.{part} WARNING: if its work was done manually, this does it "
            f"a second time. After an outage, `{bulk}` continues all such sagas",
            format_command(program, "resume", saga_id),
        ),
        Option(
            "approve",
            "Or call only this step again, without a preview. That also repeats any manual work",
            format_command(program, "approve", saga_id, options=("--step", name)),
        ),
        confirm_manual_work,
        Option(
            "reject",
            "Or give up, as happens when the wait expires. Unless the workflow handles the step's error, the saga is "
            "left unfinished. If the workflow read wrong data for this step, correct that, run this, and then resume",
            format_command(program, "reject", saga_id, options=("--step", name, *_NOTE)),
        ),
    ]


def _list_options_before_undo(saga_id: str, name: str, program: str) -> list[Option]:
    return [
        Option(
            "resume",
            "Once the cause is fixed, call the step again",
            format_command(program, "resume", saga_id),
        ),
        Option(
            "reject",
            "Or give up, as happens when the wait expires. Unless the workflow handles the step's error, the saga "
            "rolls back",
            format_command(program, "reject", saga_id, options=("--step", name, *_NOTE)),
        ),
    ]


def list_saga_options(saga_id: str, *, can_resume: bool) -> list[Option]:
    """Return the ways to end an unfinished saga."""
    options = [
        Option(
            "resume",
            "Fix the cause and continue it, after a preview",
            format_command("rescind", "resume", saga_id),
        ),
        Option(
            "keep",
            f"{'Or do' if can_resume else 'Do'} the remaining work manually, and keep its effects",
            format_command("rescind", "keep", saga_id, options=_NOTE),
        ),
        Option(
            "undo",
            "Or reverse it. Steps without a compensation stay, so read this preview before you omit --dry-run",
            format_command("rescind", "undo", saga_id, options=("--dry-run",)),
        ),
    ]
    return options if can_resume else options[1:]


def format_options(lead: str, options: Iterable[Option]) -> str:
    """Follow an instruction with each option's explanation and, on a line of its own, its command."""
    return "".join([lead, *(f"\n{option.text}:\n  {option.command}" for option in options)])
