"""Draws scenarios. Each has a seed of its own, so that it can be repeated alone.

It does not draw agent tool calls, Nexus operations, reused IDs, cron, deadlocks, `once=True`, a
partial undo, `saga.undo` after the commit, another Rescind version, or a failover with lost writes.
"""

import itertools
import random
from collections.abc import Iterator, Sequence
from typing import Any, get_args

from tests.system.model.extensions import extend_scenario
from tests.system.model.pivots.generator import draw_pivot_scenario
from tests.system.model.scenarios import (
    BUSINESS_KEY_PROVIDERS,
    ID_SUFFIXES,
    KEYLESS_UNDO_PROVIDERS,
    OTHER_REGION_QUEUE,
    PENDING_PROVIDERS,
    BasicInterruption,
    CallFault,
    Ending,
    Existing,
    FlatGrouping,
    Group,
    Grouping,
    LateReset,
    Layout,
    Locking,
    LookupFault,
    Neighbour,
    NetworkFault,
    NetworkUndoFault,
    Outage,
    OwnUndo,
    PlainKind,
    Program,
    ProviderKind,
    SagaProgram,
    Scenario,
    Shape,
    SpecialKind,
    SpecialUndoFault,
    Step,
    StepKind,
    Timing,
    UndoFault,
)

DEFAULT_SEED = 375
_VARIATION = 246
"""Both are chosen so that the short run draws every value."""

SHORT_RUN_SAGAS = 46
SOAK_SAGAS = 4000
MAX_STEPS = 12
_SEEDS_PER_PIVOT = 3

_COMMON_FAULTS: list[CallFault] = ["rejected", "busy", "lost response", "invalid result", "slow"]
_CALL_FAULTS: dict[StepKind, list[CallFault]] = {
    "checked": [*_COMMON_FAULTS, "lone surrogate", "hang", "late call and hang", "exit", "cancelled"],
    "residue": _COMMON_FAULTS,
    "no_lookup": [*_COMMON_FAULTS, "lone surrogate", "late call and hang", "circular cause"],
    "deduplicated": [*_COMMON_FAULTS, "lone surrogate"],
    "threaded": ["slow", "exit", "stop iteration"],
    "irreversible": ["rejected", "busy", "lost response"],
    "read_only": [],
}
_SPECIAL_UNDO_FAULTS: list[UndoFault] = ["lost request", "lost response", *get_args(SpecialUndoFault)]
_ORDINARY_PROVIDERS = [
    kind
    for kind in get_args(ProviderKind)
    if kind not in (*KEYLESS_UNDO_PROVIDERS, *BUSINESS_KEY_PROVIDERS, *PENDING_PROVIDERS)
]


def draw_scenarios(seed: int) -> Iterator[Scenario]:
    """Yield the scenarios of this seed and the following ones. Those of odd seeds have an operator."""
    return ((_OperatorGenerator if n % 2 else _Generator)(n).draw_scenario() for n in itertools.count(seed))


def draw_run(seed: int, sagas: int) -> list[Scenario]:
    """Draw at least this many sagas. Each outage happens once, and affects all scenarios that are then running.

    Some seeds also draw a saga with a pivot. Its name has a leading zero: `n0123` comes with `n123`.
    """
    drawn: list[Scenario] = []
    source = enumerate(draw_scenarios(seed), seed)
    while sum(len(scenario.sagas) for scenario in drawn) < sagas:
        number, scenario = next(source)
        drawn.append(extend_scenario(_vary(scenario)))
        if number % _SEEDS_PER_PIVOT == 0:
            drawn.append(draw_pivot_scenario(number))
    for scenario in drawn:
        _draw_local_calls(scenario)
    outages, hosts = get_args(Outage), [each for each in drawn if not each.first.sagas[0].pivot]
    if len(hosts) >= len(outages):
        for scenario, outage in zip(random.Random(seed).sample(hosts, len(outages)), outages, strict=True):
            scenario.outage, scenario.at_call, scenario.at_work = outage, 1, None
    return drawn


def _vary(scenario: Scenario) -> Scenario:
    """Draw the providers and the ways to undo. They have random numbers of their own, so a seed keeps its program."""
    numbers = random.Random(f"{scenario.name}/{_VARIATION}")
    for program in filter(None, (scenario.first, scenario.second)):
        for saga in program.sagas:
            saga.parallel_undo = numbers.random() < 0.4
            for step in saga.steps if program.shape != "plan" else ():
                is_plain = step.kind == "tool" or (
                    step.kind == "checked" and not (step.has_faults or step.is_optional)
                )
                if numbers.random() < (0.8 if step.kind == "undoable" else 0.5 * is_plain):
                    _draw_provider(step, numbers, has_operator=bool(scenario.decisions))
            for group in saga.groups:
                if "savepoint" in group.kind and len(group.members) == 1 and numbers.random() < 0.6:
                    group.own_undo = numbers.choice(_list_own_undos(group.steps[0]))
    return scenario


def _draw_local_calls(scenario: Scenario) -> None:
    """Make some `undoable` calls local. This has random numbers of its own too."""
    numbers = random.Random(f"{scenario.name}/local")
    for saga in scenario.sagas:
        share = numbers.choice([0, 0.5, 1])
        for step in saga.steps:
            can_be_local = step.kind == "undoable" and step.can_be_quick and step.queue is None
            step.is_local = can_be_local and numbers.random() < share


def _list_own_undos(step: Step) -> Sequence[OwnUndo]:
    if step.kind not in ("undoable", "remote"):
        return ["by name"]
    return get_args(OwnUndo) if step.provider and not step.existing else ["by name", "by handle"]


def _draw_provider(step: Step, numbers: random.Random, *, has_operator: bool) -> None:
    step.kind, step.provider = "undoable", numbers.choice(_ORDINARY_PROVIDERS)
    is_provoked = numbers.random() < 0.6
    step.fails_halfway = is_provoked and step.provider == "several writes"
    step.changes_account = is_provoked and step.provider == "other account" and has_operator
    if is_provoked and step.provider == "get or create":
        step.existing = "as requested"
    # Nothing could detect a request that arrives after the client's own retry has succeeded.
    if step.provider == "retrying client" and (is_provoked or "late call" in step.faults):
        step.faults = ["lost response"]
    if is_provoked and step.provider == "error values":
        step.faults = ["error"]


class _Generator:
    """Draws sagas that share a record with neighbours, and that only automatic recovery finishes."""

    def __init__(self, seed: int) -> None:
        self._random, self._name = random.Random(seed), f"n{seed}"
        self._neighbour: Neighbour | None = self._choose(Neighbour, 0.6)
        self._locking: Locking | None = (
            self._choose(Locking, 0.6) if self._neighbour in (None, "concurrent saga") else None
        )

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _choose(self, literal: object, probability: float = 1) -> Any:
        return self._random.choice(get_args(literal)) if self._chance(probability) else None

    def draw_scenario(self) -> Scenario:
        first, second = self._draw_program("a"), None
        if self._neighbour not in (None, "outside writer"):
            second = self._draw_program("b", first.shape if self._neighbour == "restart" else None)
        first.sagas[0].waits_for_neighbour = self._neighbour == "interleaved saga" and first.shape != "plan"
        is_terminated = self._neighbour == "restart" and self._chance(0.4)
        return Scenario(
            name=self._name,
            first=first,
            second=second,
            neighbour=self._neighbour,
            locking=self._locking,
            interruption="terminate" if is_terminated else self._choose(BasicInterruption, 0.55),
            at_call=self._random.randint(1, sum(len(saga.steps) for saga in first.sagas) + 1),
            timing="before effect" if self._chance(0.5) else "after effect",
            reset_to=self._random.randrange(20),
            has_operator_undo=self._chance(0.3),
        )

    def _draw_program(self, name: str, shape: Shape | None = None) -> Program:
        chosen: Shape = shape or self._choose(Shape, 0.65) or "one saga"
        layout: Layout = self._choose(Layout)
        is_keyed = chosen not in ("one saga", "plan")
        sagas = [
            self._draw_saga(f"{self._name}-{name}-{number}", chosen, layout, is_first=number == 0)
            for number in range(self._random.randint(2, 3) if is_keyed else 1)
        ]
        if is_keyed:
            for number, saga in enumerate(sagas):
                saga.key, saga.is_final = f"k{number}", True
        return Program(
            shape=chosen, layout=layout, sagas=sagas, catches_failures=is_keyed or self._chance(0.5)
        )

    def _draw_saga(self, name: str, shape: Shape, layout: Layout, *, is_first: bool) -> SagaProgram:
        is_plan = shape == "plan"
        groups = self._draw_groups(layout, is_plan=is_plan, is_first=is_first)
        saga = SagaProgram(name=name, groups=groups, ending="commit")
        for number, step in enumerate(saga.steps):
            step.name = f"{name}-{number}"
        if not is_plan:
            saga.ending, saga.is_final = self._choose(Ending, 0.5) or "commit", self._chance(0.4)
            saga.locks = [f"records/{self._name}-record"] if self._locking == "declared" else []
            can_continue = "handlers" not in shape and groups[0].kind != "savepoint with exception"
            groups[0].continues_as_new = can_continue and self._chance(0.2)
        return saga

    def _draw_groups(self, layout: Layout, *, is_plan: bool, is_first: bool) -> list[Group]:
        kinds: list[StepKind] = ["tool", "quick"] if is_plan else [*get_args(PlainKind)]
        if self._chance(0.2):
            kinds = ["quick"]  # the whole saga can then run in one workflow task
        groups = [Group(kind="sequence", members=[self._draw_step(self._random.choice(kinds), layout)])]
        for _ in range(self._random.randint(0, 2)):
            grouping: Grouping = "sequence" if is_plan else self._choose(FlatGrouping)
            chosen = self._random.choices(kinds, k=2 if grouping == "concurrent" else 1)
            groups.append(Group(kind=grouping, members=[self._draw_step(kind, layout) for kind in chosen]))
        self._random.shuffle(groups)
        if write := self._draw_write(layout, is_plan=is_plan, is_first=is_first):
            self._random.choice(groups).members.insert(0, write)
        for group in groups:
            if group.kind == "child" and all(step.kind in ("undoable", "remote") for step in group.steps):
                group.queue = self._draw_queue(layout)
        return groups

    def _draw_write(self, layout: Layout, *, is_plan: bool, is_first: bool) -> Step | None:
        if self._neighbour == "restart":
            return self._draw_step("pay", layout, "paid") if is_first else None
        if not (self._neighbour or self._locking):
            return None
        takes_lock = self._locking == "step" or (self._locking and is_plan)
        # Few values make no-ops and A-B-A frequent.
        value = self._random.choice(["x", "x", "x", "y", "initial"])
        return self._draw_step("set_locked" if takes_lock else "set", layout, value)

    def _draw_step(self, kind: StepKind, layout: Layout, value: str = "") -> Step:
        undo_fault = self._choose(NetworkUndoFault, 0.2)
        queue = self._draw_queue(layout) if kind == "undoable" else None
        step = Step(name="", kind=kind, value=value, queue=queue)
        if fault := self._choose(NetworkFault, 0.25):
            step.faults = [fault]
        if undo_fault and not (value and undo_fault == "error"):
            step.undo_faults = [undo_fault]
        return step

    def _draw_queue(self, layout: Layout) -> str | None:
        return OTHER_REGION_QUEUE if layout == "regional" and self._chance(0.7) else None


class _OperatorGenerator(_Generator):
    """Draws nested sagas whose steps can need an operator. They have no neighbour and write no shared record."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._neighbour = self._locking = None

    def draw_scenario(self) -> Scenario:
        first = self._draw_program("a", "one saga" if self._chance(0.85) else "keyed sequence")
        saga = first.sagas[0]
        can_reset_late = not (saga.key or saga.continues_as_new or saga.ending == "caught exception")
        return Scenario(
            name=self._name,
            first=first,
            interruption=self._choose(BasicInterruption, 0.55),
            at_call=self._random.randint(1, len(saga.steps) + 3),
            timing=self._choose(Timing, 0.5) or "concurrent",
            reset_to=self._random.randrange(20),
            late_reset=self._choose(LateReset, 0.4) if can_reset_late else None,
            decisions=[self._random.randrange(60) for _ in range(4)],
            id_suffix=self._random.choice(ID_SUFFIXES),
        )

    def _draw_groups(self, layout: Layout, *, is_plan: bool, is_first: bool) -> list[Group]:
        del is_plan, is_first
        while True:
            groups = [self._draw_group(layout) for _ in range(self._random.randint(1, 6))]
            if sum(len(group.steps) for group in groups) <= MAX_STEPS:
                return groups

    def _draw_group(self, layout: Layout) -> Group:
        kinds: list[Grouping] = ["child", "task group", "alternative", "rejected alternative"]
        kind = self._random.choice(kinds) if self._chance(0.55) else "sequence"
        if kind == "sequence":
            return Group(kind=kind, members=[self._draw_special_step(layout)])
        group = Group(kind=kind, members=self._draw_members(layout, 2 if kind == "task group" else 1))
        if "alternative" in kind:
            group.fallback = [self._draw_special_step(layout) for _ in range(self._random.randint(1, 2))]
        return group

    def _draw_members(self, layout: Layout, at_least: int) -> list[Step | Group]:
        return [
            Group(kind="child", members=self._draw_members(layout, 1))
            if self._chance(0.2)
            else self._draw_special_step(layout)
            for _ in range(self._random.randint(at_least, 3))
        ]

    def _draw_special_step(self, layout: Layout) -> Step:
        kind: StepKind | None = self._choose(SpecialKind, 0.9)
        if kind is None:
            return self._draw_step(self._random.choice(["tool", "quick"]), layout)
        has_lookup = kind in ("checked", "residue")
        detects_conflicts = has_lookup or kind in ("no_lookup", "deduplicated")
        return Step(
            name="",
            kind=kind,
            faults=self._draw_faults(_CALL_FAULTS[kind]),
            undo_faults=self._draw_faults(_SPECIAL_UNDO_FAULTS if detects_conflicts else []),
            lookup_faults=self._draw_faults(get_args(LookupFault) if has_lookup else []),
            existing=self._choose(Existing, 0.1) if has_lookup or kind == "no_lookup" else None,
            is_stolen=detects_conflicts and self._chance(0.1),
            is_caught=self._chance(0.5),
            timeout=1 if self._chance(0.1) else None,
            can_be_quick=self._chance(0.67),
        )

    def _draw_faults(self, faults: Sequence[Any]) -> list[Any]:
        return (
            self._random.choices(faults, k=self._random.randint(1, 3))
            if faults and self._chance(0.35)
            else []
        )
