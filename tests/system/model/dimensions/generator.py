"""Draws scenarios. Each has a seed of its own, so that it can be repeated alone."""

import itertools
import random
from collections.abc import Iterator
from typing import Any, get_args

from tests.system.model.dimensions.scenarios import (
    OTHER_REGION_QUEUE,
    CallFault,
    Ending,
    Group,
    Grouping,
    Interruption,
    Layout,
    Locking,
    Neighbour,
    Outage,
    Program,
    SagaProgram,
    Scenario,
    Shape,
    Step,
    StepKind,
    UndoFault,
)

DEFAULT_SEED = 730
"""Chosen so that the short run draws every value."""

SHORT_RUN_SAGAS = 24
SOAK_SAGAS = 1000


def draw_scenarios(seed: int) -> Iterator[Scenario]:
    """Yield the scenarios of this seed and the following ones."""
    return (_Generator(number).draw_scenario() for number in itertools.count(seed))


def draw_run(seed: int, sagas: int) -> list[Scenario]:
    """Draw at least this many sagas. Each outage happens once, and affects all scenarios that are then running."""
    drawn: list[Scenario] = []
    source = draw_scenarios(seed)
    while sum(len(scenario.sagas) for scenario in drawn) < sagas:
        drawn.append(next(source))
    outages = get_args(Outage)
    if len(drawn) >= len(outages):
        for scenario, outage in zip(random.Random(seed).sample(drawn, len(outages)), outages, strict=True):
            scenario.outage, scenario.at_call = outage, 1
    return drawn


class _Generator:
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
            interruption="terminate" if is_terminated else self._choose(Interruption, 0.55),
            at_call=self._random.randint(1, sum(len(saga.steps) for saga in first.sagas) + 1),
            is_before_effect=self._chance(0.5),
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
        kinds: list[StepKind] = ["tool", "quick"] if is_plan else ["tool", "quick", "undoable", "remote"]
        if self._chance(0.2):
            kinds = ["quick"]  # the whole saga can then run in one workflow task
        groups = [Group(kind="sequence", steps=[self._draw_step(self._random.choice(kinds), layout)])]
        for _ in range(self._random.randint(0, 2)):
            grouping: Grouping = "sequence" if is_plan else self._choose(Grouping)
            chosen = self._random.choices(kinds, k=2 if grouping == "concurrent" else 1)
            steps = [self._draw_step(kind, layout) for kind in chosen]
            groups.append(Group(kind=grouping, steps=steps))
        self._random.shuffle(groups)
        if write := self._draw_write(layout, is_plan=is_plan, is_first=is_first):
            self._random.choice(groups).steps.insert(0, write)
        for group in groups:
            if group.kind == "child" and all(step.kind in ("undoable", "remote") for step in group.steps):
                group.queue = self._draw_queue(layout)
        saga = SagaProgram(name=name, groups=groups, ending="commit")
        for number, step in enumerate(saga.steps):
            step.name = f"{name}-{number}"
        if not is_plan:
            saga.ending, saga.is_final = self._choose(Ending, 0.5) or "commit", self._chance(0.4)
            saga.locks = [f"records/{self._name}-record"] if self._locking == "declared" else []
            can_continue = "handlers" not in shape and groups[0].kind != "savepoint with exception"
            groups[0].continues_as_new = can_continue and self._chance(0.2)
        return saga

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
        undo_fault = self._choose(UndoFault, 0.2)
        return Step(
            name="",
            kind=kind,
            value=value,
            queue=self._draw_queue(layout) if kind == "undoable" else None,
            fault=self._choose(CallFault, 0.25),
            undo_fault=None if value and undo_fault == "error" else undo_fault,
        )

    def _draw_queue(self, layout: Layout) -> str | None:
        return OTHER_REGION_QUEUE if layout == "regional" and self._chance(0.7) else None
