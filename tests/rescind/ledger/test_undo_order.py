"""The ledger holds back an undo while a step that may depend on it is being undone, and agrees with the workflow."""

import uuid
from typing import Any

import pytest

from rescind._core.contract._models import Repeat
from rescind._core.ledger._requests import BeginRequest, FinishRequest, UndoBeginRequest
from rescind._core.ledger._results import Blocked, BlockReason, EffectAddress, Go, StepIsolation
from rescind._core.ledger._step_row import UndoGo
from rescind._core.protocol._states import UndoOutcome
from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import Ledger
from tests.rescind.ledger.steps import EXACT, undoing


async def begin_step(ledger: Ledger, at: EffectAddress, concurrent: Any, isolation: StepIsolation) -> None:
    admission = await ledger.begin(
        at,
        BeginRequest(
            tool="test.tool",
            version=1,
            repeat=Repeat.NEVER,
            digest=at.key,
            request={},
            ttl=600,
            owner="run",
            origin={"concurrent_steps": concurrent},
            isolation=isolation,
        ),
    )
    assert isinstance(admission, Go)


async def apply_steps(ledger: Ledger, *steps: tuple[str, Any, tuple[str, ...]]) -> list[EffectAddress]:
    """Record one saga. Each step is a name, the concurrent steps and the resources."""
    saga = f"{uuid.uuid4()}/run"
    addresses = []
    for number, (name, concurrent, resources) in enumerate(steps):
        addresses.append(at := EffectAddress(f"{saga[:8]}/{saga}", 0, f"{saga}/{name}", (number,)))
        await begin_step(ledger, at, concurrent, StepIsolation(resources))
        await ledger.finish(at, 1, FinishRequest(AttemptOutcome.APPLIED, result={}))
    return addresses


@pytest.mark.parametrize(
    ("earlier", "concurrent", "resources", "is_independent"),
    [
        ("a#1", ["a#1"], (), True),
        ("a#1", ["a#1"], ("s3/logs-2",), True),
        ("child#1/a#1", ["child#1"], (), True),
        ("a#1", [], (), False),
        ("a#12", ["a#1"], (), False),
        ("child#1/a#1", ["a#1"], (), False),
        ("a#1", ["a#1"], ("s3/logs",), False),
        ("a#1", ["a#1"], ("s3",), False),
        ("a#1", ["a#1"], ("crm/1", "s3/logs/today"), False),
    ],
)
async def test_undo_waits_only_for_dependent_steps(
    ledger: Ledger, earlier: str, concurrent: list[str], resources: tuple[str, ...], is_independent: bool
) -> None:
    first, second = await apply_steps(ledger, (earlier, [], ("s3/logs",)), ("b#1", concurrent, resources))
    orders = await ledger.undo_orders([first.key, second.key])
    assert orders[second.key].is_independent_of(earlier, orders[first.key]) is is_independent
    attempt = (await undoing(ledger, second)).attempt
    admission = await ledger.undo_begin(first, UndoBeginRequest(ttl=600, whole=True))
    assert isinstance(admission, UndoGo if is_independent else Blocked)
    if isinstance(admission, Blocked):
        assert admission.reason is BlockReason.DEPENDENT
        await ledger.undo_finish(second, attempt, UndoOutcome.UNDONE, EXACT)
        assert (await undoing(ledger, first)).attempt == 1
    verified = await ledger.verify(first.saga)
    assert (verified.effects, verified.differences) == (2, [])


@pytest.mark.parametrize("detects_conflicts", [None, False])
async def test_before_image_of_unknown_resources_disables_parallel_undo(
    ledger: Ledger, detects_conflicts: bool | None
) -> None:
    """Turning off conflict detection between sagas does not make the compensation commute."""
    at = EffectAddress(saga := f"namespace/{uuid.uuid4()}/run", 0, f"{saga}/b#1", (1,))
    await begin_step(ledger, at, ["a#1"], StepIsolation((), detects_conflicts=detects_conflicts))
    assert at.key in await ledger.undo_orders([at.key])
    await ledger.remember(at, 1, {"owner": "anna"})
    assert await ledger.undo_orders([at.key]) == {}


async def test_undo_stops_waiting_at_in_flight_deadline(ledger: Ledger) -> None:
    first, second = await apply_steps(ledger, ("a#1", [], ()), ("b#1", [], ()))
    await undoing(ledger, second, ttl=0)
    await undoing(ledger, first)


async def test_steps_without_the_option_have_no_order_and_do_not_wait(ledger: Ledger) -> None:
    first, second = await apply_steps(ledger, ("a#1", None, ()), ("b#1", None, ()))
    assert await ledger.undo_orders([first.key, second.key]) == {}
    await undoing(ledger, second)
    await undoing(ledger, first)
