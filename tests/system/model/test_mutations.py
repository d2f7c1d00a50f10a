"""The model finds a violation if one of the engine's safeguards is reverted.

Each seed draws a scenario that depends on the safeguard. If the generator changes, the case searches the following
seeds for such a scenario. No scenario uses the feature of another case, so one deployment can have all mutations.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest

from embedded import Description
from tests.system.model.deployment import Mutation, run_scenarios
from tests.system.model.driver import Driver
from tests.system.model.generator import draw_scenarios
from tests.system.model.oracle import Rule
from tests.system.model.scenarios import SagaProgram, Scenario

pytestmark = [pytest.mark.soak, pytest.mark.timeout(900)]


def _is_restart_before_undo(scenario: Scenario, first: SagaProgram) -> bool:
    calls = [step.kind for step in first.steps[: scenario.at_call]]
    is_terminated = scenario.interruption == "terminate" and scenario.at_call < len(first.steps)
    return is_terminated and "pay" in calls[:-1] and _has_plain_neighbour(scenario)


def _is_relied_on(scenario: Scenario, first: SagaProgram) -> bool:
    values = {step.value for step in scenario.steps.values() if step.value}
    fails_later = first.waits_for_neighbour and first.ending == "failure" and not scenario.interruption
    return fails_later and values == {"x"} and _has_plain_neighbour(scenario)


def _has_plain_neighbour(scenario: Scenario) -> bool:
    keeps_all = all(len(saga.kept_steps) == len(saga.steps) for saga in scenario.sagas)
    return keeps_all and len(scenario.sagas) == 2 and scenario.sagas[1].ending == "commit"


def _is_cancelled_in_quick_step(scenario: Scenario, first: SagaProgram) -> bool:
    is_cancelled = scenario.interruption == "cancel" and scenario.at_call == 1
    is_one_task = [step.kind for step in first.steps] == ["quick"] and not first.groups[0].continues_as_new
    return is_cancelled and is_one_task and first.is_final and first.ending == "commit" and not first.key


def _catches_exception_from_savepoint(scenario: Scenario, first: SagaProgram) -> bool:
    has_savepoint = any(group.kind == "savepoint with exception" for group in first.groups)
    return has_savepoint and first.ending == "commit" and not (scenario.interruption or scenario.neighbour)


def _commits_one_residue_step(scenario: Scenario, first: SagaProgram) -> bool:
    is_one_step = [step.kind for step in first.steps] == ["residue"] and not first.steps[0].timeout
    is_plain = not (first.key or first.continues_as_new or scenario.interruption or scenario.late_reset)
    return is_one_step and is_plain and first.ending == "commit"


@dataclass(frozen=True)
class Case:
    """A mutation, the scenarios that expose it, and the rule that they then break."""

    mutation: Mutation
    is_exposed_by: Callable[[Scenario, SagaProgram], bool]
    rule: Rule
    seed: int

    def find_scenario(self) -> Scenario:
        """Return the first such scenario in which nothing else can go wrong."""
        return next(
            scenario
            for scenario in draw_scenarios(self.seed)
            if self.is_exposed_by(scenario, scenario.sagas[0])
            and not scenario.has_operator_undo
            and bool(scenario.decisions) == bool(self.seed % 2)
            and not any(step.has_faults or step.kind == "remote" for step in scenario.steps.values())
        )


CASES = {
    "restart": Case(
        Mutation(
            sql="create or replace function rescind.find_predecessor(saga_id text) returns jsonb "
            "language sql as 'select null::jsonb'"
        ),
        _is_restart_before_undo,
        Rule.LOST_WORK,
        seed=2150,
    ),
    "conflict": Case(
        Mutation(
            sql="create or replace function rescind.find_conflict(e rescind.effect, out other_saga text, "
            "out undecided boolean) language sql as 'select null::text, null::boolean'"
        ),
        _is_relied_on,
        Rule.LOST_WORK,
        seed=407502,
    ),
    "quick-commit": Case(
        Mutation(disabled_predicate="rescind._core.saga._seal.must_record_before_seal"),
        _is_cancelled_in_quick_step,
        Rule.FALSE_CLEAN,
        seed=34786,
    ),
    "caught-exception": Case(
        Mutation(disabled_predicate="rescind._core.saga._exit.should_undo_if_caught"),
        _catches_exception_from_savepoint,
        Rule.FALSE_CLEAN,
        seed=288,
    ),
    "altered-result": Case(
        Mutation(
            sql="create function rescind.alter_result() returns trigger language plpgsql as $$ begin "
            """new.result := new.result::jsonb || '{"note": "altered"}'; return new; end $$; """
            "create trigger alter_result before update on rescind.effect for each row "
            "when (new.tool = 'model.residue') execute function rescind.alter_result()"
        ),
        _commits_one_residue_step,
        Rule.LEDGER_DISAGREES,
        seed=3131,
    ),
}


@pytest.fixture(scope="module")
async def mutated(stack: Description, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Driver]:
    """The drivers by case, after a run with the mutations."""
    scenarios = [case.find_scenario() for case in CASES.values()]
    mutations = [case.mutation for case in CASES.values()]
    drivers = await run_scenarios(scenarios, stack, tmp_path_factory.mktemp("mutated"), mutations)
    return dict(zip(CASES, drivers, strict=True))


@pytest.mark.parametrize("name", CASES)
def test_model_with_mutation_finds_violation(name: str, mutated: dict[str, Driver]) -> None:
    """The oracle reports the damage that the mutation causes."""
    driver = mutated[name]
    assert CASES[name].rule in {violation.rule for violation in driver.judge()}, driver.describe()


def test_altered_result_disagrees_with_history_and_journal(mutated: dict[str, Driver]) -> None:
    """Both comparisons read real data, and are not satisfied by finding none."""
    messages = " ".join(violation.message for violation in mutated["altered-result"].judge())
    assert "and its history" in messages
    assert "journal: " in messages


async def test_same_scenarios_without_mutation_pass(stack: Description, tmp_path: Path) -> None:
    """The violations are caused by the mutations."""
    drivers = await run_scenarios([case.find_scenario() for case in CASES.values()], stack, tmp_path)
    assert [driver.describe() for driver in drivers if driver.judge()] == []
