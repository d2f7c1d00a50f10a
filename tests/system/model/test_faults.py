"""Every fault reaches the engine. A random saga can end before it meets the faults that were drawn for it."""

from pathlib import Path
from typing import get_args

import pytest

from embedded import Description
from rescind.reconciliation import Action
from tests.system.model.deployment import count_events, run_scenarios
from tests.system.model.scenarios import (
    CallFault,
    Group,
    LookupFault,
    Program,
    SagaProgram,
    Scenario,
    Step,
    StepKind,
    UndoFault,
)

pytestmark = pytest.mark.release

_KIND_BY_FAULT: dict[str, StepKind] = {"stop iteration": "threaded", "circular cause": "no_lookup"}


def _build_scenario(number: int, step: Step, decision: int) -> Scenario:
    groups = [Group(kind="sequence", members=[step.model_copy(update={"name": f"n{number}-a-0-0"})])]
    saga = SagaProgram(name=f"n{number}-a-0", groups=groups, ending="failure")
    program = Program(shape="one saga", layout="single", sagas=[saga], catches_failures=False)
    return Scenario(name=f"n{number}", first=program, decisions=[decision])


async def test_one_step_sagas_with_each_fault_and_decision_keep_the_guarantees(
    stack: Description, tmp_path: Path
) -> None:
    """The provider injects each fault, and a reconciliation accepts each kind of decision."""
    steps = [
        Step(name="", kind=_KIND_BY_FAULT.get(each, "checked"), faults=[each]) for each in get_args(CallFault)
    ]
    steps += [Step(name="", kind="checked", undo_faults=[each]) for each in get_args(UndoFault)]
    steps += [
        Step(name="", kind="checked", faults=["lost response"], lookup_faults=[each])
        for each in get_args(LookupFault)
    ]
    steps += [
        Step(name="", kind="checked", is_stolen=True),
        Step(name="", kind="checked", existing="as requested"),
        Step(name="", kind="checked", existing="conflicting"),
        Step(name="", kind="deduplicated", faults=["lost response"]),
        Step(name="", kind="residue", faults=["slow"], timeout=1),
        Step(name="", kind="read_only"),
    ]
    cases = [(step, 0) for step in steps] + [
        (Step(name="", kind="irreversible"), 1),  # waive
        (Step(name="", kind="no_lookup", faults=["lost response"]), 2),  # confirm
        (Step(name="", kind="no_lookup", faults=["lost request"]), 2),  # absent
        (Step(name="", kind="checked", undo_faults=["error"]), 2),  # retry
    ]
    drivers = await run_scenarios(
        [_build_scenario(number, *case) for number, case in enumerate(cases)], stack, tmp_path
    )

    assert [driver.describe() for driver in drivers if driver.judge()] == []
    literals = {"apply": CallFault, "remove": UndoFault, "find": LookupFault}
    expected = {(action, fault) for action, literal in literals.items() for fault in get_args(literal)}
    assert {pair for driver in drivers for pair in driver.provider.injected} == expected
    assert any(driver.provider.stolen for driver in drivers)
    decisions = (Action.RETRY, Action.RESOLVE, Action.WAIVE, Action.CONFIRM, Action.ABSENT)
    assert [action for action in decisions if not count_events(drivers)[action.value]] == []
