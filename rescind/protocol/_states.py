"""The states of effects and sagas, and their legal transitions."""

from dataclasses import dataclass
from enum import StrEnum


class RecordState(StrEnum):
    """The recorded state of one step's effect."""

    INTENDED = "intended"
    APPLIED = "applied"
    ABSENT = "absent"
    IN_DOUBT = "in_doubt"
    UNDOING = "undoing"
    UNDONE = "undone"
    STUCK = "stuck"
    RESOLVED = "resolved"


class SagaState(StrEnum):
    """The lifecycle of a saga. Effects are added only while it is open; it closes when none is outstanding."""

    OPEN = "open"
    SEALED = "sealed"
    COMMITTED = "committed"
    UNWINDING = "unwinding"
    CLOSED = "closed"


class UndoOutcome(StrEnum):
    """The outcome of one undo attempt. `CONFLICT` and `FINAL` stop automatic retries; `UNMADE` means not sent."""

    UNDONE = "undone"
    CONFLICT = "conflict"
    FINAL = "final"
    FAILED = "failed"
    UNMADE = "unmade"


class PersonsVerdict(StrEnum):
    """An operator's decision on an effect that is stuck or in doubt."""

    RETRY = "retry"
    DONE = "done"
    WAIVE = "waive"
    CONFIRM = "confirm"
    ABSENT = "absent"


STANDING = frozenset(
    {
        RecordState.INTENDED,
        RecordState.APPLIED,
        RecordState.UNDOING,
        RecordState.STUCK,
        RecordState.IN_DOUBT,
    }
)
"""States in which an effect is, or may be, applied."""

GONE = frozenset(RecordState) - STANDING
"""States in which an effect never happened, was undone, or was resolved by an operator."""


@dataclass(frozen=True, slots=True)
class RecordTransition:
    """A legal change of an effect's state, made `by` these ledger functions. `from_` is None on creation."""

    from_: RecordState | None
    to: RecordState
    by: tuple[str, ...]
    when: str


@dataclass(frozen=True, slots=True)
class SagaTransition:
    """A legal change of a saga's state, made `by` these ledger functions. `from_` is None on creation."""

    from_: SagaState | None
    to: SagaState
    by: tuple[str, ...]
    when: str


def _record(before: str | None, to: str, by: str, when: str) -> RecordTransition:
    return RecordTransition(RecordState(before) if before else None, RecordState(to), tuple(by.split()), when)


def _saga(before: str | None, to: str, by: str, when: str) -> SagaTransition:
    return SagaTransition(SagaState(before) if before else None, SagaState(to), tuple(by.split()), when)


RECORD_TRANSITIONS: tuple[RecordTransition, ...] = (
    _record(None, "intended", "begin", "the first attempt is about to start"),
    _record(None, "absent", "fence undo_begin", "no attempt started; a tombstone blocks late attempts"),
    _record(
        None,
        "in_doubt",
        "finish mistrust",
        "an attempt has no recorded start: the ledger lost rows",
    ),
    _record("intended", "applied", "finish settle", "an attempt reports its effect, or the lookup finds it"),
    _record("intended", "in_doubt", "settle mistrust", "the outcome is unknown"),
    _record("intended", "absent", "finish fence settle", "errors or a conclusive lookup show no effect"),
    _record("absent", "intended", "begin mistrust", "a retry starts in an open saga, before any fence"),
    _record("absent", "applied", "finish", "stray: an attempt recorded as having no effect reports one"),
    _record(
        "absent",
        "in_doubt",
        "finish mistrust",
        "an attempt recorded as having no effect reports an unknown outcome, or its record may be lost",
    ),
    _record("applied", "undoing", "undo_begin", "an undo attempt is about to start"),
    _record(
        "applied", "undone", "undo_begin unwind", "no-op: the effect changed nothing, so nothing is undone"
    ),
    _record("applied", "stuck", "give_up", "the effect cannot be undone"),
    _record("undoing", "undone", "undo_finish", "an undo attempt succeeds"),
    _record("undoing", "applied", "undo_finish", "the effect was applied twice and needs another undo"),
    _record("undoing", "stuck", "undo_finish give_up", "a conflict, or the undo attempts are exhausted"),
    _record("stuck", "undoing", "undo_begin", "another undo attempt starts"),
    _record("stuck", "undone", "undo_finish", "a late undo attempt succeeds"),
    _record(
        "stuck", "applied", "undo_finish resolve", "a late undo leaves a duplicate, or an operator retries"
    ),
    _record("stuck", "resolved", "resolve", "an operator undid the effect manually or waived it"),
    _record("in_doubt", "applied", "finish settle resolve", "an attempt, lookup or operator confirms it"),
    _record("in_doubt", "absent", "finish settle resolve", "the attempts, lookup or operator rule it out"),
    _record("in_doubt", "resolved", "resolve", "an operator handled the effect manually or waived it"),
    _record("undone", "applied", "finish", "stray: an attempt took effect after the undo"),
    _record("undone", "in_doubt", "finish", "an attempt may have taken effect after the undo"),
    _record("resolved", "applied", "finish", "stray: an attempt took effect after an operator's decision"),
)
"""Every legal transition of a record. The database rejects all others."""


SAGA_TRANSITIONS: tuple[SagaTransition, ...] = (
    _saga(
        None,
        "open",
        "begin fence undo_begin unwind seal report finish mistrust",
        "the saga's first statement",
    ),
    _saga("open", "sealed", "seal", "the block committed and its applied effects match the ledger's"),
    _saga(
        "sealed",
        "committed",
        "promote",
        "Temporal reports that the workflow completed, or the commit was final",
    ),
    _saga(
        "open", "unwinding", "undo_begin unwind report claim", "the workflow has failed, or its owner is gone"
    ),
    _saga(
        "sealed",
        "unwinding",
        "undo_begin unwind claim finish",
        "the workflow failed after the seal, or a stray or duplicate effect appeared",
    ),
    _saga("committed", "unwinding", "claim finish", "undo after completion, or a stray or duplicate effect"),
    _saga("closed", "unwinding", "finish mistrust", "an effect recorded as gone is, or may be, applied"),
    _saga(
        "unwinding",
        "closed",
        "fence settle finish undo_begin undo_finish unwind report resolve claim",
        "no effect is outstanding",
    ),
)
"""Every legal transition of a saga. The database rejects all others."""


class GateState(StrEnum):
    """The state of an approval request. `USED` means that the approved step has started."""

    WAITING = "waiting"
    GRANTED = "granted"
    USED = "used"
    REJECTED = "rejected"
    EXPIRED = "expired"
