"""The smallest scenario for each undo that nobody wanted, and for the nearest case that needs no alert.

All of them run in one deployment. Each case also states what the provider must have seen, so that it cannot pass
because its saga ended early.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import pytest

from embedded import Description
from tests.system.model.deployment import run_scenarios
from tests.system.model.driver import Driver
from tests.system.model.scenarios import Group, Program, SagaProgram, Scenario, Step, Work, WorkKind


@dataclass(frozen=True)
class Case:
    """A saga of one step, and the effects and notices that the scenario must end with."""

    build: Callable[[str], Scenario]
    live: int
    notices: int = 0
    event: str = ""


def _build_saga(
    name: str, step: dict[str, Any], work: dict[str, Sequence[WorkKind]], **fields: Any
) -> SagaProgram:
    lists = {
        place: [Work(name=f"{name}-w{10 * n + i}", kind=kind) for i, kind in enumerate(kinds)]
        for n, (place, kinds) in enumerate(work.items())
    }
    member = Step.model_validate({"name": f"{name}-0", "kind": "undoable"} | step)
    group = Group(kind="sequence", members=[member], work=lists.pop("before_commit", []))
    return SagaProgram.model_validate({"name": name, "groups": [group], "ending": "commit"} | lists | fields)


def _one_saga(
    saga: dict[str, Any] | None = None,
    step: dict[str, Any] | None = None,
    scenario: dict[str, Any] | None = None,
    **work: Sequence[WorkKind],
) -> Callable[[str], Scenario]:
    """An interruption comes at the first piece of work. A restart runs the same step and commits."""

    def build(name: str) -> Scenario:
        def build_program(program: SagaProgram) -> Program:
            shape = "keyed sequence" if program.key else "one saga"
            return Program(shape=shape, layout="single", sagas=[program], catches_failures=False)

        first = _build_saga(f"{name}-a-0", step or {}, work, **saga or {})
        built = Scenario(name=name, first=build_program(first), **scenario or {})
        built.at_work = first.work[0].name if built.interruption else None
        if built.neighbour:
            second = _build_saga(f"{name}-b-0", step or {}, {}, key=first.key, is_final=first.is_final)
            second.steps[0].repeats = first.steps[0].name
            built.second = build_program(second)
        return built

    return build


_FINAL, _KEYED, _FAILS = {"is_final": True}, {"is_final": True, "key": "k0"}, {"ending": "failure"}
_CANCEL, _TERMINATE, _RESET, _ROLLBACK = (
    {"interruption": each} for each in ("cancel", "terminate", "reset", "rollback")
)
_RESTART = {"neighbour": "restart"}
_BUSINESS_KEY = {"provider": "business key, no lookup"}
_STUCK = {"kind": "deduplicated", "undo_faults": ["rejected"], "is_reopened": True}

CASES = {
    "final-commit-then-error": Case(_one_saga(_FINAL, after_commit=["activity", "failing activity"]), live=1),
    "final-commit-then-rollback": Case(
        _one_saga(_FINAL, after_commit=["activity", "rollback"]), live=1, notices=1
    ),
    "final-commit-then-cancel": Case(_one_saga(_FINAL, scenario=_CANCEL, after_commit=["child"]), live=1),
    "final-commit-then-handler": Case(
        _one_saga(_FINAL, scenario=_ROLLBACK, after_commit=["activity"]), live=1
    ),
    "keyed-commit-then-terminate": Case(
        _one_saga(_KEYED, scenario=_TERMINATE, after_commit=["wait"]), live=1
    ),
    "reset-while-sealed": Case(_one_saga(scenario=_RESET, after_block=["activity"]), live=1, event="reset"),
    "plain-commit-then-error": Case(_one_saga(after_commit=["activity", "error"]), live=0),
    "plain-commit-then-cancel": Case(
        _one_saga(scenario=_CANCEL, after_commit=["activity"]), live=0, notices=1
    ),
    "terminate-after-block": Case(
        _one_saga(scenario=_TERMINATE, after_block=["activity"]), live=0, notices=1
    ),
    "terminate-past-child": Case(_one_saga(scenario=_TERMINATE, before_commit=["child"]), live=0, notices=1),
    "terminate-past-read": Case(_one_saga(scenario=_TERMINATE, before_commit=["read-only activity"]), live=0),
    "handler-before-call": Case(
        _one_saga(scenario=_ROLLBACK, before_commit=["wait", "activity"]), live=0, notices=1
    ),
    "refund-response-lost": Case(
        _one_saga(_FAILS, {"provider": "keyless undo", "undo_faults": ["lost response"]}), live=0, notices=1
    ),
    "refund-arrives-late": Case(
        _one_saga(_FAILS, {"provider": "keyless undo", "undo_faults": ["late call"]}), live=0, notices=1
    ),
    "refund-without-lookup": Case(
        _one_saga(_FAILS, {"provider": "keyless undo, no lookup", "undo_faults": ["lost response"]}), live=0
    ),
    "reopened-waiver": Case(_one_saga(_FAILS, _STUCK, {"decisions": [1]}), live=1, event="reopen"),
    "restart-on-refunded-payment": Case(_one_saga(_FAILS, _BUSINESS_KEY, _RESTART), live=0, notices=1),
    "retry-on-refunded-payment": Case(
        _one_saga(_FAILS | _KEYED, _BUSINESS_KEY, _RESTART | {"is_retried": True}),
        live=0,
        notices=1,
        event="workflow retry",
    ),
}


@pytest.fixture(scope="module")
async def played(stack: Description, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Driver]:
    """The drivers by case."""
    scenarios = [case.build(f"n{number}") for number, case in enumerate(CASES.values())]
    drivers = await run_scenarios(scenarios, stack, tmp_path_factory.mktemp("played"))
    return dict(zip(CASES, drivers, strict=True))


@pytest.mark.parametrize("name", CASES)
def test_small_scenario_has_no_unwanted_or_silent_undo(name: str, played: dict[str, Driver]) -> None:
    """The oracle accepts the run, and the provider ends in the stated condition."""
    case, driver = CASES[name], played[name]
    assert driver.judge() == [], driver.describe()
    # All cases share one workflow type, so any of them can be the first to roll back past an undeclared call.
    alerts = [alert for of_saga in driver.provider.notices.values() for alert in of_saga.values()]
    own = [alert for alert in alerts if not alert.group_key.startswith("undeclared-call/")]
    notices = len(own) + len(driver.provider.unrepeated)
    found = len(driver.provider.effects), len(driver.provider.live_effects), notices
    assert found == (1, case.live, case.notices), driver.describe()
    assert not case.event or (driver.disruptions + driver.operator.accepted)[case.event], driver.describe()
