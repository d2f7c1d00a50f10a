"""The model finds a violation if a safeguard of pivots or of pending effects is reverted.

Each mutation concerns only the saga of its own case, so one deployment can have all of them.
"""

from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from embedded import Description
from tests.system.model import driver as driver_module
from tests.system.model.deployment import Mutation, run_scenarios
from tests.system.model.driver import Driver
from tests.system.model.oracle import Rule
from tests.system.model.scenarios import NEVER_CONFIRMED, Ending, Group, Program, SagaProgram, Scenario, Step

pytestmark = [pytest.mark.soak, pytest.mark.timeout(900)]

_REPLACE = """
set search_path = rescind;
do $$
declare
    original text := (select pg_get_functiondef(oid) from pg_proc
        where pronamespace = 'rescind'::regnamespace and proname = '{function}' and strpos(prosrc, $r${rule}$r$) > 0);
begin
    execute replace(original, $r${rule}$r$, $r${replacement}$r$);
end $$"""


@dataclass(frozen=True)
class Case:
    """A replacement in a function's text, in which `%s` stands for a pattern that matches only this case's saga.

    The saga has an earlier step, a pivot, and the step `last`. With `decisions=[0]`, the operator approves and keeps.
    With `keys` it is the first of a series, whose other sagas commit. The last is the neighbour, if there is one.
    """

    function: str
    text: str
    replacement: str
    rule: Rule
    pivot: dict[str, Any] = field(default_factory=dict)
    keys: tuple[str | None, ...] = ()
    last: dict[str, Any] = field(default_factory=dict)
    ending: Ending = "commit"
    starts_runs: bool = False
    scenario: dict[str, Any] = field(default_factory=dict)

    def build_mutation(self, name: str) -> Mutation:
        """Return the mutation for the scenario with this name."""
        replacement = self.replacement.replace("%s", f"'/{name}-[ab]/'")
        return Mutation(sql=_REPLACE.format(function=self.function, rule=self.text, replacement=replacement))

    def build_scenario(self, name: str) -> Scenario:
        """Return the scenario that depends on the safeguard."""
        sagas = [self._build_saga(f"{name}-a-{n}", key) for n, key in enumerate(self.keys or [None])]
        sagas[0].ending, second = self.ending, None
        if "neighbour" in self.scenario:
            second = Program(shape="sequence", layout="single", sagas=[sagas.pop()])
        first = Program(shape="sequence" if self.keys else "one saga", layout="single", sagas=sagas)
        return Scenario(name=name, first=first, second=second, decisions=[0], **self.scenario)

    def _build_saga(self, name: str, key: str | None) -> SagaProgram:
        first = {"kind": "set_locked", "value": name} if "locking" in self.scenario else {"kind": "tool"}
        fields = [first, {"kind": "residue"} | self.pivot, {"kind": "tool"} | self.last]
        steps = [Step(name=f"{name}-{number}", **each) for number, each in enumerate(fields)]
        groups = [Group(kind="sequence", members=[step]) for step in steps]
        return SagaProgram(
            name=name, groups=groups, ending="commit", key=key, pivot=steps[1], starts_run=self.starts_runs
        )


_PENDING = {"kind": "undoable", "provider": "pending", "pending_reads": NEVER_CONFIRMED}
CASES = {
    "the sweeper undoes a saga past its pivot": Case(
        "standing_pivot",
        "key = any (this.pivots)",
        "key = any (this.pivots) and this.id !~ %s",
        Rule.WRONGFUL_UNDO,
        scenario={"interruption": "terminate", "at_call": 3},
    ),
    "a reset repeats a later step": Case(
        "begin_step",
        "    if old_saga.state <> 'open' then",
        """if saga_id ~ %s and place = '{3}' and old_step.state = 'applied' then
            return '{"answer": "go", "attempt": 1, "tries": 1, "ask": false, "proven": true, "before": null}';
        elsif old_saga.state <> 'open' then""",
        Rule.DUPLICATE,
        scenario={"late_reset": "after recovery"},
    ),
    "an unfinished saga has no alert": Case(
        "describe_open_effects",
        "'has_stopped', has_stopped(s)",
        "'has_stopped', has_stopped(s) and s.id !~ %s",
        Rule.UNREPORTED,
        ending="failure",
    ),
    "a waiting saga has no alert": Case(
        "is_missing_step",
        "when this.pivots is null",
        "when this.pivots is null or this.id ~ %s",
        Rule.UNREPORTED,
        last={"faults": ["error"]},
    ),
    "an alert names a step that has succeeded": Case(
        "is_missing_step",
        "when holds_up_saga(this, e)",
        "when this.id ~ %s and e.seq = '{3}' then has_stopped(this) when holds_up_saga(this, e)",
        Rule.WRONG_ALERT,
        ending="failure",
    ),
    "a pending effect counts as a success": Case(
        "settle",
        "with_facts(become, options -> 'facts')",
        "with_facts(become, case when saga_id !~ %s then options -> 'facts' end)",
        Rule.UNCONFIRMED,
        last=_PENDING,
    ),
    "the sweeper undoes a keyed saga past its pivot": Case(
        "standing_pivot",
        "key = any (this.pivots)",
        "key = any (this.pivots) and this.id !~ %s",
        Rule.WRONGFUL_UNDO,
        keys=("a",),
        scenario={"interruption": "terminate", "at_call": 3},
    ),
    "a later run pays while a saga is unfinished": Case(
        "unfinished_siblings",
        "and started <",
        "and id !~ %s and started <",
        Rule.NOT_ISOLATED,
        keys=(None, None),
        ending="failure",
        starts_runs=True,
    ),
    "an unfinished saga with a key stops the next": Case(
        "unfinished_siblings",
        "'~,'",
        "case when saga_id ~ %s then '~~' else '~,' end",
        Rule.WRONG_OUTCOME,
        keys=("a", None),
        ending="failure",
        starts_runs=True,
    ),
    "an unfinished saga loses its lock": Case(
        "find_holder",
        "l.saga <> saga_id",
        "l.saga <> saga_id and not exists (select from stall where stall.saga = l.saga and l.saga ~ %s)",
        Rule.NOT_ISOLATED,
        keys=("a", "b"),
        ending="failure",
        scenario={"locking": "step"},
    ),
    "a restart overtakes an unfinished saga": Case(
        "find_predecessor",
        "when 'open' then",
        "when 'open' then id !~ %s and",
        Rule.NOT_ISOLATED,
        keys=("a", "a"),
        ending="failure",
        scenario={"neighbour": "restart"},
    ),
    "a pending pivot counts as declined": Case(
        "settle",
        "else verdict end;",
        "else case when saga_id ~ %s then 'absent' else verdict end end;",
        Rule.WRONGFUL_UNDO,
        keys=("a",),
        pivot=_PENDING,
    ),
}


def _build_scenarios() -> list[Scenario]:
    return [case.build_scenario(f"n{number}") for number, case in enumerate(CASES.values())]


@pytest.fixture(scope="module")
async def mutated(stack: Description, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Driver]:
    """The drivers by case, after a run with the mutations."""
    mutations = [case.build_mutation(f"n{number}") for number, case in enumerate(CASES.values())]
    with pytest.MonkeyPatch.context() as patch:
        # Without an alert, a scenario ends only by stalling.
        patch.setattr(driver_module, "STALL_SECONDS", 45)
        drivers = await run_scenarios(
            _build_scenarios(), stack, tmp_path_factory.mktemp("mutated"), mutations
        )
    return dict(zip(CASES, drivers, strict=True))


@pytest.mark.parametrize("name", CASES)
def test_model_with_mutation_finds_violation(name: str, mutated: dict[str, Driver]) -> None:
    """The oracle reports the damage that the mutation causes."""
    driver = mutated[name]
    assert CASES[name].rule in {violation.rule for violation in driver.judge()}, driver.describe()


async def test_same_scenarios_without_mutation_pass(stack: Description, tmp_path: Path) -> None:
    """The violations are caused by the mutations."""
    drivers = await run_scenarios(_build_scenarios(), stack, tmp_path)
    assert [driver.describe() for driver in drivers if driver.judge()] == []


async def test_encrypted_scenario_without_keys_finds_plain_text(stack: Description, tmp_path: Path) -> None:
    """The search for requests reaches the alerts, the ledger and the histories."""
    scenario = CASES["a waiting saga has no alert"].build_scenario("n1")
    scenario.first.shape, scenario.is_encrypted = "sequence", True
    [driver] = await run_scenarios([scenario], stack, tmp_path)
    assert {violation.rule for violation in driver.judge()} == {Rule.PLAIN_TEXT}, driver.describe()
    places = {violation.message.partition(" in ")[2] for violation in driver.judge()}
    assert places > {"an alert", "the ledger", "the history of n1-a"}
