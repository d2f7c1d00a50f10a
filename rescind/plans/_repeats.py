"""Rejects a replan's step that repeats a finished write.

A model often returns the whole plan again. Told only that an ID is taken, it renames the step and books twice.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress

from pydantic import JsonValue
from pydantic_core import to_json

from rescind._core.contract._serialization import dump_request
from rescind._core.contract._tool import AnyTool
from rescind.plans._expressions import InvalidExpressionError, UnresolvedReferenceError, resolve_expressions
from rescind.plans._payloads import PlanProgress, list_unfinished_steps
from rescind.plans._plan import Problem, ProblemCode, Step, ValuePath, make_problem
from rescind.plans._validate import Checked

_REPEAT_REMEDY = "Leave it out, and refer to the finished step instead. If the goal needs it again, decline"
_TAKEN_ID_REMEDY = "If that step is done, leave it out. Use a new ID only for different work"


def reject_repeats(checked: Checked, progress: PlanProgress, tools: Iterable[AnyTool]) -> Checked:
    """Add a problem for each repeat beyond those that the accepted plan still had to make."""
    writes = {tool.name: tool for tool in tools if not tool.read_only}
    done = [item for item in progress.executed if not item.skipped]
    results = {item.step.id: item.result for item in done}
    finished = {call: item.step.id for item in done for call in _list_writes(item.step, writes, results)}
    allowed = Counter(
        call for step in list_unfinished_steps(progress) for call in _list_writes(step, writes, results)
    )
    problems: list[Problem] = []
    for index, step in enumerate(checked.plan.steps if checked.plan else ()):
        for call, subpath in _list_writes(step, writes, results).items():
            allowed[call] -= 1
            if call in finished and allowed[call] < 0:
                message = f"this call is already done, by the step {finished[call]}"
                path = ("steps", index, *subpath)
                problems.append(make_problem(ProblemCode.SAME_STEP, path, message, _REPEAT_REMEDY))
    repeated_ids = {f"{problem.place}/id" for problem in problems}
    for problem in checked.problems:
        if problem.fault is not ProblemCode.DUPLICATE or not problem.place.endswith("/id"):
            problems.append(problem)
        elif problem.place not in repeated_ids:
            problems.append(problem.model_copy(update={"remedy": _TAKEN_ID_REMEDY}))
    return checked.model_copy(update={"problems": problems, "stages": []}) if problems else checked


def _list_writes(
    step: Step, writes: Mapping[str, AnyTool], results: Mapping[str, JsonValue]
) -> dict[str, ValuePath]:
    """Return the place of each write of a step and its fallbacks, by a text that is equal for equal requests."""
    return {
        json.dumps([name, _normalize(writes[name], arguments, results)], sort_keys=True): subpath
        for subpath, name, arguments in step.tries()
        if name in writes
    }


def _normalize(tool: AnyTool, arguments: JsonValue, results: Mapping[str, JsonValue]) -> JsonValue:
    """Resolve references and fill in defaults, as far as possible, so that `seats: 1` does not hide a repeat."""
    with suppress(InvalidExpressionError, UnresolvedReferenceError, ValueError):
        resolved = resolve_expressions(arguments, results)
        return dump_request(tool.request_type.model_validate_json(to_json(resolved)))
    return arguments
