"""Scenarios as data, shared by the generator, the workflows and the oracle.

Names nest: scenario `n7` has the workflow `n7-a`, which has the saga `n7-a-0`, which has the step `n7-a-0-2`.
"""

from typing import Literal, TypeAlias

from pydantic import BaseModel

StepKind: TypeAlias = Literal["tool", "quick", "undoable", "remote", "set", "set_locked", "pay"]
"""The first four create an item. The others write a shared record, `pay` without conflict detection."""

CallFault: TypeAlias = Literal["error", "lost request", "lost response", "late call"]
UndoFault: TypeAlias = Literal["error", "lost request", "lost response", "down until alert"]
Grouping: TypeAlias = Literal["sequence", "concurrent", "savepoint", "savepoint with exception", "child"]
Ending: TypeAlias = Literal["commit", "failure", "rollback", "no commit", "caught exception"]
Shape: TypeAlias = Literal["one saga", "plan", "keyed sequence", "signal handlers", "update handlers"]
Layout: TypeAlias = Literal["single", "split", "regional"]
"""Also the name of the workflow's task queue."""

Neighbour: TypeAlias = Literal["concurrent saga", "interleaved saga", "restart", "outside writer"]
Interruption: TypeAlias = Literal["cancel", "terminate", "reset", "signal"]
Outage: TypeAlias = Literal["worker kill", "deploy", "database crash", "database failover"]
Locking: TypeAlias = Literal["declared", "step"]

Outcome: TypeAlias = Literal["committed", "undone", "incomplete", "abandoned", "taken over", "unknown"]
"""What a caller learned. An `abandoned` saga is undone later. An `unknown` one may have made a final commit."""

OTHER_REGION_QUEUE = "other-region"
SERVICE_QUEUE = "service"
"""Served by a worker without the plugin."""


class Step(BaseModel):
    """A step and its faults. An `error` is permanent; a lost or late message affects only the first call."""

    name: str
    kind: StepKind
    value: str = ""
    queue: str | None = None
    fault: CallFault | None = None
    undo_fault: UndoFault | None = None


class Group(BaseModel):
    """Steps that run together. A savepoint is always rolled back."""

    kind: Grouping
    steps: list[Step]
    queue: str | None = None
    continues_as_new: bool = False


class SagaProgram(BaseModel):
    """One saga block."""

    name: str
    groups: list[Group]
    ending: Ending
    key: str | None = None
    is_final: bool = False
    locks: list[str] = []
    waits_for_neighbour: bool = False

    @property
    def steps(self) -> list[Step]:
        """All steps."""
        return [step for group in self.groups for step in group.steps]

    @property
    def kept_steps(self) -> set[str]:
        """The names of the steps that a commit keeps."""
        return {step.name for group in self.groups if "savepoint" not in group.kind for step in group.steps}


class Program(BaseModel):
    """A workflow's input. `outcomes` carries results across continue-as-new."""

    shape: Shape
    layout: Layout
    sagas: list[SagaProgram]
    catches_failures: bool = True
    outcomes: dict[str, Outcome] = {}


class Scenario(BaseModel):
    """A workflow, possibly a second one, and what happens to them.

    The provider holds its call number `at_call`, before or after applying it, during the interruption and the outage.
    """

    name: str
    first: Program
    second: Program | None = None
    neighbour: Neighbour | None = None
    locking: Locking | None = None
    interruption: Interruption | None = None
    outage: Outage | None = None
    at_call: int = 1
    is_before_effect: bool = True
    reset_to: int = 0
    has_operator_undo: bool = False

    @property
    def sagas(self) -> list[SagaProgram]:
        """The sagas of both workflows."""
        return self.first.sagas + (self.second.sagas if self.second else [])

    @property
    def steps(self) -> dict[str, Step]:
        """All steps by name."""
        return {step.name: step for saga in self.sagas for step in saga.steps}


def get_scenario_name(name: str) -> str:
    """Return the scenario to which a workflow, saga or step belongs."""
    return name.partition("-")[0]


def build_request(step: Step) -> dict[str, str]:
    """Return the arguments of a step's tool."""
    record = {"record": f"{get_scenario_name(step.name)}-record", "value": step.value}
    return {"step": step.name} | (record if step.value else {})


def classify_failure(error: BaseException | None) -> Outcome:
    """Return what a block's error means to its caller."""
    special: dict[str, Outcome] = {"UndoIncomplete": "incomplete", "SagaTakenOver": "taken over"}
    return special.get(getattr(error, "type", ""), "undone")
