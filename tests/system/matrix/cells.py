"""The cells of the matrix: which step meets which trouble, and what the provider does for it."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import StrEnum

from tests.support.faults import Fault


class Step(StrEnum):
    """A step of ProvisionEnvironment; the deployment goes to ECS or to a Docker engine."""

    BRANCH = "branch"
    BUCKET = "bucket"
    SCHEMA = "schema"
    SERVICE = "service"
    CONTAINER = "container"
    NOTIFICATION = "notification"


class Trouble(StrEnum):
    """What a step meets."""

    NONE = "no fault"
    REFUSED = "rejected before the effect"
    REFUSED_SECOND = "response lost, then rejected"
    DROPPED = "connection dropped after the effect"
    TIMED_OUT = "timeout after the effect"
    KILLED_BEFORE = "SIGKILL before the call"
    KILLED_DURING = "SIGKILL during the call"
    KILLED_AFTER = "SIGKILL after the call"
    STOPPED = "SIGSTOP past the step's timeout, then SIGCONT"
    CANCELLED = "cancelled during the call"
    LATE = "takes effect after the client disconnects"

    @property
    def strikes_the_worker(self) -> bool:
        """Whether the worker itself is killed or stopped."""
        return self in {Trouble.KILLED_BEFORE, Trouble.KILLED_DURING, Trouble.KILLED_AFTER, Trouble.STOPPED}

    @property
    def waits_at_the_gate(self) -> bool:
        """Whether something is done while the call stands at the gate."""
        return self.strikes_the_worker or self is Trouble.CANCELLED


FAULTS: dict[Trouble, list[Fault | None]] = {
    Trouble.NONE: [],
    Trouble.REFUSED: [Fault.REFUSE],
    Trouble.REFUSED_SECOND: [Fault.DROP_AFTER, Fault.REFUSE],
    Trouble.DROPPED: [Fault.DROP_AFTER],
    Trouble.TIMED_OUT: [Fault.HANG_AFTER],
    Trouble.KILLED_BEFORE: [Fault.HOLD],
    Trouble.KILLED_DURING: [Fault.HANG_BEFORE],
    Trouble.KILLED_AFTER: [Fault.HANG_AFTER],
    Trouble.STOPPED: [Fault.HOLD],
    Trouble.CANCELLED: [Fault.HANG_BEFORE],
    Trouble.LATE: [Fault.HANG_BEFORE],
}

MAIN_OPERATIONS = {
    Step.BRANCH: "create",
    Step.BUCKET: "create bucket",
    Step.SCHEMA: "migrate",
    Step.SERVICE: "create service",
    Step.CONTAINER: "create",
    Step.NOTIFICATION: "post",
}

LATE_SECONDS = 1.5
"""How long after the going of its client a late call acts; within what every tool's `late_for` allows for."""


@dataclass(frozen=True)
class Cell:
    """One saga that meets one trouble at one step.

    Attributes:
        step: Where.
        trouble: What.
        doomed: Whether the notification is refused in the end, so that all that came before has to be undone.
        operation: The provider's operation that meets the trouble; empty is the one that matters most.
        run: A word that keeps the names of two runs apart.
    """

    step: Step
    trouble: Trouble
    doomed: bool = False
    operation: str = ""
    run: str = "m"

    @property
    def name(self) -> str:
        """The name of everything that the saga makes, of its workflow and of its aliases."""
        words = [self.run, self.trouble.name.lower().replace("_", ""), self.step.value]
        words += self.operation.split()
        return "-".join([*words, "doomed" if self.doomed else "alone"])

    @property
    def deployment(self) -> Step:
        """Where this saga deploys to."""
        return Step.CONTAINER if self.step is Step.CONTAINER else Step.SERVICE


DOOMED_IN_SHORT = (Trouble.DROPPED, Trouble.TIMED_OUT, Trouble.LATE)
"""What these leave is also undone; with RESCIND_SOAK what every trouble leaves."""

REQUIRED_OUTCOMES = {
    # The lookup finds the first attempt's effect, so the retry that would be rejected is not needed.
    Cell(Step.BUCKET, Trouble.REFUSED_SECOND): "COMPLETED",
    # A worker that ran none of the earlier steps undoes them from the ledger's receipts.
    Cell(Step.SERVICE, Trouble.KILLED_BEFORE, doomed=True): "SagaUndone",
}
"""Cells for which it is not enough that the outcome is reported truthfully."""


def compact(*, engine: bool) -> list[Cell]:
    """A sample for `make trials`, in which every trouble and every step occurs."""
    cells = [
        Cell(Step.SERVICE, Trouble.NONE),
        Cell(Step.CONTAINER, Trouble.NONE),
        Cell(Step.NOTIFICATION, Trouble.REFUSED),
        *REQUIRED_OUTCOMES,
        *(Cell(step, Trouble.DROPPED, doomed=step is not Step.NOTIFICATION) for step in Step),
        Cell(Step.SERVICE, Trouble.TIMED_OUT),
        Cell(Step.BRANCH, Trouble.KILLED_BEFORE),
        Cell(Step.SCHEMA, Trouble.KILLED_DURING),
        Cell(Step.BUCKET, Trouble.KILLED_AFTER),
        Cell(Step.BRANCH, Trouble.STOPPED),
        Cell(Step.SERVICE, Trouble.CANCELLED),
        Cell(Step.SCHEMA, Trouble.LATE),
    ]
    return [cell for cell in cells if engine or cell.step is not Step.CONTAINER]


def every(*, engine: bool) -> list[Cell]:
    """Every trouble at every step, and what was recovered undone again; container cells only with an engine."""
    plain = [Cell(step, trouble) for trouble in Trouble for step in _steps(trouble, engine=engine)]
    return plain + list(_doomed(DOOMED_IN_SHORT, engine=engine))


def soak(*, engine: bool) -> list[Cell]:
    """Still more: each trouble followed by an undo too, and at every other request that a step is made of."""
    cells = [cell for cell in every(engine=engine) if not cell.doomed]
    cells += _doomed([trouble for trouble in Trouble if trouble is not Trouble.NONE], engine=engine)
    others = [(Step.BUCKET, "tag bucket"), (Step.SERVICE, "register")]
    others += [(Step.CONTAINER, "start")] if engine else []
    return cells + [
        Cell(step, trouble, doomed=doomed, operation=operation)
        for trouble in Trouble
        if trouble is not Trouble.NONE
        for step, operation in others
        for doomed in (False, True)
    ]


def _doomed(troubles: Iterable[Trouble], *, engine: bool) -> Iterator[Cell]:
    for trouble in troubles:
        for step in _steps(trouble, engine=engine):
            if step is not Step.NOTIFICATION:
                yield Cell(step, trouble, doomed=True)


def _steps(trouble: Trouble, *, engine: bool) -> list[Step]:
    if trouble is Trouble.NONE:
        return [Step.SERVICE, Step.CONTAINER] if engine else [Step.SERVICE]
    return [step for step in Step if engine or step is not Step.CONTAINER]
