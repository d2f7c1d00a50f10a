"""Draws one saga with a pivot, or a series of them with keys, locks and a neighbour. They make no undeclared call."""

import random
from typing import Any, get_args

from tests.system.model.extensions import make_pending
from tests.system.model.scenarios import (
    ID_SUFFIXES,
    NEVER_CONFIRMED,
    CallFault,
    Group,
    Grouping,
    Layout,
    Locking,
    NetworkFault,
    PendingEnd,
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
    return _Generator(f"pivot/{seed}", f"n0{seed}").draw_scenario()


def draw_series(seed: int, sagas: int) -> list[Scenario]:
    """Return `n00<seed>` and the following scenarios, with at least this many sagas in all."""
    drawn: list[Scenario] = []
    while sum(len(scenario.sagas) for scenario in drawn) < sagas:
        number = seed + len(drawn)
        drawn.append(_SeriesGenerator(f"series/{number}", f"n00{number}").draw_scenario())
    return drawn


class _Generator:
    def __init__(self, seed: str, name: str) -> None:
        self._random, self._name = random.Random(seed), name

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
        if not is_reversible and self._chance(0.2):  # only an operator's decision leads to this undo
            step.undo_faults = [self._choose("lost response", "error")]
        return step


class _SeriesGenerator(_Generator):
    """Its sagas are shorter and are more often left unfinished, because what matters here is the next saga."""

    def draw_scenario(self) -> Scenario:
        scenario = self._draw_series()
        if self._chance(0.3):
            self._stop_last_saga(scenario)
        for step in scenario.steps.values():  # only `resume` avoids computing an argument again
            step.has_random_argument = scenario.interruption != "reset" and self._chance(0.5)
        return scenario

    def _stop_last_saga(self, scenario: Scenario) -> None:
        """Otherwise `resume` would seldom have a saga that it can continue."""
        sagas = scenario.first.sagas = scenario.first.sagas[: self._choose(1, 1, 2)]
        for saga in sagas:
            saga.ending = "commit"
        last, extra = sagas[-1], self._draw_later_group()
        assert last.pivot
        for number, step in enumerate(extra.steps, len(last.steps)):
            step.name = f"{last.name}-{number}"
        last.groups.append(extra)
        last.waits_for_operator, scenario.second, scenario.neighbour = False, None, None
        scenario.interruption, scenario.decisions[:2] = self._choose("cancel", "terminate"), [2, 3]
        scenario.at_call = self._random.randint(
            list(scenario.steps).index(last.pivot.name) + 1, len(scenario.steps)
        )

    def _draw_series(self) -> Scenario:
        shape = self._choose(*["sequence"] * 4, "update handlers", "signal handlers")
        neighbour = self._choose(None, None, "concurrent saga", "restart")
        is_locked = neighbour == "concurrent saga" or self._chance(0.25)
        locking = self._choose(*get_args(Locking)) if is_locked else None
        layout = self._choose(*get_args(Layout))
        sagas = [self._draw_member(f"a-{number}", locking) for number in range(self._random.randint(2, 3))]
        keyed_share = self._choose(0, 0, 0.5, 1) if shape == "sequence" else 1
        for number, saga in enumerate(sagas):
            saga.key = f"k{number}" if self._chance(keyed_share) else None
            saga.once = bool(saga.key) and self._chance(0.5)
            saga.waits_for_operator = self._chance(0.25)
            saga.starts_run = shape == "sequence" and self._chance(0.45 if number else 0.15)
            saga.groups[0].continues_as_new = shape == "sequence" and self._chance(0.1)
        other = self._draw_member("b-0", locking)
        other.key, other.once = sagas[0].key, sagas[0].once
        return Scenario(
            name=self._name,
            first=Program(shape=shape, layout=layout, sagas=sagas),
            second=Program(shape="sequence", layout=layout, sagas=[other]) if neighbour else None,
            neighbour=neighbour,
            locking=locking,
            interruption=self._choose("cancel", "terminate", "reset", None, None, None),
            at_call=self._random.randint(2, sum(len(saga.steps) for saga in sagas)),
            # A concurrent reset could reach a run that has just continued as new, and so repeat the next run's sagas.
            timing=self._choose("before effect", "after effect"),
            reset_to=self._random.randrange(60),
            decisions=[self._random.randrange(60) for _ in range(5)],
            id_suffix=self._choose(*ID_SUFFIXES),
            is_encrypted=self._chance(0.5),
        )

    def _draw_member(self, name: str, locking: Locking | None) -> SagaProgram:
        pivot = self._draw_slow_payment() if self._chance(0.25) else self._draw_step(0.25)
        earlier = self._draw_earlier_group(pivot)
        if locking:
            write = Step(name="", kind="set_locked" if locking == "step" else "set", value=name)
            earlier = Group(kind="sequence", members=[write])
        slow = Group(kind="sequence", members=[self._draw_slow_payment()])
        later = self._choose([], [], [self._draw_later_group()], [slow])
        saga = SagaProgram(
            name=f"{self._name}-{name}",
            groups=[earlier, Group(kind="sequence", members=[pivot]), *later],
            ending=self._choose(*["commit"] * 8, "failure", "failure", "rollback", "no commit"),
            is_final=self._chance(0.3),
            locks=[f"records/{self._name}-record"] if locking == "declared" else [],
            pivot=pivot,
        )
        for number, step in enumerate(saga.steps):
            step.name = f"{saga.name}-{number}"
        return saga

    def _draw_slow_payment(self) -> Step:
        step = Step(name="", kind="undoable", pending_end=self._choose(*get_args(PendingEnd)))
        make_pending(step, self._random)
        is_endless = step.pending_end == "confirmed at decision"
        step.pending_reads = NEVER_CONFIRMED if is_endless else self._random.randint(4, 8)
        return step
