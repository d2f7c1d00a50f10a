"""The report that is made of the ledger's rows, while a saga is taken back."""

from collections.abc import Callable

from rescind import Outcome
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.protocol._states import UndoOutcome
from rescind.ledger import EffectAddress, Ledger
from tests.rescind.ledger.steps import EXACT, applied, stuck, undoing


async def test_one_step_is_stuck_and_another_waits(
    ledger: Ledger, address: Callable[..., EffectAddress]
) -> None:
    """The undo is under way until only a person can do more: what it has not come to is not what is left."""
    first = address("a")
    last = EffectAddress(first.saga, 0, f"{first.saga}/b", (2,))
    await applied(ledger, first)
    await stuck(ledger, last)

    async def outcome() -> Outcome:
        view = await ledger.show(first.saga)
        assert view is not None
        return build_report_from_ledger(view).outcome

    assert await outcome() is Outcome.RUNNING
    undo = await undoing(ledger, first)
    assert await outcome() is Outcome.RUNNING
    await ledger.undo_finish(first, undo.attempt, UndoOutcome.UNDONE, EXACT)
    assert await outcome() is Outcome.INCOMPLETE
