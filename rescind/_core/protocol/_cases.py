"""Says why a step needs an operator: one `Case` for the many facts that the ledger has about the step.

`classify_step` ranks those facts. The ledger's `OpenEffect` and a reconciliation's `UnresolvedStep` both have them, so
the commands, the console and the alerts see the same case. `_guidance.py` has what they say about it. A case is never
stored. The summary of all open cases has coarser kinds of its own, which `ledger/sql/cases.sql` ranks.
"""

from collections.abc import Mapping
from enum import Enum, StrEnum, auto
from typing import Protocol

from rescind._core.protocol._operator_input import Hold
from rescind._core.protocol._states import RecordState


class UnresolvedReason(StrEnum):
    """Why an effect needs an operator.

    `FINAL` means that the provider permanently rejected the undo or the lookup contradicted it. `UNTRIED` means that no
    undo was attempted because the tool has no compensation or is not registered. `DISPUTED` means that an operator
    resolved the step although the lookup still found its effect. `REOPENED` means that an operator withdrew a decision.
    """

    IN_DOUBT = "in_doubt"
    CONFLICT = "conflict"
    FINAL = "final"
    FAILED = "failed"
    UNTRIED = "untried"
    DISPUTED = "disputed"
    REOPENED = "reopened"


class Case(Enum):
    """Why a step needs an operator. The first four are past a pivot, where nothing undoes the step.

    Attributes:
        FAILED: The step has failed without an effect, so its work is missing.
        INCOMPLETE: The step has failed, and part of its work is done.
        PENDING: Part of its work is done, and its lookup is still being repeated.
        FORWARD_IN_DOUBT: Its outcome is unknown.
        WAITS_BEFORE_UNDO: The step has failed without an effect, and the saga rolls back unless it is called again.
        UNREPEATED: The effect is gone, but the compensation never returned and may have stopped halfway.
        HELD_BACK: The undo waits, because the saga's pivot may still have an effect.
        UNANSWERED: The undo was given up after a call that may have worked.
        IN_DOUBT: The step has to be undone, but its outcome is unknown.
        CONFLICT: Somebody else has changed or uses what the undo would remove.
        REFUSED: The provider has rejected the undo permanently, or the lookup contradicts it.
        UNDO_FAILED: The undo's attempts are used up.
        NO_UNDO: The tool has no compensation, or no worker had the tool.
        DISPUTED: An operator has resolved the step, although the lookup still found its effect.
        DISPUTED_IN_DOUBT: The same for a step whose outcome was unknown, which a new decision can still settle.
        REOPENED: An operator has withdrawn a decision.
    """

    FAILED = auto()
    INCOMPLETE = auto()
    PENDING = auto()
    FORWARD_IN_DOUBT = auto()
    WAITS_BEFORE_UNDO = auto()
    UNREPEATED = auto()
    HELD_BACK = auto()
    UNANSWERED = auto()
    IN_DOUBT = auto()
    CONFLICT = auto()
    REFUSED = auto()
    UNDO_FAILED = auto()
    NO_UNDO = auto()
    DISPUTED = auto()
    DISPUTED_IN_DOUBT = auto()
    REOPENED = auto()


_CASES_BY_REASON: Mapping[UnresolvedReason, Case] = {
    UnresolvedReason.IN_DOUBT: Case.IN_DOUBT,
    UnresolvedReason.CONFLICT: Case.CONFLICT,
    UnresolvedReason.FINAL: Case.REFUSED,
    UnresolvedReason.FAILED: Case.UNDO_FAILED,
    UnresolvedReason.UNTRIED: Case.NO_UNDO,
    UnresolvedReason.DISPUTED: Case.DISPUTED,
    UnresolvedReason.REOPENED: Case.REOPENED,
}


class CaseFacts(Protocol):
    """A step that needs an operator. `OpenEffect` describes each fact."""

    @property
    def state(self) -> RecordState: ...
    @property
    def how(self) -> UnresolvedReason: ...
    @property
    def hold(self) -> Hold | None: ...
    @property
    def goes_forward(self) -> bool: ...
    @property
    def has_failed(self) -> bool: ...
    @property
    def is_pending(self) -> bool: ...
    @property
    def has_expired_hold(self) -> bool: ...
    @property
    def is_unrepeated(self) -> bool: ...
    @property
    def waits_for_pivot(self) -> bool: ...
    @property
    def has_unknown_undo(self) -> bool: ...
    @property
    def is_confirmed(self) -> bool: ...
    @property
    def is_reopened(self) -> bool: ...
    @property
    def is_handed_over(self) -> bool: ...


def classify_step(step: CaseFacts) -> Case:
    """Return the first case that applies. The cases in which a retry is unsafe or impossible come first."""
    if step.has_failed:
        return _classify_failure(step)
    if step.goes_forward:
        return Case.FORWARD_IN_DOUBT
    if step.is_unrepeated:
        return Case.UNREPEATED
    if step.waits_for_pivot:
        return Case.HELD_BACK
    if may_be_undone_already(step):
        return Case.UNANSWERED
    if step.how is UnresolvedReason.DISPUTED and step.state is RecordState.IN_DOUBT:
        return Case.DISPUTED_IN_DOUBT
    return _CASES_BY_REASON[step.how]


def may_be_undone_already(step: CaseFacts) -> bool:
    """Return whether an undo was given up after a call that may have worked, so that a retry could refund twice."""
    return step.how is UnresolvedReason.FINAL and step.has_unknown_undo


def _classify_failure(step: CaseFacts) -> Case:
    if not step.goes_forward:
        return Case.WAITS_BEFORE_UNDO
    if step.is_pending:
        return Case.PENDING
    return Case.FAILED if step.state is RecordState.ABSENT else Case.INCOMPLETE
