"""Cross-step validation: dependency graph, stages, irreversible steps, resource conflicts and undo windows."""

from __future__ import annotations

import heapq
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypeAlias

from pydantic import JsonValue
from pydantic_core import to_json

from rescind.approvals import approvals_for
from rescind.contract._catalogue import AnyTool
from rescind.plans._catalogue_entry import is_final
from rescind.plans._parse import Read
from rescind.plans._plan import Arguments, Fault, Path, Problem, Step, problem

_NAMED = 5


@dataclass(slots=True)
class Fit:
    """Cross-step problems and warnings, and the execution stages as step indexes."""

    problems: list[Problem] = field(default_factory=list[Problem])
    warnings: list[Problem] = field(default_factory=list[Problem])
    stages: list[list[int]] = field(default_factory=list[list[int]])


@dataclass(frozen=True, slots=True)
class Graph:
    """The dependency graph. Steps are identified by their index in the plan.

    Attributes:
        needs: Direct dependencies of each step.
        order: A topological order, with ties broken by plan order.
        ancestors: Transitive dependencies of each step, as a bitset.
        descendants: Transitive dependents of each step, as a bitset.
    """

    needs: Sequence[frozenset[int]]
    order: Sequence[int]
    before: Sequence[int]
    after: Sequence[int]


def fit_problems(
    parsed: Read, dependencies: Graph, tools: Mapping[str, AnyTool], pre_approved: Collection[str] | None
) -> Fit:
    """Compute the stages and validate the steps against each other."""
    indexes, steps = list(parsed.steps), list(parsed.steps.values())
    alternatives = [_tried(step, tools) for step in steps]
    validator = _Together([("steps", index) for index in indexes], steps, alternatives, dependencies)
    analysis = Fit()
    traits = [_nature(calls) for calls in alternatives]
    analysis.stages = stages(dependencies, traits)
    analysis.problems += validator.meetings(analysis.stages)
    if parsed.frame is not None:
        analysis.problems += validator.pivots(traits, parsed.frame.points_of_no_return)
        analysis.problems += validator.windows(parsed.frame.undo_within)
    analysis.problems += validator.unapproved(pre_approved)
    analysis.warnings += validator.early(traits, analysis.stages)
    analysis.warnings += validator.same()
    return analysis


def _tried(step: Step, tools: Mapping[str, AnyTool]) -> list[tuple[Path, AnyTool, Arguments]]:
    return [(subpath, tools[name], arguments) for subpath, name, arguments in step.tries() if name in tools]


@dataclass(frozen=True, slots=True)
class Nature:
    """The properties that determine a step's stage.

    Attributes:
        is_irreversible: Whether the step or one of its fallbacks cannot be undone.
        may_fail: False if the step is retried until it succeeds.
    """

    is_final: bool
    may_fail: bool

    @property
    def is_pivot(self) -> bool:
        """Whether the step is irreversible and may fail."""
        return self.is_final and self.may_fail

    @property
    def comes_first(self) -> bool:
        """Whether the step may fail and can be undone, and so belongs before any irreversible step."""
        return self.may_fail and not self.is_final


def _nature(alternatives: Sequence[tuple[Path, AnyTool, Arguments]]) -> Nature:
    """Classify a step by its worst alternative. An unknown tool counts as reversible and able to fail."""
    return Nature(
        is_final=any(is_final(tool, arguments) for _, tool, arguments in alternatives),
        may_fail=not alternatives or not alternatives[0][1].retriable,
    )


def _writes(tool: AnyTool) -> bool:
    return not tool.read_only


def _is_undoable(tool: AnyTool) -> bool:
    return tool.is_reversible


Thing: TypeAlias = tuple[str, ...]
"""A hierarchical resource name. A container's path (a bucket) is a prefix of its contents' paths (objects)."""


@dataclass(frozen=True, slots=True)
class _Together:
    places: Sequence[Path]
    steps: Sequence[Step]
    tried: Sequence[Sequence[tuple[Path, AnyTool, Arguments]]]
    order: Graph

    def pivots(self, traits: Sequence[Nature], limit: int) -> Iterator[Problem]:
        """Report irreversible steps beyond the plan's limit."""
        pivots = [step for step, trait in enumerate(traits) if trait.is_pivot]
        for step in pivots[limit:]:
            message = (
                f"{self.steps[step].id} exceeds the plan's limit of {limit} irreversible step(s): if it fails, "
                f"{self._named(pivots[:limit]) or 'its partial effects'} cannot be undone"
            )
            remedy = f"Remove it, move it to a separate plan, or set points_of_no_return: {len(pivots)}"
            yield problem(Fault.POINTS_OF_NO_RETURN, self.places[step], message, remedy)

    def early(self, traits: Sequence[Nature], schedule: Sequence[Sequence[int]]) -> Iterator[Problem]:
        """Report irreversible steps that dependencies force ahead of steps that may fail."""
        for step, dependents in early(self.order, traits, schedule):
            message = (
                f"{self.steps[step].id} cannot be undone and runs before {self._named(dependents)}, which may fail. "
                "Its effect would then remain for an operator to resolve"
            )
            remedy = "Remove the dependency so that it runs last, or accept the risk"
            yield problem(Fault.EARLY_POINT_OF_NO_RETURN, self.places[step], message, remedy)

    def meetings(self, schedule: Sequence[Sequence[int]]) -> Iterator[Problem]:
        """Report unordered writes to one resource, and irreversible writes that break an earlier step's undo."""
        writes, undoable, earlier = Meetings(self._acting(_writes)), Meetings(self._acting(_is_undoable)), 0
        irreversible = self._acting(is_final)
        for stage in schedule:
            same_stage = bits(stage)
            for step in stage:
                before, after = self.order.before[step], self.order.after[step]
                unordered = writes.of(step) & same_stage & ~(before | after) & ((1 << step) - 1)
                if unordered:
                    yield self._no_order(step, numbers(unordered))
                overwritten = undoable.at(irreversible[step]) & (before | earlier)
                if overwritten:
                    yield self._takes_away(step, numbers(overwritten))
            earlier |= same_stage

    def _no_order(self, step: int, conflicts: list[int]) -> Problem:
        message = (
            f"{self.steps[step].id} changes the same resource as {self._named(conflicts)}, with no dependency between "
            "them. They run concurrently, so one's undo may mistake the other's change for a conflict"
        )
        remedy = f'Specify their order, for example with "needs": ["{self.steps[conflicts[0]].id}"]'
        return problem(Fault.NO_ORDER, (*self.places[step], "needs"), message, remedy)

    def _takes_away(self, step: int, overwritten: list[int]) -> Problem:
        message = (
            f"{self.steps[step].id} irreversibly changes a resource written by {self._named(overwritten)}, "
            "whose undo would then find unexpected state"
        )
        remedy = "Remove it, or move it to a separate plan that runs after this one"
        return problem(Fault.TAKES_UNDO_AWAY, self.places[step], message, remedy)

    def windows(self, required: float | None) -> Iterator[Problem]:
        """Report steps that do not stay undoable for as long as the plan requires."""
        for path, alternatives in zip(self.places, self.tried, strict=True):
            for subpath, tool, arguments in alternatives:
                can_undo = not is_final(tool, arguments)
                within = tool.undo_within.total_seconds() if tool.undo_within else None
                if (
                    required is None
                    or tool.read_only
                    or (can_undo and (within is None or within >= required))
                ):
                    continue
                window = f"can be undone for {within:g} s" if can_undo else "cannot be undone"
                message = f"{tool.name} {window}, but the plan must stay undoable for {required:g} s"
                remedy = "Reduce undo_within, or use another tool"
                yield problem(Fault.UNDO_WINDOW, (*path, *subpath), message, remedy)

    def unapproved(self, pre_approved: Collection[str] | None) -> Iterator[Problem]:
        """Report steps that require approval but are not pre-approved."""
        for path, alternatives in zip(self.places, self.tried, strict=True):
            for subpath, tool, arguments in alternatives:
                needs_approval = approvals_for(tool, arguments) > 0
                if pre_approved is not None and needs_approval and tool.name not in pre_approved:
                    reason = "permanently destroys data" if tool.loses(arguments) else "cannot be undone"
                    message = f"{tool.name} {reason} and is not approved"
                    remedy = f"Add {tool.name} to the pre-approved tools"
                    yield problem(Fault.NOT_APPROVED, (*path, *subpath, "tool"), message, remedy)

    def same(self) -> Iterator[Problem]:
        """Report writing steps that repeat an earlier step."""
        seen: dict[bytes, int] = {}
        for index, step in enumerate(self.steps):
            if all(tool.read_only for _, tool, _ in self.tried[index]):
                continue
            first = seen.setdefault(to_json([step.tool, step.arguments]), index)
            if first != index:
                message = f"{step.id} has the same tool and arguments as {self.steps[first].id}"
                yield problem(
                    Fault.SAME_STEP, self.places[index], message, "Remove one, unless both are intended"
                )

    def _acting(self, predicate: Callable[[AnyTool], bool]) -> list[list[Thing]]:
        """Return each step's resources, counting only the tools that match `predicate`."""
        return [
            [
                resource
                for _, tool, arguments in calls
                if predicate(tool)
                for resource in things(tool, arguments)
            ]
            for calls in self.tried
        ]

    def _named(self, steps: Sequence[int]) -> str:
        names = [self.steps[step].id for step in steps]
        more = f" and {len(names) - _NAMED} more" if len(names) > _NAMED else ""
        return ", ".join(names[:_NAMED]) + more


def bits(steps: Iterable[int]) -> int:
    """Encode step indexes as a bitset."""
    bitset = 0
    for step in steps:
        bitset |= 1 << step
    return bitset


def numbers(steps: int) -> list[int]:
    """Decode a bitset into ascending step indexes."""
    indexes: list[int] = []
    while steps:
        indexes.append((steps & -steps).bit_length() - 1)
        steps &= steps - 1
    return indexes


def graph(needs: Sequence[frozenset[int]]) -> Graph | list[list[int]]:
    """Return the dependency graph, or its cycles. Each step in a cycle depends on the next."""
    order, remaining = _sorted(needs)
    if remaining:
        return _cycles(needs, remaining)
    before, after = [0] * len(needs), [0] * len(needs)
    for step in order:
        for need in needs[step]:
            before[step] |= before[need] | 1 << need
    for step in reversed(order):
        for need in needs[step]:
            after[need] |= after[step] | 1 << step
    return Graph(needs, order, before, after)


def _sorted(needs: Sequence[frozenset[int]]) -> tuple[list[int], set[int]]:
    """Return the sorted steps, and those that are in a cycle or depend on one."""
    waiting = [len(dependencies) for dependencies in needs]
    dependents: list[list[int]] = [[] for _ in needs]
    for step, dependencies in enumerate(needs):
        for need in dependencies:
            dependents[need].append(step)
    ready = [step for step, count in enumerate(waiting) if not count]
    order: list[int] = []
    while ready:
        step = heapq.heappop(ready)
        order.append(step)
        for dependent in dependents[step]:
            waiting[dependent] -= 1
            if not waiting[dependent]:
                heapq.heappush(ready, dependent)
    return order, set(range(len(needs))) - set(order)


def _cycles(needs: Sequence[frozenset[int]], remaining: set[int]) -> list[list[int]]:
    """Return disjoint cycles, so that no step is reported twice."""
    cycles: list[list[int]] = []
    while remaining:
        trail: list[int] = []
        step: int | None = min(remaining)
        while step is not None and step not in trail:
            trail.append(step)
            step = min(needs[step] & remaining, default=None)
        if step is not None:
            cycles.append(trail[trail.index(step) :])
        remaining = remaining - set(trail)
    return cycles


def stages(graph: Graph, traits: Sequence[Nature]) -> list[list[int]]:
    """Group the steps into stages that run sequentially. Independent steps within a stage run concurrently.

    An irreversible step gets its own stage, as late as its dependents allow. Retriable steps run last.
    """
    builder = _Line(graph, traits)
    schedule: list[list[int]] = []
    while builder.left:
        schedule.append(builder.undoable() or builder.next_final())
    return schedule


def early(
    graph: Graph, traits: Sequence[Nature], schedule: Sequence[Sequence[int]]
) -> Iterator[tuple[int, list[int]]]:
    """Return each irreversible step that precedes steps that may fail, with the steps that force this order."""
    later = 0
    early_steps: list[tuple[int, list[int]]] = []
    for stage in reversed(schedule):
        forced = later
        early_steps.extend(
            (step, numbers(forced & graph.after[step] or forced))
            for step in stage
            if traits[step].is_final and forced
        )
        later |= bits(step for step in stage if traits[step].comes_first)
    return reversed(early_steps)


class _Line:
    """Tracks the steps that have no stage yet."""

    def __init__(self, graph: Graph, traits: Sequence[Nature]) -> None:
        self.graph, self.natures = graph, traits
        self.left = list(graph.order)
        self._done = 0
        first = bits(step for step, trait in enumerate(traits) if trait.comes_first)
        pivots = bits(step for step, trait in enumerate(traits) if trait.is_pivot)
        needed = bits(step for step in self.left if graph.after[step] & (first | pivots))
        irreversible = bits(step for step, trait in enumerate(traits) if trait.is_final)
        self._early = (first | needed) & ~irreversible
        self._wanted = [
            irreversible & bits(step for step in self.left if graph.after[step] & waiting)
            for waiting in (first, pivots)
        ]

    def undoable(self) -> list[int]:
        """Take all reversible steps that can run before the next irreversible one."""
        stage: list[int] = []
        if self._early & ~self._done:
            for step in self.left:
                if self._early >> step & 1 and not self._waits(step):
                    stage.append(step)
                    self._done |= 1 << step
        return self._taken(stage)

    def next_final(self) -> list[int]:
        """Take the next irreversible step, preferring one that blocks others. If none is left, take all ready steps."""
        for blocking in self._wanted:
            if blocking & ~self._done:
                ready = (step for step in self.left if blocking >> step & 1 and not self._waits(step))
                if (step := next(ready, None)) is not None:
                    return self._taken([step])
        pivots = (step for step in self.left if self.natures[step].is_pivot and not self._waits(step))
        if (step := next(pivots, None)) is not None:
            return self._taken([step])
        return self._taken([step for step in self.left if not self._waits(step)])

    def _waits(self, step: int) -> bool:
        return bool(self.graph.before[step] & ~self._done)

    def _taken(self, stage: list[int]) -> list[int]:
        self._done |= bits(stage)
        chosen = set(stage)
        self.left = [step for step in self.left if step not in chosen]
        return stage


_FIELD = re.compile(r"\{(\w+)\}")


def things(tool: AnyTool, arguments: Arguments) -> Iterator[Thing]:
    """Expand the tool's `acts_on` patterns. Identical references count as the same resource."""
    for pattern in tool.acts_on:
        values = {name: _value(tool, arguments, name) for name in _FIELD.findall(pattern)}
        if None not in values.values():
            yield tuple(part.format_map(values) for part in pattern.split("/"))


def _value(tool: AnyTool, arguments: Arguments, name: str) -> str | None:
    field = tool.request_type.model_fields[name]
    value: JsonValue = arguments.get(name, field.get_default(call_default_factory=True, validated_data={}))
    if isinstance(value, dict | list):
        return to_json(value).decode()
    return value if isinstance(value, str) else None if value is None else str(value)


class Meetings:
    """Finds steps whose resources are equal or nested. Results are bitsets."""

    def __init__(self, resources: Sequence[Sequence[Thing]]) -> None:
        self._acting = resources
        self._at: defaultdict[Thing, int] = defaultdict(int)
        self._below: defaultdict[Thing, int] = defaultdict(int)
        for step, step_resources in enumerate(resources):
            for resource in step_resources:
                self._at[resource] |= 1 << step
                for length in range(1, len(resource)):
                    self._below[resource[:length]] |= 1 << step

    def of(self, step: int) -> int:
        """Return the other steps whose resources overlap this step's."""
        return self.at(self._acting[step]) & ~(1 << step)

    def at(self, resources: Iterable[Thing]) -> int:
        """Return the steps that act on these resources, their containers or their contents."""
        conflicts = 0
        for resource in resources:
            conflicts |= self._at.get(resource, 0) | self._below.get(resource, 0)
            for length in range(1, len(resource)):
                conflicts |= self._at.get(resource[:length], 0)
        return conflicts
