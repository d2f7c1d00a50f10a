"""Scenarios as data, shared by the generator, the workflows and the oracle.

Names nest: scenario `n7` has the workflow `n7-a`, which has the saga `n7-a-0`, which has the step `n7-a-0-2`.
"""

import re
from typing import Literal, TypeAlias

from pydantic import BaseModel
from temporalio.exceptions import ActivityError, ApplicationError, RetryState

PlainKind: TypeAlias = Literal["tool", "quick", "undoable", "remote"]
"""Steps that create an item and have a lookup."""

WriteKind: TypeAlias = Literal["set", "set_locked", "pay"]
"""Steps that write a shared record, `pay` without conflict detection."""

SpecialKind: TypeAlias = Literal[
    "checked", "residue", "no_lookup", "deduplicated", "threaded", "irreversible", "read_only"
]
"""Tools with other declarations, drawn only with an operator. The first three record a before-image."""

StepKind: TypeAlias = Literal[PlainKind, WriteKind, SpecialKind]

ProviderKind: TypeAlias = Literal[
    "keys",
    "get or create",
    "counter",
    "several writes",
    "lagging reads",
    "slow undo",
    "retrying client",
    "error values",
    "other account",
    "keyless undo",
    "keyless undo, no lookup",
    "business key",
    "business key, no lookup",
    "pending",
    "pending, no keys",
]
"""The provider of an `undoable` step, as in tests/system/providers. By default it has no keys."""

SHARING_PROVIDERS = ("get or create", "several writes")
"""These take no key, and return the item that exists."""

KEYLESS_UNDO_PROVIDERS: tuple[ProviderKind, ...] = ("keyless undo", "keyless undo, no lookup")
"""These refund again each time that they are asked to."""

BUSINESS_KEY_PROVIDERS: tuple[ProviderKind, ...] = ("business key", "business key, no lookup")
"""These take one payment for each scenario, and return it to every later call, even after its refund."""

PENDING_PROVIDERS: tuple[ProviderKind, ...] = ("pending", "pending, no keys")
"""These create an item as pending. A call polls once, and fails if the item is not confirmed yet."""

PARTIAL_PROVIDERS: tuple[ProviderKind, ...] = ("several writes", *PENDING_PROVIDERS)
"""Their lookups say whether the work is complete."""

NEVER_CONFIRMED = 1000

PendingEnd: TypeAlias = Literal["confirmed", "declined", "confirmed at decision"]
"""How a pending effect ends. An operator waits for the first two, and the last comes just before their decision."""

PENDING_ALERT_SECONDS = 15
"""How long the model's workers let a pivot be pending before they alert."""

NetworkFault: TypeAlias = Literal["error", "lost request", "lost response", "late call"]
Bug: TypeAlias = Literal["exit", "cancelled", "circular cause", "stop iteration"]
"""What a tool raises after its effect."""

CallFault: TypeAlias = Literal[
    NetworkFault,
    Bug,
    "rejected",
    "busy",
    "slow",
    "hang",
    "late call and hang",
    "invalid result",
    "lone surrogate",
]
NetworkUndoFault: TypeAlias = Literal["error", "lost request", "lost response", "down until alert"]
SpecialUndoFault: TypeAlias = Literal["slow", "conflict", "rejected", "exit", "exception group"]
UndoFault: TypeAlias = Literal[NetworkUndoFault, SpecialUndoFault, "late call"]
LookupFault: TypeAlias = Literal["unknown", "lost response", "stale"]
PERMANENT_FAULTS = ("error", "down until alert")

Existing: TypeAlias = Literal["as requested", "conflicting"]
FlatGrouping: TypeAlias = Literal["sequence", "concurrent", "savepoint", "savepoint with exception", "child"]
Grouping: TypeAlias = Literal[FlatGrouping, "task group", "alternative", "rejected alternative"]
OwnUndo: TypeAlias = Literal["by name", "by handle", "plain call"]
"""How the workflow undoes one step: with `saga.undo`, or by calling its compensation."""

WorkKind: TypeAlias = Literal[
    "activity",
    "child",
    "read-only activity",
    "timer",
    "wait",
    "failing activity",
    "error",
    "exception",
    "rollback",
]
"""What a workflow does besides its steps. None of its calls has an undo."""

UNDECLARED_CALLS: dict[WorkKind, str] = {
    "activity": "ship_parcel",
    "child": "DeliverParcel",
    "failing activity": "send_mail",
}
READ_ONLY_CALL = "check_stock"
FAILING_WORK: tuple[WorkKind, ...] = ("failing activity", "error", "exception", "rollback")
"""After a plain commit, these undo the saga if they happen in its block."""

Ending: TypeAlias = Literal["commit", "failure", "rollback", "no commit", "caught exception"]
Shape: TypeAlias = Literal["one saga", "plan", "keyed sequence", "signal handlers", "update handlers"]
Layout: TypeAlias = Literal["single", "split", "regional"]
"""Also the name of the workflow's task queue."""

Neighbour: TypeAlias = Literal["concurrent saga", "interleaved saga", "restart", "outside writer"]
BasicInterruption: TypeAlias = Literal["cancel", "terminate", "reset", "signal"]
Interruption: TypeAlias = Literal[BasicInterruption, "timeout", "rollback"]
"""After a `signal` the block rolls itself back. In a `rollback`, a signal's handler does, and the block continues."""

Timing: TypeAlias = Literal["before effect", "after effect", "concurrent"]
LateReset: TypeAlias = Literal["after close", "after recovery"]
Outage: TypeAlias = Literal[
    "worker kill",
    "worker restart",
    "deploy",
    "database crash",
    "database failover",
    "temporal crash",
    "double crash",
]
"""In a `double crash`, Temporal and the database are down together."""

Locking: TypeAlias = Literal["declared", "step"]

Outcome: TypeAlias = Literal[
    "committed", "undone", "incomplete", "abandoned", "taken over", "out of time", "unknown"
]
"""What a caller learned. An `abandoned` saga is undone later. An `unknown` one may have made a final commit."""

ID_SUFFIXES = ("", ", ", '{"a": 1}', "\\", "/", "\n", "ä" * 80)
OTHER_REGION_QUEUE = "other-region"
SERVICE_QUEUE = "service"
"""Served by a worker without the plugin."""


class Step(BaseModel):
    """A step and its faults. Each fault affects one call in turn, except that a permanent one stays.

    Attributes:
        existing: Another party's item that has the step's name from the start.
        is_stolen: Whether another party takes the item over just before its compensation.
        is_caught: Whether the workflow continues if the step fails without an effect.
        timeout: Seconds after which the workflow continues without the step.
        can_be_quick: If False, the step is an ordinary activity even if its tool is quick.
        is_local: Whether the workflow calls an `undoable` activity, and any compensation of it, as a local activity.
        fails_halfway: Whether the first call stops after some of its writes.
        pending_reads: How many polls and lookups find the effect pending before the provider confirms it.
        pending_end: Without it, the last of those reads confirms the effect, and an operator may come first.
        has_random_argument: Whether the workflow passes the name with a space and a new `uuid4()` after it.
        repeats: The step of an earlier saga whose name this call passes instead of its own, so that both are equal.
        is_reopened: Whether an operator who resolves or waives the step withdraws that decision once.
        changes_account: Whether the workers reach another account after the call, until an operator corrects that.
    """

    name: str
    kind: StepKind
    value: str = ""
    queue: str | None = None
    faults: list[CallFault] = []
    undo_faults: list[UndoFault] = []
    lookup_faults: list[LookupFault] = []
    existing: Existing | None = None
    is_stolen: bool = False
    is_caught: bool = False
    timeout: float | None = None
    can_be_quick: bool = True
    is_local: bool = False
    provider: ProviderKind | None = None
    fails_halfway: bool = False
    changes_account: bool = False
    is_reopened: bool = False
    repeats: str | None = None
    pending_reads: int = 0
    pending_end: PendingEnd | None = None
    has_random_argument: bool = False

    @property
    def has_few_attempts(self) -> bool:
        """Whether the call gives up early, so that its confirmation can come too late."""
        return self.pending_reads > 2

    @property
    def can_stay_pending(self) -> bool:
        """Whether the step can fail because its effect is not confirmed."""
        return self.has_few_attempts or self.provider == "pending, no keys"

    @property
    def has_lookup(self) -> bool:
        """Whether the engine can ask the provider about the step."""
        is_blind = self.kind in ("no_lookup", "deduplicated", "threaded", "irreversible")
        return not (is_blind or "no lookup" in (self.provider or ""))

    @property
    def is_optional(self) -> bool:
        """Whether the workflow can pass the step although it has no effect."""
        return bool(self.is_caught or self.timeout or self.existing or self.kind == "read_only")

    @property
    def has_faults(self) -> bool:
        """Whether the provider does anything but serve the step's calls."""
        is_disturbed = self.existing or self.is_stolen or self.fails_halfway or self.changes_account
        return bool(
            self.faults or self.undo_faults or self.lookup_faults or self.pending_reads or is_disturbed
        )


class Work(BaseModel):
    """Something that is not a step. Its name is its saga's, followed by `-w` and a number."""

    name: str
    kind: WorkKind


class Group(BaseModel):
    """Steps and child sagas that run together.

    A `savepoint` is always rolled back. An `alternative` is a savepoint that is rolled back if it fails or is
    rejected, and then its `fallback` runs. An activity's failure counts only with `catches_activity_errors`.
    With `own_undo`, the workflow undoes a savepoint's only step itself.
    The `work` follows the group, except that a child saga with a block does it before its own commit.
    """

    kind: Grouping
    members: list[Step | Group]
    fallback: list[Step] = []
    queue: str | None = None
    continues_as_new: bool = False
    own_undo: OwnUndo | None = None
    catches_activity_errors: bool = False
    work: list[Work] = []

    @property
    def steps(self) -> list[Step]:
        """All steps, including those of child sagas and the fallback."""
        nested = ([member] if isinstance(member, Step) else member.steps for member in self.members)
        return [step for steps in nested for step in steps] + self.fallback

    @property
    def is_savepoint(self) -> bool:
        """Whether the block can undo the members and continue."""
        return "savepoint" in self.kind or "alternative" in self.kind

    @property
    def committable_steps(self) -> list[Step]:
        """The steps that are not always rolled back."""
        if "savepoint" in self.kind:
            return []
        return self.fallback if self.kind == "rejected alternative" else self.steps


class SagaProgram(BaseModel):
    """One saga block, and the work that follows its commit inside the block and after it.

    Attributes:
        pivot: The only step of one of its groups. No earlier step has the same tool.
        starts_run: Whether the workflow continues as new before the block.
        waits_for_operator: Whether the workflow waits after the block until its sagas up to this one have ended.
        undoes_last_step: Whether the workflow calls `saga.undo` after its commit. Only the cuts draw and judge that.
    """

    name: str
    groups: list[Group]
    ending: Ending
    key: str | None = None
    is_final: bool = False
    locks: list[str] = []
    waits_for_neighbour: bool = False
    parallel_undo: bool = False
    after_commit: list[Work] = []
    after_block: list[Work] = []
    pivot: Step | None = None
    once: bool = False
    starts_run: bool = False
    waits_for_operator: bool = False
    undoes_last_step: bool = False

    @property
    def later_work(self) -> list[Work]:
        """The work that follows the commit."""
        return self.after_commit + self.after_block

    @property
    def work(self) -> list[Work]:
        """All work, in the order in which it runs."""
        return [work for group in self.groups for work in group.work] + self.later_work

    @property
    def can_commit(self) -> bool:
        """Whether the block keeps its steps if nothing disturbs it."""
        is_undone = not self.is_final and any(work.kind in FAILING_WORK for work in self.after_commit)
        return self.ending == "commit" and not is_undone

    @property
    def steps(self) -> list[Step]:
        """All steps."""
        return [step for group in self.groups for step in group.steps]

    @property
    def kept_steps(self) -> set[str]:
        """The names of the steps whose effects a commit must keep."""
        certain = (group for group in self.groups if group.kind != "alternative")
        return {step.name for group in certain for step in group.committable_steps if not step.is_optional}

    @property
    def is_repeatable(self) -> bool:
        """Whether a reset run completes on stored results. A step that failed or was undone has none."""
        return (
            self.can_commit
            and self.kept_steps == {step.name for step in self.steps}
            and all(group.kind != "task group" for group in self.groups)  # its steps can swap their numbers
            and not any(work.kind in FAILING_WORK for work in self.later_work)
        )

    @property
    def committable_steps(self) -> set[str]:
        """The names of the steps whose effects a commit may keep."""
        return {step.name for group in self.groups for step in group.committable_steps}

    @property
    def continues_as_new(self) -> bool:
        """Whether the saga spans several runs."""
        return any(group.continues_as_new for group in self.groups)


class Program(BaseModel):
    """A workflow's input. `outcomes` carries results across continue-as-new.

    With a `retry`, the workflow fails after its sagas, and its second attempt runs that program.
    """

    shape: Shape | Literal["sequence"]
    layout: Layout
    sagas: list[SagaProgram]
    catches_failures: bool = True
    outcomes: dict[str, Outcome] = {}
    retry: Program | None = None


class Scenario(BaseModel):
    """A workflow, possibly a second one, and what happens to them.

    The interruption and the outage happen at the provider's call number `at_call`. The provider holds that call,
    before or after applying it, unless the `timing` is concurrent. Only then do lookups count as calls.

    Attributes:
        at_work: The name of the work at which they happen instead.
        is_retried: Whether Temporal starts the `restart` neighbour, as a retry of the first workflow.
        reset_to: Selects the workflow task to which a reset returns.
        decisions: Selects, in turn, what an operator decides about unresolved steps. If empty, there is no operator.
        id_suffix: Unusual characters in the first workflow's ID.
        is_encrypted: Whether no alert, history or row of the ledger may show a request.
    """

    name: str
    first: Program
    second: Program | None = None
    neighbour: Neighbour | None = None
    locking: Locking | None = None
    interruption: Interruption | None = None
    outage: Outage | None = None
    at_call: int = 1
    at_work: str | None = None
    is_retried: bool = False
    timing: Timing = "before effect"
    reset_to: int = 0
    late_reset: LateReset | None = None
    has_operator_undo: bool = False
    decisions: list[int] = []
    id_suffix: str = ""
    is_encrypted: bool = False

    @property
    def sagas(self) -> list[SagaProgram]:
        """The sagas of both workflows."""
        return self.first.sagas + (self.second.sagas if self.second else [])

    @property
    def steps(self) -> dict[str, Step]:
        """All steps by name."""
        return {step.name: step for saga in self.sagas for step in saga.steps}

    @property
    def work(self) -> dict[str, Work]:
        """All work by name."""
        return {work.name: work for saga in self.sagas for work in saga.work}


def get_scenario_name(name: str) -> str:
    """Return the scenario to which a workflow, saga or step belongs."""
    return name.partition("-")[0]


def find_step_names(data: object) -> list[str]:
    """Return the names of the steps that a summary or a stored request mentions."""
    return re.findall(r"n\d+-\w-\d+-\d+", str(data))


def build_request(step: Step) -> dict[str, str]:
    """Return the arguments of a step's tool."""
    record = {"record": f"{get_scenario_name(step.name)}-record", "value": step.value}
    return {"step": step.name} | (record if step.value else {})


def has_run_out_of_time(error: BaseException | None) -> bool:
    """Return whether a saga was given up because Temporal would retry no activity past the workflow's timeout."""
    if not isinstance(error, ApplicationError) or error.type != "SagaTakenOver":
        return False
    cause = error.__cause__
    return isinstance(cause, ActivityError) and cause.retry_state is RetryState.TIMEOUT


def classify_failure(error: BaseException | None) -> Outcome:
    """Return what a block's error means to its caller."""
    if has_run_out_of_time(error):
        return "out of time"
    special: dict[str, Outcome] = {"UndoIncomplete": "incomplete", "SagaTakenOver": "taken over"}
    return special.get(getattr(error, "type", ""), "undone")
