"""Rejects a replan's step that repeats a finished write.

A model often returns the whole plan again. Told only that an ID is taken, it renames the step and books twice.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from graphlib import CycleError, TopologicalSorter

from pydantic import BaseModel, JsonValue
from pydantic_core import to_json

from rescind._core.adapters._signature import build_declared_model, get_field_types
from rescind._core.contract._sensitive import MASK
from rescind._core.contract._serialization import dump_request
from rescind._core.contract._tool import AnyTool
from rescind.parsing._string_checks import iter_strings
from rescind.plans._expressions import (
    InvalidExpressionError,
    UnresolvedReferenceError,
    get_dependencies,
    resolve_expressions,
)
from rescind.plans._payloads import PlanProgress, list_unfinished_steps
from rescind.plans._plan import Problem, ProblemCode, Step, ValuePath, make_problem
from rescind.plans._validate import Checked

_REPEAT_REMEDY = (
    "Leave it out, and refer to the finished step instead. If the goal needs it again, for example because a repeated "
    "read now returns something else, decline"
)
_MASK_REMEDY = (
    "If this step is done, leave it out. Otherwise take the value from the goal or a reference, or decline"
)
_TAKEN_ID_REMEDY = "If that step is done, leave it out. Use a new ID only for different work"


def reject_repeats(checked: Checked, progress: PlanProgress, tools: Iterable[AnyTool]) -> Checked:
    """Add a problem for each repeat beyond those that the accepted plan still had to make."""
    finished = _FinishedCalls(progress, tools)
    allowed = Counter(
        call for writes in finished.list_writes(list_unfinished_steps(progress)) for call in writes
    )
    steps = checked.plan.steps if checked.plan else []
    problems = list(_check_masks(steps)) if progress.sensitive else []
    for index, writes in enumerate(finished.list_writes(steps)):
        for call, subpath in writes.items():
            allowed[call] -= 1
            if call in finished.steps and allowed[call] < 0:
                message = f"this call is already done, by the step {finished.steps[call]}"
                path = ("steps", index, *subpath)
                problems.append(make_problem(ProblemCode.SAME_STEP, path, message, _REPEAT_REMEDY))
    repeated_ids = {f"{problem.place}/id" for problem in problems}
    for problem in checked.problems:
        if problem.fault is not ProblemCode.DUPLICATE or not problem.place.endswith("/id"):
            problems.append(problem)
        elif problem.place not in repeated_ids:
            problems.append(problem.model_copy(update={"remedy": _TAKEN_ID_REMEDY}))
    return checked.model_copy(update={"problems": problems, "stages": []}) if problems else checked


def _check_masks(steps: Sequence[Step]) -> Iterator[Problem]:
    """A model that copies a step also copies the mask of its sensitive argument, which makes a repeat look new."""
    for index, step in enumerate(steps):
        for subpath, _, arguments in step.tries():
            for path, text in iter_strings(arguments, ("steps", index, *subpath, "arguments")):
                # A longer run is ordinary text, as in a card number.
                if MASK in re.findall(f"{MASK[0]}+", text):
                    yield make_problem(ProblemCode.UNFILLED, path, f"{MASK} only hides a value", _MASK_REMEDY)


class _FinishedCalls:
    """Identifies each call by a text that is equal for equal requests. `steps` has the finished steps' IDs by it."""

    def __init__(self, progress: PlanProgress, tools: Iterable[AnyTool]) -> None:
        self._tools = {tool.name: tool for tool in tools}
        done = [item for item in progress.executed if not item.skipped]
        self._results = {item.step.id: item.result for item in done}
        self.steps = {
            self._identify(item.step.tool, item.step.arguments, self._results): item.step.id for item in done
        }

    def list_writes(self, steps: Sequence[Step]) -> list[dict[str, ValuePath]]:
        """Return the place of each write of each step and its fallbacks.

        A read that repeats a finished one is given that one's result, so that the write after it can be compared.
        """
        results = dict(self._results)
        reads = {step.id: step for step in steps if self._is_read(step.tool)}
        with suppress(CycleError):  # `check` has reported it
            for name in TopologicalSorter(
                {name: get_dependencies(step) for name, step in reads.items()}
            ).static_order():
                step = reads.get(name)
                if step and (earlier := self.steps.get(self._identify(step.tool, step.arguments, results))):
                    results[name] = self._results[earlier]
        return [
            {
                self._identify(tool, arguments, results): path
                for path, tool, arguments in step.tries()
                if not self._is_read(tool)
            }
            for step in steps
        ]

    def _is_read(self, tool: str) -> bool:
        return tool in self._tools and self._tools[tool].read_only

    def _identify(self, tool: str, arguments: JsonValue, results: Mapping[str, JsonValue]) -> str:
        """Resolve references and fill in defaults, as far as possible, so that `seats: 1` does not hide a repeat."""
        with suppress(InvalidExpressionError, UnresolvedReferenceError, ValueError, KeyError):
            arguments = resolve_expressions(arguments, results)
            first, second = (_normalize(self._tools[tool].request_type, arguments) for _ in range(2))
            if first == second:  # a random default would make every call look new
                arguments = first
        return json.dumps([tool, arguments], sort_keys=True)


def _normalize(model: type[BaseModel], arguments: JsonValue) -> JsonValue:
    request = model.model_validate_json(to_json(arguments))
    if not (declared := build_declared_model(model)):
        return dump_request(request)
    values = dict(request)  # an activity's request holds plain JSON, without nested defaults
    for name, kind in get_field_types(declared).items():
        with suppress(ValueError):
            if kind.adapter:
                values[name] = kind.adapter.dump_python(
                    kind.adapter.validate_json(to_json(values[name])), mode="json"
                )
    return values
