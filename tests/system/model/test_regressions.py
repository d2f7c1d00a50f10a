"""The smallest scenarios for faults that the model has found."""

from pathlib import Path

import pytest
from temporalio.client import WorkflowExecutionStatus

from embedded import Description
from tests.system.model.deployment import run_scenarios
from tests.system.model.scenarios import (
    NEVER_CONFIRMED,
    Group,
    Program,
    SagaProgram,
    Scenario,
    Step,
    UndoFault,
    Work,
)

pytestmark = pytest.mark.release


async def test_saga_with_failover_after_remote_step_is_undone(stack: Description, tmp_path: Path) -> None:
    """The repair reads a remote step's history, so that sagas resume."""
    steps = [Step(name="n1-a-0-0", kind="remote"), Step(name="n1-a-0-1", kind="tool")]
    saga = SagaProgram(name="n1-a-0", groups=[Group(kind="sequence", members=[*steps])], ending="failure")
    program = Program(shape="one saga", layout="single", sagas=[saga])
    scenario = Scenario(
        name="n1", first=program, outage="database failover", at_call=2, timing="after effect"
    )
    [driver] = await run_scenarios([scenario], stack, tmp_path)
    assert driver.judge() == [], driver.describe()
    assert [effect.removed_at is not None for effect in driver.provider.effects] == [True, True]


async def test_keyed_saga_reset_while_unwinding_releases_its_lock(stack: Description, tmp_path: Path) -> None:
    """The saga is undone promptly, so that the next one gets its lock."""
    lost: list[UndoFault] = ["lost response"]
    first = [
        Group(kind="sequence", members=[Step(name="n1-a-0-0", kind="quick")]),
        Group(kind="sequence", members=[Step(name="n1-a-0-1", kind="quick", undo_faults=lost)]),
        Group(
            kind="child",
            members=[
                Step(name="n1-a-0-2", kind="set", value="x", undo_faults=lost),
                Step(name="n1-a-0-3", kind="quick"),
            ],
        ),
    ]
    second = [
        Group(
            kind="sequence",
            members=[Step(name="n1-a-1-0", kind="set", value="x"), Step(name="n1-a-1-1", kind="quick")],
        ),
        Group(kind="savepoint with exception", members=[Step(name="n1-a-1-2", kind="quick")]),
        Group(kind="sequence", members=[Step(name="n1-a-1-3", kind="quick")]),
    ]
    locks = ["records/n1-record"]
    sagas = [
        SagaProgram(name="n1-a-0", groups=first, ending="commit", key="k0", is_final=True, locks=locks),
        SagaProgram(name="n1-a-1", groups=second, ending="failure", key="k1", is_final=True, locks=locks),
    ]
    scenario = Scenario(
        name="n1",
        first=Program(shape="signal handlers", layout="single", sagas=sagas),
        locking="declared",
        interruption="reset",
        at_call=6,
        reset_to=13,
        has_operator_undo=True,
    )
    [driver] = await run_scenarios([scenario], stack, tmp_path)
    assert driver.judge() == [], driver.describe()


async def test_restart_does_not_commit_on_a_refunded_payment_that_a_lookup_found(
    stack: Description, tmp_path: Path
) -> None:
    """The first saga's worker dies during the call, so only its lookup learns the payment's ID."""
    payment = Step(name="n1-a-0-0", kind="undoable", provider="business key")
    repeat = payment.model_copy(update={"name": "n1-b-0-0", "repeats": payment.name})
    first = SagaProgram(name="n1-a-0", groups=[Group(kind="sequence", members=[payment])], ending="failure")
    second = SagaProgram(name="n1-b-0", groups=[Group(kind="sequence", members=[repeat])], ending="commit")
    scenario = Scenario(
        name="n1",
        first=Program(shape="one saga", layout="single", sagas=[first]),
        second=Program(shape="one saga", layout="single", sagas=[second]),
        neighbour="restart",
        interruption="terminate",
        outage="worker kill",
        at_call=1,
        timing="after effect",
    )
    [driver] = await run_scenarios([scenario], stack, tmp_path)
    assert driver.judge() == [], driver.describe()
    assert list(driver.provider.borrowed) == [repeat.name]


async def test_tool_whose_lost_undo_is_followed_by_an_exception_group_alerts(
    stack: Description, tmp_path: Path
) -> None:
    """The lookup has failed once, so each undo attempt runs it first, and the second finds the effect gone."""
    step = Step(
        name="n1-a-0-0",
        kind="checked",
        faults=["lost response"],
        lookup_faults=["lost response"],
        undo_faults=["lost response", "exception group"],
    )
    saga = SagaProgram(name="n1-a-0", groups=[Group(kind="sequence", members=[step])], ending="failure")
    scenario = Scenario(name="n1", first=Program(shape="one saga", layout="single", sagas=[saga]))
    [driver] = await run_scenarios([scenario], stack, tmp_path)
    assert driver.judge() == [], driver.describe()
    assert len(driver.provider.unrepeated) == 1


@pytest.mark.parametrize("decisions", [[0], [0, 2, 0]], ids=["keep", "reset again"])
async def test_reset_during_the_undo_of_an_approved_step_leaves_the_saga_to_an_operator(
    stack: Description, tmp_path: Path, decisions: list[int]
) -> None:
    """The reset comes while the pending effect is undone, which must precede the step's second call."""
    pivot = Step(name="n01-a-0-0", kind="deduplicated", can_be_quick=False)
    pending = Step(
        name="n01-a-0-1",
        kind="undoable",
        provider="pending, no keys",
        pending_reads=NEVER_CONFIRMED,
        undo_faults=["lost response"],
    )
    groups = [Group(kind="sequence", members=[step]) for step in (pivot, pending)]
    saga = SagaProgram(name="n01-a-0", groups=groups, ending="commit", pivot=pivot)
    scenario = Scenario(
        name="n01",
        first=Program(shape="one saga", layout="single", sagas=[saga]),
        interruption="reset",
        at_call=3,
        timing="after effect",
        decisions=decisions,
    )
    [driver] = await run_scenarios([scenario], stack, tmp_path)
    assert driver.judge() == [], driver.describe()
    assert driver.disruptions["reset"] == 1


@pytest.mark.parametrize(
    ("interruption", "status"),
    [("terminate", WorkflowExecutionStatus.TERMINATED), ("cancel", WorkflowExecutionStatus.CANCELED)],
    ids=["terminate", "cancel"],
)
async def test_saga_stays_committed_if_a_reset_of_its_completed_workflow_is_stopped(
    stack: Description, tmp_path: Path, interruption, status
) -> None:
    """The third call is the reset run's activity after the block, because the step returns its stored result."""
    saga = SagaProgram(
        name="n1-a-0",
        groups=[Group(kind="sequence", members=[Step(name="n1-a-0-0", kind="tool")])],
        ending="commit",
        after_block=[Work(name="n1-a-0-w1", kind="activity")],
    )
    scenario = Scenario(
        name="n1",
        first=Program(shape="one saga", layout="single", sagas=[saga], catches_failures=False),
        late_reset="after close",
        interruption=interruption,
        at_call=3,
    )
    [driver] = await run_scenarios([scenario], stack, tmp_path)
    assert driver.judge() == [], driver.describe()
    assert (driver.disruptions["reset after close"], driver.disruptions[interruption]) == (1, 1)
    assert [effect.removed_at for effect in driver.provider.effects] == [None]
    assert (await driver._first.describe()).status is status
