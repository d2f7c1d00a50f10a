"""Ledger calls about sagas that wait or have stopped past their pivot. `pivot.sql` and `resume.sql` have the rules."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Literal

from rescind._core.ledger._connection import LedgerConnection
from rescind._core.ledger._operator_calls import dump_author
from rescind._core.ledger._values import truncate_message
from rescind._core.protocol._operator_input import Identity

Progress = Literal[
    "done",
    "called_again",
    "failed",
    "rejected",
    "replaced",
    "was_held",
    "pending",
    "held",
    "running",
    "in_doubt",
    "stuck",
]
"""What a step means for continuing its saga. `step_progress` in resume.sql returns these values."""

_CONCERNS: dict[Progress, str] = {
    "rejected": "was given up by an operator",
    "replaced": "has failed, but a later step may have replaced it",
    "was_held": "was held, so an operator may have done its work",
    "pending": "is pending or has taken effect in part",
    "held": "is held by an operator",
    "running": "may still be running",
    "in_doubt": "is in doubt, and needs `confirm` or `absent`",
    "stuck": "has an undo that is stuck",
}


@dataclass(frozen=True, slots=True)
class StepProgress:
    """A step from the pivot on, or from the first that has waited before the saga's rollback.

    Attributes:
        saga: The saga's ledger ID.
        step: The step's name.
        tool: The step's tool.
        progress: How far the step has come. A step that was `called_again` has a successor with the next number.
        is_awaited: The step has failed, and its workflow waits for an operator's decision.
        has_effect: False only if the step certainly never took effect.
        since: When the step last changed state.
        error: The step's last recorded error.
        is_undone: The step's effect was undone, or an operator has reported it as undone.
    """

    saga: str
    step: str
    tool: str
    progress: Progress
    is_awaited: bool
    has_effect: bool
    since: datetime
    error: str | None
    is_undone: bool = False

    @property
    def concern(self) -> str | None:
        """Why the step must not be called again until an operator has checked it, or None."""
        return f"{self.step} {_CONCERNS[self.progress]}" if self.progress in _CONCERNS else None


class ForwardSagas:
    """The calls about sagas past their pivot."""

    def __init__(self, ledger: LedgerConnection) -> None:
        self._call = ledger._call_for_value  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  # (same package)

    async def list_steps(self, saga: str) -> list[StepProgress]:
        """Return those steps, or none unless the saga is open and is past its pivot or has had such a wait."""
        return await self._call(list[StepProgress], "list_forward_steps", saga)

    async def list_waiting_steps(self, namespace_id: str, tool: str) -> list[StepProgress]:
        """Return the steps of a tool that keep their sagas from going forward, oldest saga first."""
        return await self._call(list[StepProgress], "list_waiting_steps", namespace_id, tool)

    async def find_later_saga(self, saga: str, children: Sequence[str]) -> str:
        """Return a saga that a reset would disturb, although the history does not show it, or an empty string."""
        return await self._call(str, "find_later_saga", saga, list(children))

    async def record_resume(
        self, saga: str, run: str, event_id: int, awaited: Sequence[str], *, who: Identity, note: str | None
    ) -> bool:
        """Record the decision to reset a run. Return False if the saga has ended, or a step needs a decision first."""
        return await self._call(
            bool,
            "record_resume",
            saga,
            run,
            event_id,
            list(awaited),
            truncate_message(note),
            dump_author(who),
        )

    async def stop_after_run(self, saga: str, run: str) -> bool:
        """Like `Ledger.stop_saga`, but do nothing if an operator has just reset the run that the caller saw closed."""
        return await self._call(bool, "stop_after_run", saga, run)

    async def find_unfinished_sibling(self, saga: str) -> str:
        """Return the unfinished saga whose work a saga with a generated key might repeat, or an empty string."""
        return await self._call(str, "find_unfinished_sibling", saga)

    async def was_left_unfinished(self, saga: str) -> bool:
        """Return whether the saga is unfinished, or was when an operator kept its effects."""
        return await self._call(bool, "was_left_unfinished", saga)
