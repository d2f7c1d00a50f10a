"""How far a saga has got: its `Phase`, the transitions between phases, and the facts that are independent of them.

| The saga | Its phases after `OPEN` |
|---|---|
| Commits, and its block ends | `PREPARING_SEAL`, `SEALING`, `SEALED` |
| Runs more code after a final commit | `SEALING`, `SEALED` |
| Commits as a child saga | `PREPARING_SEAL`, `COMPLETED_AS_CHILD` |
| Fails or is rolled back | `PREPARING_UNWIND`, `UNWINDING`, `UNWOUND` |
| Fails past its pivot | `PREPARING_UNWIND`, `STOPPING`, `STOPPED` |

Nothing here is stored, waits or issues a command. But the predicates of `SagaProgress` choose commands elsewhere, so a
change to what one returns at any `await` needs a `Patch`.
"""

import asyncio
from collections.abc import Mapping
from enum import Enum, auto
from typing import Any


class Phase(Enum):
    """How far a saga has got towards its seal, or the end of its unwind."""

    OPEN = auto()
    """No seal or unwind has begun. The workflow may already have called `commit`."""
    PREPARING_SEAL = auto()
    """The block has ended after a commit. Other tasks can still undo a step, and the seal waits for them."""
    SEALING = auto()
    SEALED = auto()
    COMPLETED_AS_CHILD = auto()
    """A child saga has committed. Only its root is sealed, so its steps can still be undone one by one."""
    PREPARING_UNWIND = auto()
    """The unwind's task has yet to start, or the ledger has yet to say whether a pivot forbids it."""
    UNWINDING = auto()
    UNWOUND = auto()
    """The unwind is over. Its report says whether every step is undone; there is none after a takeover."""
    STOPPING = auto()
    """The ledger has rejected the unwind because of a pivot, and the report is being stored."""
    STOPPED = auto()
    """The saga has ended with its steps applied, for an operator to finish."""
    LOST_WHILE_OPEN = auto()
    """A takeover, an eviction or a bug has ended this run's part before the saga was closed."""
    LOST_WHILE_CLOSED = auto()
    """The same has happened during the seal, or before the undo began."""


class Event(Enum):
    """What moves a saga to another phase."""

    PREPARE_SEAL = auto()
    BEGIN_SEAL = auto()
    FINISH_SEAL = auto()
    PREPARE_UNWIND = auto()
    BEGIN_UNWIND = auto()
    STOP_AT_PIVOT = auto()
    END = auto()
    """The code that seals or unwinds has returned or raised. That can happen in any phase."""


PHASE_TRANSITIONS: Mapping[Event, Mapping[Phase, Phase]] = {
    Event.PREPARE_SEAL: {
        Phase.OPEN: Phase.PREPARING_SEAL,
    },
    Event.BEGIN_SEAL: {
        Phase.OPEN: Phase.SEALING,  # more code follows a final commit
        Phase.PREPARING_SEAL: Phase.SEALING,
        Phase.SEALING: Phase.SEALING,  # a seal can take several activities
    },
    Event.FINISH_SEAL: {
        Phase.PREPARING_SEAL: Phase.COMPLETED_AS_CHILD,
        Phase.SEALING: Phase.SEALED,
    },
    Event.PREPARE_UNWIND: {
        Phase.OPEN: Phase.PREPARING_UNWIND,
        Phase.PREPARING_SEAL: Phase.PREPARING_UNWIND,  # a step was started but not awaited
        Phase.SEALING: Phase.PREPARING_UNWIND,  # the ledger has rejected the seal, or a cancellation came with it
        Phase.SEALED: Phase.PREPARING_UNWIND,  # a signal handler has failed after a plain commit
        Phase.COMPLETED_AS_CHILD: Phase.PREPARING_UNWIND,  # the same, in a child saga
    },
    Event.BEGIN_UNWIND: {
        Phase.PREPARING_UNWIND: Phase.UNWINDING,
        Phase.UNWINDING: Phase.UNWINDING,  # the ledger confirms what the workflow has assumed
    },
    Event.STOP_AT_PIVOT: {
        Phase.PREPARING_UNWIND: Phase.STOPPING,
        Phase.UNWINDING: Phase.STOPPING,  # a reset has hidden the pivot from this run
    },
    Event.END: {
        Phase.OPEN: Phase.LOST_WHILE_OPEN,
        Phase.PREPARING_SEAL: Phase.LOST_WHILE_OPEN,
        Phase.SEALING: Phase.LOST_WHILE_CLOSED,
        Phase.SEALED: Phase.SEALED,
        Phase.COMPLETED_AS_CHILD: Phase.COMPLETED_AS_CHILD,
        Phase.PREPARING_UNWIND: Phase.LOST_WHILE_CLOSED,
        Phase.UNWINDING: Phase.UNWOUND,
        Phase.UNWOUND: Phase.UNWOUND,
        Phase.STOPPING: Phase.STOPPED,
        Phase.STOPPED: Phase.STOPPED,
        Phase.LOST_WHILE_OPEN: Phase.LOST_WHILE_OPEN,
        Phase.LOST_WHILE_CLOSED: Phase.LOST_WHILE_CLOSED,
    },
}
"""By event, the phases in which it can occur and those to which it leads. Any other is a bug, and fails the task."""

_NOT_CLOSED = (Phase.OPEN, Phase.PREPARING_SEAL, Phase.COMPLETED_AS_CHILD, Phase.LOST_WHILE_OPEN)
_UNDOING = (Phase.UNWINDING, Phase.UNWOUND)
_SEALED = (Phase.SEALED, Phase.COMPLETED_AS_CHILD)
_ENDED = (*_SEALED, Phase.UNWOUND, Phase.STOPPED, Phase.LOST_WHILE_OPEN, Phase.LOST_WHILE_CLOSED)


class _Commit(Enum):
    """What the workflow has asked for. It does not mean that the ledger has sealed the saga."""

    NONE = auto()
    PLAIN = auto()
    FINAL = auto()


class _Block(Enum):
    """Where the workflow's code is. The saga can end before or after the code leaves its block."""

    NOT_LEFT = auto()
    EXITING = auto()
    EXITED = auto()


class _LateUndo(Enum):
    """The undo of a child saga whose workflow has failed after the block.

    It leaves the phase as it is. A child that has completed thus still counts as sealed, and nothing waits for it.
    """

    NONE = auto()
    DUE = auto()
    BEGUN = auto()


class SagaProgress:
    """A saga's phase, its commit, and whether the code has left its block. Only its own methods change them.

    Attributes:
        phase: How far the seal or unwind has got.
        task: The task that entered the block, or None if this run has not entered it.
        is_commit_held: Whether code has run after a final commit, so that the seal began without waiting for the exit.
            It stays True if the ledger rejects that seal.
        has_recorded_seal: Whether the seal is a regular activity.
        keeps_locks: Whether the seal was sent from inside the block, whose exit must release the locks.
        stopped_at: The pivot step in the phases `STOPPING` and `STOPPED`, and otherwise None.
        stop_reason: None while the open saga can go on. Any text makes it reject further steps, the commit and
            continue-as-new with that text, and skip partial rollbacks. It is unrelated to `stopped_at`.
        has_continued: Whether the saga has been passed to the next run.
        abort_cause: Why the workflow is closing before the saga has ended, or None.
        interruption: What caused the rollback, unless the block's own code did. If there are also untracked calls, an
            operator is alerted.
        undos_after_commit: The steps that `Saga.undo` was given after a final commit.
    """

    def __init__(self) -> None:
        self.phase = Phase.OPEN
        self._commit = _Commit.NONE
        self._block = _Block.NOT_LEFT
        self._late_undo = _LateUndo.NONE
        self.task: asyncio.Task[Any] | None = None
        self.is_commit_held = False
        self.has_recorded_seal = False
        self.keeps_locks = False
        self.stopped_at: str | None = None
        self.stop_reason: str | None = None
        self.has_continued = False
        self.abort_cause: BaseException | None = None
        self.interruption: str | None = None
        self.undos_after_commit = list[str]()

    # The phase.

    @property
    def is_ending(self) -> bool:
        """Whether a seal or unwind has begun. It stays True after the end."""
        return self.phase is not Phase.OPEN

    @property
    def is_closed(self) -> bool:
        """Whether a root saga's seal, or any unwind, has closed the saga to steps and partial rollbacks."""
        return self.phase not in _NOT_CLOSED or self._late_undo is not _LateUndo.NONE

    @property
    def is_unwinding(self) -> bool:
        """Whether the saga's undo has begun, and no pivot has stopped it. It stays True after the end."""
        return self.phase in _UNDOING or self._late_undo is _LateUndo.BEGUN

    @property
    def has_ended(self) -> bool:
        """Whether the seal or unwind has finished, or the saga was taken over. Many tasks wait for this."""
        return self.phase in _ENDED

    @property
    def is_sealed(self) -> bool:
        """Whether the saga has ended by a commit, plain or final."""
        return self.phase in _SEALED

    def prepare_seal(self) -> None:
        """Note that the block has ended after a commit."""
        self._advance(Event.PREPARE_SEAL)

    def hold_commit(self) -> None:
        """Close the saga for a seal that does not wait for the block's exit."""
        self._advance(Event.BEGIN_SEAL)
        self.is_commit_held = True

    def choose_seal(self, *, is_recorded: bool) -> None:
        """Note whether the seal will be a regular activity or a local one."""
        self.has_recorded_seal = is_recorded

    def begin_seal(self, *, keeps_locks: bool) -> None:
        """Close the saga, because a seal activity is about to start."""
        self._advance(Event.BEGIN_SEAL)
        self.keeps_locks = keeps_locks

    def finish_seal(self) -> None:
        """End the saga as committed."""
        self._advance(Event.FINISH_SEAL)

    def prepare_unwind(self) -> None:
        """Close the saga for an unwind. One that was sealed has then not ended any more."""
        self._advance(Event.PREPARE_UNWIND)

    def prepare_late_undo(self) -> None:
        """Close a child saga whose workflow has failed after the block."""
        self._late_undo = _LateUndo.DUE

    def begin_unwind(self) -> None:
        """Note that the steps are being undone."""
        if self._late_undo is _LateUndo.NONE:
            self._advance(Event.BEGIN_UNWIND)
        else:
            self._late_undo = _LateUndo.BEGUN

    def stop_at_pivot(self, step: str) -> None:
        """Note that the ledger has rejected the unwind because of this step."""
        self._advance(Event.STOP_AT_PIVOT)
        self.stopped_at = step

    def end(self) -> None:
        """End the saga in this run, however far it has got."""
        self._advance(Event.END)

    def _advance(self, event: Event) -> None:
        target = PHASE_TRANSITIONS[event].get(self.phase)
        if target is None:
            raise RuntimeError(f"a bug in Rescind: a saga in the phase {self.phase.name} got {event.name}")
        self.phase = target

    # The commit.

    @property
    def is_committed(self) -> bool:
        """Whether the workflow has called `commit`, and that was not withdrawn. See also `is_sealed`."""
        return self._commit is not _Commit.NONE

    @property
    def is_commit_final(self) -> bool:
        """Whether there is a commit that should hold whatever follows it. In a child saga, the root still decides."""
        return self._commit is _Commit.FINAL

    def commit(self, *, is_final: bool) -> None:
        """Note the workflow's commit, which replaces any earlier one."""
        self._commit = _Commit.FINAL if is_final else _Commit.PLAIN

    def make_commit_final(self) -> None:
        """Turn a plain commit into a final one."""
        if self._commit is _Commit.PLAIN:
            self._commit = _Commit.FINAL

    def withdraw_commit(self) -> None:
        """Forget the commit of a closed saga, after the block's own `rollback` or a seal that failed past a pivot."""
        self._commit = _Commit.NONE

    # The block.

    @property
    def has_left_block(self) -> bool:
        """Whether the block's body has ended. The `async with` may still wait for the seal or unwind."""
        return self._block is not _Block.NOT_LEFT

    @property
    def has_exited(self) -> bool:
        """Whether that wait is over too."""
        return self._block is _Block.EXITED

    def enter_block(self) -> None:
        """Note that the current task enters the block."""
        self.task = asyncio.current_task()

    def leave_block(self) -> None:
        """Note that the block's body has ended."""
        self._block = _Block.EXITING

    def finish_exit(self) -> None:
        """Note that no code of this run is in the block, or waits at its exit."""
        self._block = _Block.EXITED

    # Why the saga cannot go on.

    def reject_further_steps(self, reason: str) -> None:
        """Set `stop_reason`. The saga stays open until its block exits."""
        self.stop_reason = reason

    def pass_to_next_run(self) -> None:
        """Reject further steps, which the next run would not know."""
        self.stop_reason = "the workflow has continued as new"
        self.has_continued = True

    def note_abort(self, cause: BaseException) -> None:
        """Note that the workflow is closing, although the saga has not ended."""
        self.abort_cause = cause

    def set_interruption(self, cause: str | None) -> None:
        """Name what has caused the rollback, instead of any earlier cause."""
        self.interruption = cause

    def set_interruption_if_unknown(self, cause: str) -> None:
        """Name what has caused the rollback, unless a cause is known."""
        self.interruption = self.interruption or cause
