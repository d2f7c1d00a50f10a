"""Parses a JSON value into a plan, one step at a time so that all errors are collected."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TypeVar

from pydantic import BaseModel, JsonValue, ValidationError
from pydantic_core import ErrorDetails, to_json

from rescind.parsing import Nearest, deeper_than, made_to_start, said_of, shown
from rescind.plans._plan import MAX_STEPS, Fault, Frame, Path, Plan, Problem, Step, problem
from rescind.protocol._messages import PAYLOAD_LIMIT

DEPTH = 32
M = TypeVar("M", bound=BaseModel)


@dataclass(slots=True)
class Read:
    """The valid parts of a plan, and errors for the rest.

    Attributes:
        frame: The plan-level options, or None if they are invalid.
        steps: The well-formed steps by index.
    """

    frame: Frame | None = None
    steps: dict[int, Step] = field(default_factory=dict[int, Step])
    problems: list[Problem] = field(default_factory=list[Problem])

    @property
    def plan(self) -> Plan | None:
        """The plan, or None if it is malformed."""
        if self.frame is None or self.problems:
            return None
        return Plan(**dict(self.frame), steps=list(self.steps.values()))


def read(data: JsonValue) -> Read:
    """Parse a plan. Input that exceeds the size or depth limit is rejected without further checks."""
    parsed, suggest = Read(problems=list(_limits(data))), Nearest()
    if parsed.problems:
        return parsed
    if not isinstance(data, dict):
        return Read(
            problems=[_no_plan((), "a plan must be an object", 'Use {"goal": "...", "steps": [...]}')]
        )
    options = {name: value for name, value in data.items() if name != "steps"}
    parsed.frame = _part(Frame, options, (), parsed.problems, suggest)
    steps = data.get("steps")
    if not isinstance(steps, list) or not steps:
        parsed.problems.append(_no_steps(steps))
        return parsed
    for index, item in enumerate(steps):
        step = _part(Step, item, ("steps", index), parsed.problems, suggest)
        if step is not None:
            parsed.steps[index] = step
    return parsed


def _no_steps(steps: JsonValue) -> Problem:
    if steps is None or steps == []:
        return _no_plan(("steps",), "the plan has no steps", "Add at least one step")
    remedy = "Use a list: start each step with '- ' in YAML, or enclose the steps in [ ] in JSON"
    return _no_plan(("steps",), f"steps is {shown(steps)}", remedy)


def _limits(data: JsonValue) -> Iterator[Problem]:
    if deeper_than(data, DEPTH):
        yield _too_large((), f"the plan is nested more than {DEPTH} levels deep", "Reduce the nesting")
    elif (size := _size(data)) is None:
        yield _no_plan((), "the plan contains invalid Unicode", "Remove the lone surrogates")
    elif size > PAYLOAD_LIMIT:
        message = f"the plan exceeds the Temporal payload limit of {PAYLOAD_LIMIT} bytes"
        yield _too_large((), message, "Split it, or pass references to large data")
    elif isinstance(data, dict) and isinstance(steps := data.get("steps"), list) and len(steps) > MAX_STEPS:
        message = f"the plan has {len(steps)} steps; the limit is {MAX_STEPS}"
        yield _too_large(("steps",), message, "Split it into several plans")


def _size(data: JsonValue) -> int | None:
    try:
        return len(to_json(data))
    except ValueError:
        return None


def _part(model: type[M], data: JsonValue, path: Path, problems: list[Problem], suggest: Nearest) -> M | None:
    try:
        return made_to_start(model, data)
    except ValidationError as error:
        problems += [_told(model, item, path, suggest) for item in error.errors(include_url=False)]
        return None


def _told(model: type[BaseModel], error: ErrorDetails, path: Path, suggest: Nearest) -> Problem:
    location: Path = tuple(item for item in error["loc"] if item not in ("retry", "substitute", "skip"))
    explanation = said_of(Plan if model is Frame else model, error, suggest)
    name = str(location[-1]) if location else ""
    return _no_plan((*path, *location), explanation.about(name), explanation.remedy or "Correct the value")


def _no_plan(path: Path, message: str, remedy: str) -> Problem:
    return problem(Fault.NOT_A_PLAN, path, message, remedy)


def _too_large(path: Path, message: str, remedy: str) -> Problem:
    return problem(Fault.TOO_LARGE, path, message, remedy)
