"""Parses a JSON value into a plan, one step at a time so that all errors are collected."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from pydantic import BaseModel, JsonValue, ValidationError
from pydantic_core import ErrorDetails, to_json

from rescind._core.protocol._payloads import MAX_PAYLOAD_BYTES
from rescind.parsing._document import deeper_than
from rescind.parsing._error_messages import explain_validation_error, format_input_value
from rescind.parsing._suggestions import Nearest
from rescind.parsing._typed_input import TypedInput
from rescind.plans._plan import (
    MAX_STEPS,
    Plan,
    PlanOptions,
    Problem,
    ProblemCode,
    Step,
    ValuePath,
    make_problem,
)

MAX_PLAN_DEPTH = 32
_DURATION_FIELDS = ("timeout", "undo_within")


@dataclass(slots=True)
class ParsedPlan:
    """The valid parts of a plan, and errors for the rest.

    Attributes:
        frame: The plan-level options, or None if they are invalid.
        steps: The well-formed steps by index. The finished steps before a replan have negative indexes.
        typed: The plan as it was typed, for error messages.
    """

    frame: PlanOptions | None = None
    steps: dict[int, Step] = field(default_factory=dict[int, Step])
    problems: list[Problem] = field(default_factory=list[Problem])
    typed: TypedInput = field(default_factory=TypedInput)

    @property
    def plan(self) -> Plan | None:
        """The plan, or None if it is malformed."""
        if self.frame is None or self.problems:
            return None
        return Plan(**dict(self.frame), steps=[step for index, step in self.steps.items() if index >= 0])


def parse_plan(data: JsonValue, typed: TypedInput) -> ParsedPlan:
    """Parse a plan. Input that exceeds the size or depth limit is rejected without further checks."""
    parsed = ParsedPlan(problems=list(_check_plan_limits(data)), typed=typed)
    suggest = Nearest()
    if parsed.problems:
        return parsed
    if not isinstance(data, dict):
        problem = _malformed_problem((), "a plan must be an object", 'Use {"goal": "...", "steps": [...]}')
        return ParsedPlan(problems=[problem])
    options = {name: value for name, value in data.items() if name != "steps"}
    parsed.frame = _parse_model(PlanOptions, options, (), parsed, suggest)
    steps = data.get("steps")
    if not isinstance(steps, list) or not steps:
        parsed.problems.append(_missing_steps_problem(steps))
        return parsed
    for index, item in enumerate(steps):
        step = _parse_model(Step, item, ("steps", index), parsed, suggest)
        if step is not None:
            parsed.steps[index] = step
    return parsed


def _missing_steps_problem(steps: JsonValue) -> Problem:
    if steps is None or steps == []:
        return _malformed_problem(("steps",), "the plan has no steps", "Add at least one step")
    remedy = "Use a list: start each step with '- ' in YAML, or enclose the steps in [ ] in JSON"
    return _malformed_problem(("steps",), f"steps is {format_input_value(steps)}", remedy)


def _check_plan_limits(data: JsonValue) -> Iterator[Problem]:
    if deeper_than(data, MAX_PLAN_DEPTH):
        yield _too_large_problem(
            (), f"the plan is nested more than {MAX_PLAN_DEPTH} levels deep", "Reduce the nesting"
        )
    elif (size := _measure_json_bytes(data)) is None:
        yield _malformed_problem((), "the plan contains invalid Unicode", "Remove the lone surrogates")
    elif size > MAX_PAYLOAD_BYTES:
        message = f"the plan exceeds the Temporal payload limit of {MAX_PAYLOAD_BYTES} bytes"
        yield _too_large_problem((), message, "Split it, or pass references to large data")
    elif isinstance(data, dict) and isinstance(steps := data.get("steps"), list) and len(steps) > MAX_STEPS:
        message = f"the plan has {len(steps)} steps; the limit is {MAX_STEPS}"
        yield _too_large_problem(("steps",), message, "Split it into several plans")


def _measure_json_bytes(data: JsonValue) -> int | None:
    try:
        return len(to_json(data))
    except ValueError:
        return None


def _parse_model[ModelT: BaseModel](
    model: type[ModelT], data: JsonValue, path: ValuePath, parsed: ParsedPlan, suggest: Nearest
) -> ModelT | None:
    try:
        return parsed.typed.validate(model, data, path, _DURATION_FIELDS)
    except ValidationError as error:
        errors = (parsed.typed.quote(item, (*path, *item["loc"])) for item in error.errors(include_url=False))
        parsed.problems += [_field_problem(model, item, path, suggest) for item in errors]
        return None


def _field_problem(model: type[BaseModel], error: ErrorDetails, path: ValuePath, suggest: Nearest) -> Problem:
    location: ValuePath = tuple(item for item in error["loc"] if item not in ("retry", "substitute", "skip"))
    explanation = explain_validation_error(Plan if model is PlanOptions else model, error, suggest)
    name = str(location[-1]) if location else ""
    remedy = explanation.remedy or "Correct the value"
    return _malformed_problem((*path, *location), explanation.about(name), remedy)


def _malformed_problem(path: ValuePath, message: str, remedy: str) -> Problem:
    return make_problem(ProblemCode.NOT_A_PLAN, path, message, remedy)


def _too_large_problem(path: ValuePath, message: str, remedy: str) -> Problem:
    return make_problem(ProblemCode.TOO_LARGE, path, message, remedy)
