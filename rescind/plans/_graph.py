"""The check of how a plan's steps fit together: the saga's shape, the things they meet at, the time for an undo."""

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
"""Steps that one sentence names at most."""


@dataclass(slots=True)
class Fit:
    """What was found, and the order in which the steps run, by their numbers."""

    problems: list[Problem] = field(default_factory=list[Problem])
    warnings: list[Problem] = field(default_factory=list[Problem])
    stages: list[list[int]] = field(default_factory=list[list[int]])


@dataclass(frozen=True, slots=True)
class Graph:
    """Steps by their number in the plan, and what each one needs; sets of steps are bits of a number.

    Attributes:
        needs: What each step needs directly.
        order: The steps so that each one comes after what it needs, else as in the plan.
        before: All that has to be over before each step, as bits.
        after: All that has to wait for each step, as bits.
    """

    needs: Sequence[frozenset[int]]
    order: Sequence[int]
    before: Sequence[int]
    after: Sequence[int]

    def ordered(self, one: int, other: int) -> bool:
        """Whether one of two steps has to wait for the other."""
        return bool((self.before[one] | self.after[one]) >> other & 1)


def fit_problems(
    looked: Read, order: Graph, tools: Mapping[str, AnyTool], pre_approved: Collection[str] | None
) -> Fit:
    """Check how the steps fit together; what is wrong with each one alone is known already."""
    places, steps = list(looked.steps), list(looked.steps.values())
    tried = [_tried(step, tools) for step in steps]
    together = _Together([("steps", number) for number in places], steps, tried, order)
    found = Fit()
    natures = [_nature(each) for each in tried]
    found.stages = stages(order, natures)
    found.problems += together.meetings(found.stages)
    if looked.frame is not None:
        found.problems += together.pivots(natures, looked.frame.points_of_no_return)
        found.problems += together.windows(looked.frame.undo_within)
    found.problems += together.unapproved(pre_approved)
    found.warnings += together.early(natures, found.stages)
    found.warnings += together.same()
    return found


def _tried(step: Step, tools: Mapping[str, AnyTool]) -> list[tuple[Path, AnyTool, Arguments]]:
    return [(inner, tools[name], arguments) for inner, name, arguments in step.tries() if name in tools]


@dataclass(frozen=True, slots=True)
class Nature:
    """What a step is in the saga's shape, with all its alternatives together.

    Attributes:
        is_final: It can't be undone.
        may_fail: It is not tried until it succeeds.
    """

    is_final: bool
    may_fail: bool

    @property
    def is_pivot(self) -> bool:
        """Whether it is a point of no return that may fail."""
        return self.is_final and self.may_fail

    @property
    def comes_first(self) -> bool:
        """Whether it has to come before a point of no return: it may fail, and can be undone."""
        return self.may_fail and not self.is_final


def _nature(tried: Sequence[tuple[Path, AnyTool, Arguments]]) -> Nature:
    """What a step is, by the worst of what it may do; one with no known tool can be undone and may fail."""
    return Nature(
        is_final=any(is_final(tool, arguments) for _, tool, arguments in tried),
        may_fail=not tried or not tried[0][1].retriable,
    )


def _writes(tool: AnyTool) -> bool:
    return not tool.read_only


def _is_undoable(tool: AnyTool) -> bool:
    return tool.is_reversible


Thing: TypeAlias = tuple[str, ...]
"""A thing's place among others: a bucket contains its objects, so the bucket's place begins theirs."""


@dataclass(frozen=True, slots=True)
class _Together:
    places: Sequence[Path]
    steps: Sequence[Step]
    tried: Sequence[Sequence[tuple[Path, AnyTool, Arguments]]]
    order: Graph

    def pivots(self, natures: Sequence[Nature], most: int) -> Iterator[Problem]:
        """The points of no return beyond those that the plan allows."""
        pivots = [step for step, nature in enumerate(natures) if nature.is_pivot]
        for step in pivots[most:]:
            words = (
                f"{self.steps[step].id} is a point of no return too, and the plan allows {most}: if it fails, "
                f"{self._named(pivots[:most]) or 'what it has begun'} can't be taken back"
            )
            remedy = (
                f"Leave it out, put it into a plan of its own, or write points_of_no_return: {len(pivots)}"
            )
            yield problem(Fault.POINTS_OF_NO_RETURN, self.places[step], words, remedy)

    def early(self, natures: Sequence[Nature], made: Sequence[Sequence[int]]) -> Iterator[Problem]:
        """Points of no return that come before steps that may fail, since those need them."""
        for step, forcing in early(self.order, natures, made):
            words = (
                f"{self.steps[step].id} can't be undone and comes before {self._named(forcing)}, which may fail: "
                "it then stands, and a person has to deal with it"
            )
            remedy = "Let them not need it, so that it comes last, or accept it"
            yield problem(Fault.EARLY_POINT_OF_NO_RETURN, self.places[step], words, remedy)

    def meetings(self, made: Sequence[Sequence[int]]) -> Iterator[Problem]:
        """Steps that act on one thing in no order, or in one that takes an undo away."""
        meet, undoable, earlier = Meetings(self._acting(_writes)), Meetings(self._acting(_is_undoable)), 0
        for_good = self._acting(is_final)
        for each in made:
            beside = bits(each)
            for step in each:
                before, after = self.order.before[step], self.order.after[step]
                unordered = meet.of(step) & beside & ~(before | after) & ((1 << step) - 1)
                if unordered:
                    yield self._no_order(step, numbers(unordered))
                taken = undoable.at(for_good[step]) & (before | earlier)
                if taken:
                    yield self._takes_away(step, numbers(taken))
            earlier |= beside

    def _no_order(self, step: int, met: list[int]) -> Problem:
        words = (
            f"{self.steps[step].id} acts on the same thing as {self._named(met)}, and neither needs the other: they "
            "run side by side, and undone in the order of their start they may take each other for somebody else"
        )
        remedy = f'Say which comes first, for example by "needs": ["{self.steps[met[0]].id}"]'
        return problem(Fault.NO_ORDER, (*self.places[step], "needs"), words, remedy)

    def _takes_away(self, step: int, taken: list[int]) -> Problem:
        words = (
            f"{self.steps[step].id} changes for good what {self._named(taken)} made or changed before: whose "
            "undo would then find something else than it left"
        )
        remedy = "Leave it out, or put it into a plan of its own that runs when this one is done"
        return problem(Fault.TAKES_UNDO_AWAY, self.places[step], words, remedy)

    def windows(self, wanted: float | None) -> Iterator[Problem]:
        """Steps that can be undone for a shorter time than the plan asks for, or not at all."""
        for place, tried in zip(self.places, self.tried, strict=True):
            for inner, tool, arguments in tried:
                can_undo = not is_final(tool, arguments)
                within = tool.undo_within.total_seconds() if tool.undo_within else None
                if wanted is None or tool.read_only or (can_undo and (within is None or within >= wanted)):
                    continue
                can = f"can be undone for {within:g} s" if can_undo else "can't be undone"
                words = f"{tool.name} {can}, and the plan has to be undoable for {wanted:g} s"
                remedy = "Ask for less in undo_within, or use another tool"
                yield problem(Fault.UNDO_WINDOW, (*place, *inner), words, remedy)

    def unapproved(self, pre_approved: Collection[str] | None) -> Iterator[Problem]:
        """Points of no return that nobody has approved."""
        for place, tried in zip(self.places, self.tried, strict=True):
            for inner, tool, arguments in tried:
                asks = approvals_for(tool, arguments) > 0
                if pre_approved is not None and asks and tool.name not in pre_approved:
                    what = "destroys what no undo brings back" if tool.loses(arguments) else "can't be undone"
                    words = f"{tool.name} {what}, and nobody has approved it"
                    remedy = f"Approve it beforehand: name {tool.name} among the pre-approved tools"
                    yield problem(Fault.NOT_APPROVED, (*place, *inner, "tool"), words, remedy)

    def same(self) -> Iterator[Problem]:
        """Steps that do what another one does already."""
        seen: dict[bytes, int] = {}
        for number, step in enumerate(self.steps):
            if all(tool.read_only for _, tool, _ in self.tried[number]):
                continue
            first = seen.setdefault(to_json([step.tool, step.arguments]), number)
            if first != number:
                words = f"{step.id} does the same as {self.steps[first].id}, with the same arguments"
                yield problem(
                    Fault.SAME_STEP, self.places[number], words, "Leave one out, unless it is to happen twice"
                )

    def _acting(self, chosen: Callable[[AnyTool], bool]) -> list[list[Thing]]:
        """What each step acts on by those of its tools that are chosen."""
        return [
            [thing for _, tool, arguments in each if chosen(tool) for thing in things(tool, arguments)]
            for each in self.tried
        ]

    def _named(self, steps: Sequence[int]) -> str:
        names = [self.steps[step].id for step in steps]
        more = f" and {len(names) - _NAMED} more" if len(names) > _NAMED else ""
        return ", ".join(names[:_NAMED]) + more


def bits(steps: Iterable[int]) -> int:
    """Steps as the bits of a number."""
    made = 0
    for step in steps:
        made |= 1 << step
    return made


def numbers(steps: int) -> list[int]:
    """The steps that are bits of a number, in order."""
    found: list[int] = []
    while steps:
        found.append((steps & -steps).bit_length() - 1)
        steps &= steps - 1
    return found


def graph(needs: Sequence[frozenset[int]]) -> Graph | list[list[int]]:
    """The graph of what the steps need, or the cycles that it has, each as a way round.

    In a cycle each step needs the next one, and the last one the first.
    """
    order, left = _sorted(needs)
    if left:
        return _cycles(needs, left)
    before, after = [0] * len(needs), [0] * len(needs)
    for step in order:
        for need in needs[step]:
            before[step] |= before[need] | 1 << need
    for step in reversed(order):
        for need in needs[step]:
            after[need] |= after[step] | 1 << step
    return Graph(needs, order, before, after)


def _sorted(needs: Sequence[frozenset[int]]) -> tuple[list[int], set[int]]:
    """The steps in order, and those that are in a cycle or behind one."""
    waiting = [len(each) for each in needs]
    dependents: list[list[int]] = [[] for _ in needs]
    for step, each in enumerate(needs):
        for need in each:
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


def _cycles(needs: Sequence[frozenset[int]], left: set[int]) -> list[list[int]]:
    """One way round through each knot of steps that need each other; steps in several cycles are named once."""
    found: list[list[int]] = []
    while left:
        way: list[int] = []
        step: int | None = min(left)
        while step is not None and step not in way:
            way.append(step)
            step = min(needs[step] & left, default=None)
        if step is not None:
            found.append(way[way.index(step) :])
        left = left - set(way)
    return found


def stages(graph: Graph, natures: Sequence[Nature]) -> list[list[int]]:
    """The steps in stages, of which each one begins when the one before is over.

    A step that can't be undone is alone in its stage, and it is as late as what needs it allows; steps of one
    stage run side by side, so far as they do not need each other. What is tried until it succeeds comes last.
    """
    line = _Line(graph, natures)
    made: list[list[int]] = []
    while line.left:
        made.append(line.undoable() or line.next_final())
    return made


def early(
    graph: Graph, natures: Sequence[Nature], made: Sequence[Sequence[int]]
) -> Iterator[tuple[int, list[int]]]:
    """The steps that can't be undone and come before ones that may fail, each with those that need it so."""
    later = 0
    found: list[tuple[int, list[int]]] = []
    for stage in reversed(made):
        forced = later
        found.extend(
            (step, numbers(forced & graph.after[step] or forced))
            for step in stage
            if natures[step].is_final and forced
        )
        later |= bits(step for step in stage if natures[step].comes_first)
    return reversed(found)


class _Line:
    """The steps that are not in a stage yet."""

    def __init__(self, graph: Graph, natures: Sequence[Nature]) -> None:
        self.graph, self.natures = graph, natures
        self.left = list(graph.order)
        self._done = 0
        first = bits(step for step, nature in enumerate(natures) if nature.comes_first)
        pivots = bits(step for step, nature in enumerate(natures) if nature.is_pivot)
        needed = bits(step for step in self.left if graph.after[step] & (first | pivots))
        finals = bits(step for step, nature in enumerate(natures) if nature.is_final)
        self._early = (first | needed) & ~finals
        self._wanted = [
            finals & bits(step for step in self.left if graph.after[step] & waiting)
            for waiting in (first, pivots)
        ]

    def undoable(self) -> list[int]:
        """Take all that can be undone and can run now, one after the other or side by side."""
        stage: list[int] = []
        if self._early & ~self._done:
            for step in self.left:
                if self._early >> step & 1 and not self._waits(step):
                    stage.append(step)
                    self._done |= 1 << step
        return self._taken(stage)

    def next_final(self) -> list[int]:
        """Take the step that can't be undone which others wait for most, or, after all of them, what is left."""
        for wanted in self._wanted:
            if wanted & ~self._done:
                ready = (step for step in self.left if wanted >> step & 1 and not self._waits(step))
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
    """What a step of this tool with these arguments acts on; two references to one value name one thing."""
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
    """Which steps act on the same thing, or on a thing and a part of it; sets of steps are bits of a number."""

    def __init__(self, acting: Sequence[Sequence[Thing]]) -> None:
        self._acting = acting
        self._at: defaultdict[Thing, int] = defaultdict(int)
        self._below: defaultdict[Thing, int] = defaultdict(int)
        for step, each in enumerate(acting):
            for thing in each:
                self._at[thing] |= 1 << step
                for length in range(1, len(thing)):
                    self._below[thing[:length]] |= 1 << step

    def of(self, step: int) -> int:
        """The other steps that meet this one."""
        return self.at(self._acting[step]) & ~(1 << step)

    def at(self, acting: Iterable[Thing]) -> int:
        """The steps that act on one of these, on what has it, or on a part of it."""
        met = 0
        for thing in acting:
            met |= self._at.get(thing, 0) | self._below.get(thing, 0)
            for length in range(1, len(thing)):
                met |= self._at.get(thing[:length], 0)
        return met
