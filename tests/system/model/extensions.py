"""Adds to a drawn scenario what can provoke an undo that nobody wanted.

The additions have random numbers of their own, so a seed keeps its steps.
"""

import random
from collections.abc import Sequence
from typing import get_args

from tests.system.model.scenarios import (
    BUSINESS_KEY_PROVIDERS,
    KEYLESS_UNDO_PROVIDERS,
    NEVER_CONFIRMED,
    PENDING_PROVIDERS,
    Group,
    Interruption,
    LateReset,
    Program,
    SagaProgram,
    Scenario,
    Step,
    UndoFault,
    Work,
    WorkKind,
)

_VARIATION, _PENDING_VARIATION = 9, 4
"""Chosen so that the short run draws every value."""

_CALLS: list[WorkKind] = ["activity", "activity", "child", "read-only activity"]
_WAITS: list[WorkKind] = ["timer", "wait"]
_UNKNOWN_OUTCOMES: list[UndoFault] = ["lost response", "lost response", "late call", "lost request"]


def extend_scenario(scenario: Scenario) -> Scenario:
    """Change the scenario in place, and return it. A plan has only steps, so it stays as it is."""
    if scenario.first.shape != "plan":
        _Extender(scenario).extend()
    return scenario


def make_pending(step: Step, numbers: random.Random) -> None:
    """Give the step a provider that confirms its effect during the retries, after them, or never."""
    step.kind, step.provider = "undoable", numbers.choice(PENDING_PROVIDERS)
    step.pending_reads = numbers.choice([1, 1, 2, 3, 4, 5, 6, NEVER_CONFIRMED, NEVER_CONFIRMED])


class _Extender:
    def __init__(self, scenario: Scenario) -> None:
        self._scenario, self._random = scenario, random.Random(f"{scenario.name}/extended/{_VARIATION}")
        self._program = scenario.first
        self._continues_as_new = any(saga.continues_as_new for saga in scenario.sagas)

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def extend(self) -> None:
        scenario = self._scenario
        is_alone = not (scenario.neighbour or scenario.locking or scenario.decisions)
        if is_alone and "handlers" not in self._program.shape and self._chance(0.7):
            self._add_restart()
        for step in self._list_steps(self._program):
            self._vary_step(step)
        if self._chance(0.6):
            for saga in self._program.sagas:
                self._add_work(saga)
        if self._program.shape == "one saga" and self._program.sagas[0].is_repeatable and self._chance(0.4):
            self._reset_while_sealed(self._program.sagas[0])
        elif scenario.work and self._chance(0.75):
            self._interrupt_work()
        elif scenario.interruption and self._chance(0.2):
            scenario.interruption = self._draw_interruption()
        if scenario.second and scenario.neighbour == "restart":
            self._vary_restart(scenario.second)
        self._vary_late_reset()
        self._add_pending_steps()

    def _add_pending_steps(self) -> None:
        numbers = random.Random(f"{self._scenario.name}/pending/{_PENDING_VARIATION}")
        for step in self._list_steps(self._program):
            is_plain = step.kind in ("tool", "quick", "undoable") and not step.provider
            if is_plain and numbers.random() < 0.15:
                make_pending(step, numbers)

    def _vary_late_reset(self) -> None:
        scenario = self._scenario
        can_reset_late = self._program.shape == "one saga" and not (
            scenario.neighbour or scenario.has_operator_undo or self._continues_as_new
        )
        if scenario.interruption == "timeout":  # the new run could time out although its saga is committed
            scenario.late_reset = None
        elif (
            can_reset_late
            and self._program.sagas[0].can_commit
            and not scenario.decisions
            and self._chance(0.5)
        ):
            scenario.late_reset = self._random.choice(get_args(LateReset))

    def _list_steps(self, program: Program) -> list[Step]:
        """List the steps whose kind can change. A group's own undo depends on it."""
        groups = [group for saga in program.sagas for group in saga.groups if not group.own_undo]
        return [step for group in groups for step in group.steps]

    def _vary_step(self, step: Step) -> None:
        step.is_reopened = bool(self._scenario.decisions) and self._chance(0.4)
        if step.kind in ("tool", "undoable") and not step.provider and self._chance(0.5):
            step.kind, step.provider = "undoable", self._random.choice(KEYLESS_UNDO_PROVIDERS)
            if self._chance(0.7):
                step.undo_faults = self._random.choices(_UNKNOWN_OUTCOMES, k=self._random.randint(1, 2))

    def _add_work(self, saga: SagaProgram) -> None:
        """The child of a `child` group does that group's work, and only the root's history is watched for waits."""
        count = 0

        def draw(kinds: Sequence[WorkKind]) -> list[Work]:
            nonlocal count
            count += 1
            return [Work(name=f"{saga.name}-w{count}", kind=self._random.choice(kinds))]

        for group in saga.groups:
            if self._chance(0.35):
                group.work = draw(_CALLS if group.kind == "child" else _CALLS + _WAITS)
        if saga.ending != "commit":
            return
        if self._chance(0.6):
            saga.after_commit = draw(_CALLS + _WAITS)
        if self._chance(0.3):  # a `rollback` that directly follows the commit may still withdraw it
            rollback: list[WorkKind] = ["rollback"] if saga.after_commit else []
            saga.after_commit += draw(["failing activity", "error", "exception", *rollback])
        if saga.can_commit and self._chance(0.6):
            saga.after_block = draw(_CALLS + _WAITS)
            saga.after_block += draw(["failing activity", "error"]) if self._chance(0.2) else []

    def _reset_while_sealed(self, saga: SagaProgram) -> None:
        scenario = self._scenario
        saga.after_block = [Work(name=f"{saga.name}-w0", kind=self._random.choice(_CALLS + _WAITS))]
        scenario.interruption, scenario.at_work, scenario.has_operator_undo = (
            "reset",
            saga.after_block[0].name,
            False,
        )
        # A reset must often return to before a step.
        scenario.reset_to = self._random.choice([0, scenario.reset_to])

    def _interrupt_work(self) -> None:
        scenario = self._scenario
        visible = [
            work for work in scenario.work.values() if work.kind not in ("error", "exception", "rollback")
        ]
        if not visible:
            return
        scenario.at_work = max(
            self._random.choices(visible, k=2), key=visible.index
        ).name  # late ones matter most
        is_after_block = any(scenario.work[scenario.at_work] in saga.after_block for saga in scenario.sagas)
        scenario.interruption = "reset" if is_after_block and self._chance(0.4) else self._draw_interruption()

    def _draw_interruption(self) -> Interruption:
        kinds: list[Interruption] = ["cancel", "terminate", "reset", "cancel", "terminate", "timeout"]
        # The run after a continue-as-new would begin a new saga with the remaining steps.
        rollbacks: list[Interruption] = [] if self._continues_as_new else ["rollback", "rollback"]
        return self._random.choice(kinds + rollbacks)

    def _add_restart(self) -> None:
        """Run the same steps again without faults, as a caller does after a failure."""
        scenario = self._scenario
        text = self._program.model_dump_json().replace(f"{scenario.name}-a-", f"{scenario.name}-b-")
        scenario.neighbour, scenario.second = "restart", Program.model_validate_json(text)
        for saga in scenario.second.sagas:
            saga.ending = "commit"
            for step in saga.steps:
                step.faults, step.undo_faults = [], []

    def _vary_restart(self, second: Program) -> None:
        scenario, programs = self._scenario, (self._program, second)
        can_retry = second.shape in ("one saga", "keyed sequence") and not self._continues_as_new
        if can_retry and scenario.interruption not in ("reset", "signal") and self._chance(0.7):
            scenario.is_retried, scenario.has_operator_undo, second.layout = True, False, self._program.layout
            for program in programs:
                program.shape = "keyed sequence"  # a workflow with a retry policy needs keys
                for number, saga in enumerate(program.sagas):
                    saga.key, saga.is_final = f"k{number}", True
        if self._chance(0.6):
            self._add_business_key(programs)

    def _add_business_key(self, programs: Sequence[Program]) -> None:
        """Both runs pay first, with the same key. The first is undone, or they would share a payment that stands."""
        provider = self._random.choice([*BUSINESS_KEY_PROVIDERS, "business key, no lookup"])
        for saga in (program.sagas[0] for program in programs):
            step = Step(name=f"{saga.name}-{len(saga.steps)}", kind="undoable", provider=provider)
            saga.groups.insert(0, Group(kind="sequence", members=[step]))
        first, second = (program.sagas[0] for program in programs)
        second.ending, second.steps[0].repeats = "commit", first.steps[0].name
        if first.ending == "commit":
            first.ending, first.after_commit, first.after_block = "failure", [], []
        if self._scenario.at_work not in self._scenario.work:
            self._scenario.at_work = None
