"""Draws one saga with a pivot. It has no neighbour, lock or undeclared call."""

import random
from typing import Any, get_args

from tests.system.model.extensions import make_pending
from tests.system.model.scenarios import (
    ID_SUFFIXES,
    CallFault,
    Group,
    Grouping,
    Layout,
    NetworkFault,
    Program,
    ProviderKind,
    SagaProgram,
    Scenario,
    Step,
    StepKind,
    Timing,
)

_KINDS: list[StepKind] = [
    *("tool", "quick", "remote", "checked", "residue", "deduplicated", "irreversible"),
    *("no_lookup", "no_lookup", "undoable", "undoable", "undoable"),
]
_PROVIDERS: list[ProviderKind] = [
    *("keys", "several writes", "lagging reads", "keyless undo", "keyless undo, no lookup"),
    *("pending", "pending"),
]
_TOOL_FAULTS: list[CallFault] = ["rejected", "busy", "slow", *get_args(NetworkFault)]
_EARLIER_GROUPS: list[Grouping] = ["sequence", "sequence", "sequence", "concurrent", "savepoint", "child"]
_LATER_GROUPS: list[Grouping] = [*["sequence"] * 4, "concurrent", "savepoint", "alternative"]


def draw_pivot_scenario(seed: int) -> Scenario:
    """Return the scenario `n0<seed>`."""
    return _Generator(seed).draw_scenario()


class _Generator:
    def __init__(self, seed: int) -> None:
        self._random, self._name = random.Random(f"pivot/{seed}"), f"n0{seed}"

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _choose(self, *values: Any) -> Any:
        return self._random.choice(values)

    def draw_scenario(self) -> Scenario:
        saga = self._draw_saga()
        assert saga.pivot
        program = Program(
            shape="one saga",
            layout=self._choose(*get_args(Layout)),
            sagas=[saga],
            catches_failures=self._chance(0.5),
        )
        return Scenario(
            name=self._name,
            first=program,
            interruption=self._choose("cancel", "terminate", "reset", None, None),
            at_call=self._random.randint(saga.steps.index(saga.pivot), len(saga.steps) + 1),
            timing=self._choose(*get_args(Timing)),
            reset_to=self._choose(0, self._random.randrange(60)),
            late_reset=self._choose("after recovery", None, None),
            decisions=[self._random.randrange(60) for _ in range(5)],
            id_suffix=self._choose(*ID_SUFFIXES),
        )

    def _draw_saga(self) -> SagaProgram:
        pivot = self._draw_step(0.45)
        earlier = [self._draw_earlier_group(pivot) for _ in range(self._random.randint(1, 2))]
        later = [self._draw_later_group() for _ in range(self._choose(0, 1, 1, 2, 2, 3))]
        saga = SagaProgram(
            name=f"{self._name}-a-0",
            groups=[*earlier, Group(kind="sequence", members=[pivot]), *later],
            ending=self._choose(*["commit"] * 12, "failure", "rollback", "no commit"),
            is_final=self._chance(0.3),
            parallel_undo=self._chance(0.3),
            pivot=pivot,
        )
        for number, step in enumerate(saga.steps):
            step.name = f"{saga.name}-{number}"
        return saga

    def _draw_earlier_group(self, pivot: Step) -> Group:
        kind, steps = self._choose(*_EARLIER_GROUPS), list[Step | Group]()
        while len(steps) < (2 if kind == "concurrent" else 1):
            step = self._draw_step(0.08, is_reversible=True)
            if (step.kind, step.provider) != (pivot.kind, pivot.provider):
                steps.append(step)
        return Group(kind=kind, members=steps)

    def _draw_later_group(self) -> Group:
        kind = self._choose(*_LATER_GROUPS)
        is_savepoint, count = (
            kind in ("savepoint", "alternative"),
            2 if kind in ("concurrent", "alternative") else 1,
        )
        group = Group(
            kind=kind, members=[self._draw_step(0.5, is_reversible=is_savepoint) for _ in range(count)]
        )
        if kind == "alternative":
            group.fallback, group.catches_activity_errors = [self._draw_step(0.3)], True
        if kind == "sequence" and group.steps[0].kind not in ("undoable", "remote"):
            group.steps[0].is_caught = self._chance(0.3)
        return group

    def _draw_step(self, fault_probability: float, *, is_reversible: bool = False) -> Step:
        kinds = [kind for kind in _KINDS if not (is_reversible and kind == "irreversible")]
        step = Step(name="", kind=self._choose(*kinds), can_be_quick=self._chance(0.5))
        step.provider = self._choose(*_PROVIDERS) if step.kind == "undoable" else None
        if step.provider == "pending":
            make_pending(step, self._random)
        step.fails_halfway = step.provider == "several writes" and self._chance(0.6)
        if self._chance(fault_probability):
            faults = get_args(NetworkFault) if step.kind in ("undoable", "remote") else _TOOL_FAULTS
            step.faults = self._random.choices([*faults, "error"], k=self._choose(1, 1, 2))
            if step.kind in ("checked", "residue") and self._chance(0.6):
                step.lookup_faults = self._random.choices(["unknown", "unknown", "lost response"], k=3)
        if not is_reversible and self._chance(0.2):  # only an operator's undo meets these
            step.undo_faults = [self._choose("lost response", "error")]
        return step
