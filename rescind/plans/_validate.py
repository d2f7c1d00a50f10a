"""Validates a plan before it runs, collecting all errors, and computes its execution order."""

from __future__ import annotations

import functools
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass

from pydantic import BaseModel, ConfigDict, JsonValue, ValidationError
from pydantic_core import ErrorDetails, to_json

from rescind.contract._catalogue import AnyTool
from rescind.parsing import Nearest, made_to_start, said_of
from rescind.plans._expressions import (
    Located,
    Reference,
    locate,
    needed,
    otherwise_taken,
    unfilled,
    unwrapped,
)
from rescind.plans._graph import Graph, fit_problems, graph
from rescind.plans._parse import Read, read
from rescind.plans._plan import Arguments, Fault, Path, Plan, Problem, Step, problem
from rescind.plans._schema import NoSuchField, Typed, fits, inside, result_at, schema_of, typed, without_null
from rescind.protocol._messages import PAYLOAD_LIMIT

MOST = 20
"""Per step. Without a limit, every value could produce an error."""


def argument_problems(
    tool: AnyTool, arguments: Arguments, path: Path, expressions: Sequence[Located], suggest: Nearest
) -> list[Problem]:
    """Validate the literal arguments and `otherwise` defaults against the tool's request model."""
    if len(to_json(arguments)) > PAYLOAD_LIMIT:
        message = f"the arguments exceed the Temporal payload limit of {PAYLOAD_LIMIT} bytes"
        return [problem(Fault.TOO_LARGE, path, message, "Pass a reference to the data instead")]
    problems = list(_refused(tool, unwrapped(arguments), path, expressions, suggest))
    if any(isinstance(item.form, Reference) and item.form.has_otherwise for item in expressions):
        unresolved = [item for item in expressions if not _has_otherwise(item)]
        reported = {item.place for item in problems}
        with_defaults = unwrapped(otherwise_taken(arguments))
        problems += [
            item
            for item in _refused(tool, with_defaults, path, unresolved, suggest)
            if item.place not in reported
        ]
    return problems[:MOST]


def _has_otherwise(located: Located) -> bool:
    return isinstance(located.form, Reference) and located.form.has_otherwise and not located.in_join


def _refused(
    tool: AnyTool, arguments: JsonValue, path: Path, expressions: Sequence[Located], suggest: Nearest
) -> Iterator[Problem]:
    targets = {item.target for item in expressions}
    try:
        made_to_start(tool.request_type, arguments)
    except ValidationError as error:
        for item in error.errors(include_url=False):
            if not _is_of_form(item, targets):
                yield _told(tool, item, arguments, path, suggest)


def _is_of_form(error: ErrorDetails, targets: set[Path]) -> bool:
    """Return whether the error concerns an expression, whose value is not known until run time."""
    location = error["loc"]
    if error["type"] == "extra_forbidden" and location in targets:
        return False  # an unknown field is an error regardless of its value
    return any(_leads_through(location, target) for target in targets)


def _leads_through(location: Path, target: Path) -> bool:
    """Return whether `location` is at or below `target`, skipping Pydantic's union member labels."""
    segments = iter(location)
    return all(any(segment == name for segment in segments) for name in target)


def _told(tool: AnyTool, error: ErrorDetails, arguments: JsonValue, path: Path, suggest: Nearest) -> Problem:
    subpath = _place_in(arguments, error["loc"], missing=error["type"] == "missing")
    explanation = said_of(tool.request_type, error, suggest)
    hint = f"run `tools {tool.name} --json` to see the schema"
    message = explanation.about(str(subpath[-1]) if subpath else "")
    remedy = explanation.remedy or "Correct the value"
    return problem(Fault.BAD_ARGUMENTS, (*path, *subpath), message, f"{remedy}; {hint}")


def _place_in(arguments: JsonValue, location: Path, *, missing: bool) -> Path:
    """Return an error's path in the arguments, without Pydantic's union member labels."""
    path: list[str | int] = []
    value: JsonValue = arguments
    for index, name in enumerate(location):
        child = _inner(value, name)
        if child:
            value = child[0]
        elif not (missing and index == len(location) - 1):
            continue
        path.append(name)
    return tuple(path)


def _inner(value: JsonValue, name: str | int) -> list[JsonValue]:
    """Return the child at a key or index as a one-item list, or an empty list."""
    if isinstance(value, dict):
        return [value[str(name)]] if name in value else []
    if isinstance(value, list) and isinstance(name, int) and name < len(value):
        return [value[name]]
    return []


class Checked(BaseModel):
    """The result of validating a plan.

    Attributes:
        plan: The parsed plan, or None if it is malformed.
        problems: Errors. The plan can run only if there are none.
        warnings: Risks to review before running the plan.
        stages: Step IDs grouped into sequential stages. Independent steps within a stage run concurrently.
            Empty if the plan is invalid.
    """

    model_config = ConfigDict(frozen=True)

    plan: Plan | None
    problems: list[Problem]
    warnings: list[Problem] = []
    stages: list[list[str]] = []


def check(
    plain: JsonValue | Plan,
    tools: Iterable[AnyTool],
    *,
    pre_approved: Collection[str] | None = None,
    done: Sequence[Step] = (),
) -> Checked:
    """Validate a plan without running it or contacting external systems.

    Args:
        plain: A `Plan`, or a JSON value to parse as one.
        tools: The tool catalogue.
        pre_approved: Irreversible tools that may run without further approval. None skips the approval check.
        done: Finished steps, when replanning. New steps run after them and may refer to them. Cross-step rules
            apply to both sets, but the returned problems and stages cover only the new steps.
    """
    parsed = read(plain.model_dump(mode="json", exclude_unset=True) if isinstance(plain, Plan) else plain)
    plan = parsed.plan
    parsed.steps = {index - len(done): step for index, step in enumerate(done)} | parsed.steps
    by_name = {tool.name: tool for tool in tools}
    problems = [*parsed.problems, *_step_problems(parsed, by_name, plain)]
    steps = list(parsed.steps.values())
    dependencies = graph(_needs(steps, len(done)))
    if not isinstance(dependencies, Graph):
        return Checked(plan=plan, problems=_of_new([*problems, *_cycles(parsed, dependencies)]))
    analysis = fit_problems(parsed, dependencies, by_name, pre_approved)
    placeholders = list(_unfilled(parsed))
    problems = _of_new(
        [*problems, *analysis.problems, *(issue for issue, names_step in placeholders if names_step)]
    )
    new = ([steps[step].id for step in stage if step >= len(done)] for stage in analysis.stages)
    return Checked(
        plan=plan,
        problems=problems,
        warnings=_of_new(
            [*analysis.warnings, *(issue for issue, names_step in placeholders if not names_step)]
        ),
        stages=[] if problems else [stage for stage in new if stage],
    )


def _unfilled(parsed: Read) -> Iterator[tuple[Problem, bool]]:
    """Yield a problem for each `{{step.field}}` placeholder, and whether it names a step."""
    ids = {step.id for step in parsed.steps.values()}
    for index, step in parsed.steps.items():
        for subpath, _, arguments in step.tries():
            for placeholder in unfilled(arguments):
                names_step = bool(ids.intersection(placeholder.name.lstrip("$").split(".")))
                if names_step or placeholder.written.startswith("{{"):
                    path = ("steps", index, *subpath, "arguments", *placeholder.place)
                    message = f"{placeholder.written} is not substituted and would be sent literally"
                    yield problem(Fault.UNFILLED, path, message, _FILLED), names_step


_FILLED = (
    'Use {"$join": ["text ", {"$ref": "step.field"}]} to insert a result, or {"$literal": "text"} '
    "to send the text unchanged"
)


def _of_new(problems: Iterable[Problem]) -> list[Problem]:
    """Drop problems in finished steps, which have negative indexes and can no longer be fixed."""
    return [item for item in problems if not item.place.startswith("/steps/-")]


def _step_problems(parsed: Read, tools: Mapping[str, AnyTool], data: JsonValue | Plan) -> Iterator[Problem]:
    by_id: dict[str, Step] = {}
    scope = Referable(by_id, tools, _unread(parsed, data), Nearest())
    for index, step in parsed.steps.items():
        if step.id in by_id:
            message = f"duplicate step ID {step.id!r}"
            yield problem(Fault.DUPLICATE, ("steps", index, "id"), message, "Give each step a unique ID")
        by_id.setdefault(step.id, step)
    for index, step in parsed.steps.items():
        yield from _needs_problems(step, ("steps", index, "needs"), scope)
        yield from _misplaced_skip(step, ("steps", index, "on_failure"))
        yield from _tries_problems(step, ("steps", index), scope)


def _unread(parsed: Read, data: JsonValue | Plan) -> frozenset[str]:
    raw = data.get("steps") if isinstance(data, dict) else None
    ids = (
        {str(item.get("id")) for item in raw if isinstance(item, dict)}
        if isinstance(raw, list)
        else set[str]()
    )
    return frozenset(ids - {step.id for step in parsed.steps.values()})


@dataclass(frozen=True, slots=True)
class Referable:
    """The steps and tools that a step can refer to. Malformed steps are reported once, not at each reference."""

    steps: Mapping[str, Step]
    tools: Mapping[str, AnyTool]
    unread: AbstractSet[str]
    nearest: Nearest


def _needs_problems(step: Step, path: Path, scope: Referable) -> Iterator[Problem]:
    for index, need in enumerate(step.needs):
        if need in step.needs[:index]:
            yield problem(
                Fault.DUPLICATE, (*path, index), f"{need!r} is listed twice", "Remove the duplicate"
            )
        elif need not in scope.steps and need not in scope.unread:
            remedy = f"Use a step ID from this plan.{scope.nearest(need, scope.steps)}"
            yield problem(Fault.UNKNOWN_STEP, (*path, index), f"there is no step {need!r}", remedy)


def _misplaced_skip(step: Step, path: Path) -> Iterator[Problem]:
    for index, fallback in enumerate(step.on_failure[:-1]):
        if fallback.action == "skip":
            message = "fallbacks after a skip are unreachable"
            yield problem(Fault.NOT_A_PLAN, (*path, index), message, "Make skip the last fallback")


def _tries_problems(step: Step, path: Path, scope: Referable) -> Iterator[Problem]:
    for subpath, name, arguments in step.tries():
        arguments_path = (*path, *subpath, "arguments")
        tool = scope.tools.get(name)
        if tool is None:
            tool_path = subpath if subpath and step.on_failure[int(subpath[1])].action == "substitute" else ()
            if tool_path == subpath:
                message = f"there is no tool {name[:80]!r}"
                remedy = f"Run `tools` to list the available tools.{scope.nearest(name, scope.tools)}"
                yield problem(Fault.UNKNOWN_TOOL, (*path, *tool_path, "tool"), message, remedy)
            continue
        expressions = list(locate(arguments, arguments_path, ()))
        yield from argument_problems(tool, arguments, arguments_path, expressions, scope.nearest)
        for expression in expressions:
            yield from reference_problems(expression, tool, step.id, scope)


def _needs(steps: Sequence[Step], done: int) -> list[frozenset[int]]:
    """Return each step's dependencies as indexes, ignoring unknown IDs. New steps depend on the first `done` steps."""
    indexes = {step.id: index for index, step in reversed(list(enumerate(steps)))}
    named = (frozenset(indexes[name] for name in needed(step) if name in indexes) for step in steps)
    return [needs.union(range(done)) if position >= done else needs for position, needs in enumerate(named)]


def _cycles(parsed: Read, cycles: Sequence[Sequence[int]]) -> Iterator[Problem]:
    indexes, steps = list(parsed.steps), list(parsed.steps.values())
    for cycle in cycles:
        chain = " needs ".join(steps[step].id for step in (*cycle, cycle[0]))
        remedy = "Remove one of these dependencies or references"
        yield problem(Fault.CYCLE, ("steps", indexes[cycle[0]]), f"dependency cycle: {chain}", remedy)


_TEXT = typed({"type": "string"})
_PART = typed({"anyOf": [{"type": "string"}, {"type": "number"}, {"type": "boolean"}]})


def reference_problems(located: Located, tool: AnyTool, step: str, scope: Referable) -> Iterator[Problem]:
    """Validate one expression in the arguments that `step` passes to `tool`."""
    expression = located.form
    if isinstance(expression, str):
        yield problem(
            Fault.BAD_REFERENCE, located.at, expression, "See the plan documentation for the syntax"
        )
        return
    target = _PART if located.in_join else _target(tool, located.target)
    if not isinstance(expression, Reference):
        if target is not None and not fits(_TEXT, target):
            yield _wrong_type(located, "$join", _TEXT, target, tool)
        return
    sources = _sources(located, expression, step, scope)
    if isinstance(sources, Problem):
        yield sources
    elif target is not None:
        yield from _misfits(located, expression, sources, target, tool)


def _sources(located: Located, expression: Reference, step: str, scope: Referable) -> list[Typed] | Problem:
    """Return the reference's possible types: one for the referenced step's tool and one per substitute."""
    if expression.step == step:
        return problem(
            Fault.BAD_REFERENCE,
            located.at,
            f"{expression} refers to its own step",
            "Refer to an earlier step",
        )
    referenced = scope.steps.get(expression.step)
    if expression.step in scope.unread:
        return []
    if referenced is None:
        message = f"there is no step {expression.step!r}"
        return problem(
            Fault.UNKNOWN_STEP,
            located.at,
            message,
            f"Refer to a step of this plan.{scope.nearest(expression.step, scope.steps)}",
        )
    if referenced.can_be_skipped and not expression.has_otherwise:
        message = f"{expression} may be missing because step {expression.step} can be skipped"
        return problem(Fault.MAY_BE_MISSING, located.at, message, 'Add a default with "otherwise"')
    names = dict.fromkeys(name for _, name, _ in referenced.tries())
    try:
        return [_result(scope.tools[name], expression) for name in names if name in scope.tools]
    except NoSuchField as error:
        message = f"cannot resolve {expression}: there is no field {error.name!r}"
        remedy = f"Refer to a field of the result.{scope.nearest(error.name, error.known)}"
        return problem(Fault.UNKNOWN_FIELD, located.at, message, remedy)


def _misfits(
    located: Located, expression: Reference, sources: list[Typed], target: Typed, tool: AnyTool
) -> Iterator[Problem]:
    for source in sources:
        non_null = without_null(source)
        if not fits(non_null, target):
            yield _wrong_type(located, str(expression), non_null, target, tool)
        elif not expression.has_otherwise and not fits(source, target):
            message = f"{expression} may be null, which {tool.name} does not accept here"
            remedy = 'Add a default with "otherwise", or refer to a field that is always present'
            yield problem(Fault.MAY_BE_MISSING, located.at, message, remedy)


def _result(tool: AnyTool, expression: Reference) -> Typed:
    return result_at(typed(schema_of(tool.result_type, "serialization")), expression.path)


def _target(tool: AnyTool, path: Path) -> Typed | None:
    """Return the type of a request field, or None for an unknown field, which argument validation reports."""
    try:
        return functools.reduce(inside, path, typed(schema_of(tool.request_type, "validation")))
    except NoSuchField:
        return None


def _wrong_type(located: Located, subject: str, source: Typed, target: Typed, tool: AnyTool) -> Problem:
    message = f"{subject} has type {source}, but {tool.name} expects {target}"
    return problem(
        Fault.WRONG_TYPE, located.at, message, "Refer to a field of that type, or build a string with $join"
    )
