"""The check of a plan before its run: everything that is wrong with it, at once, and in which order it will run."""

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
"""Problems of one step's arguments that are told; a model that is all wrong has as many as it has values."""


def argument_problems(
    tool: AnyTool, arguments: Arguments, place: Path, forms: Sequence[Located], nearest: Nearest
) -> list[Problem]:
    """What the tool's own model has against the arguments; what references bring is not known yet.

    Args:
        tool: The tool.
        arguments: What it is given.
        place: Where that stands in the plan.
        forms: The references in it and what else is no literal.
        nearest: Finds the names that may have been meant.
    """
    if len(to_json(arguments)) > PAYLOAD_LIMIT:
        words = f"the arguments have more than {PAYLOAD_LIMIT} bytes of JSON, which Temporal does not carry"
        return [problem(Fault.TOO_LARGE, place, words, "Pass a reference to the data instead")]
    found = list(_refused(tool, unwrapped(arguments), place, forms, nearest))
    if any(isinstance(each.form, Reference) and each.form.has_otherwise for each in forms):
        open_ends = [each for each in forms if not _has_otherwise(each)]
        told = {each.place for each in found}
        taken = unwrapped(otherwise_taken(arguments))
        found += [each for each in _refused(tool, taken, place, open_ends, nearest) if each.place not in told]
    return found[:MOST]


def _has_otherwise(located: Located) -> bool:
    return isinstance(located.form, Reference) and located.form.has_otherwise and not located.in_text


def _refused(
    tool: AnyTool, arguments: JsonValue, place: Path, forms: Sequence[Located], nearest: Nearest
) -> Iterator[Problem]:
    targets = {each.target for each in forms}
    try:
        made_to_start(tool.request_type, arguments)
    except ValidationError as error:
        for each in error.errors(include_url=False):
            if not _is_of_form(each, targets):
                yield _told(tool, each, arguments, place, nearest)


def _is_of_form(error: ErrorDetails, targets: set[Path]) -> bool:
    """Whether an error is about a form that stands for a value: only the value can be wrong, and it is not there."""
    where = error["loc"]
    if error["type"] == "extra_forbidden" and where in targets:
        return False  # there is no such field, whatever the value
    return any(_leads_through(where, target) for target in targets)


def _leads_through(where: Path, target: Path) -> bool:
    """Whether a place is the target or in it; between the names of fields are those of a union's members."""
    steps = iter(where)
    return all(any(step == name for step in steps) for name in target)


def _told(tool: AnyTool, error: ErrorDetails, arguments: JsonValue, place: Path, nearest: Nearest) -> Problem:
    inner = _place_in(arguments, error["loc"], missing=error["type"] == "missing")
    said = said_of(tool.request_type, error, nearest)
    look = f"`tools {tool.name} --json` shows what it takes"
    words = said.about(str(inner[-1]) if inner else "")
    return problem(Fault.BAD_ARGUMENTS, (*place, *inner), words, f"{said.remedy or 'Mend it'}; {look}")


def _place_in(arguments: JsonValue, where: Path, *, missing: bool) -> Path:
    """The place of an error in the arguments, without the names that Pydantic gives to a union's members."""
    found: list[str | int] = []
    value: JsonValue = arguments
    for number, name in enumerate(where):
        inner = _inner(value, name)
        if inner:
            value = inner[0]
        elif not (missing and number == len(where) - 1):
            continue
        found.append(name)
    return tuple(found)


def _inner(value: JsonValue, name: str | int) -> list[JsonValue]:
    """What a value has at a name or number, if it has anything there."""
    if isinstance(value, dict):
        return [value[str(name)]] if name in value else []
    if isinstance(value, list) and isinstance(name, int) and name < len(value):
        return [value[name]]
    return []


class Checked(BaseModel):
    """What the check says.

    Attributes:
        plan: The plan; None where its form is wrong.
        problems: What it is refused for; it may run only where there is none.
        warnings: What a person should know before it runs.
        stages: The ids of its steps in the order in which they will run; empty where it is refused. The steps of a
            stage run side by side so far as they do not need each other, and a stage begins when the one before
            is over.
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
    """Check a plan; nothing is started and nothing outside is asked.

    Args:
        plain: The plan, or plain data that should be one.
        tools: The catalogue.
        pre_approved: The tools that may run although they can't be undone; None does not look at approvals.
        done: The steps that are over already, of a plan that is to go on with this one. These steps may refer to
            them, need all of them, and the shape of the saga is that of both together; problems and stages are of
            the new steps only.
    """
    looked = read(plain.model_dump(mode="json", exclude_unset=True) if isinstance(plain, Plan) else plain)
    plan = looked.plan
    looked.steps = {number - len(done): step for number, step in enumerate(done)} | looked.steps
    by_name = {tool.name: tool for tool in tools}
    problems = [*looked.problems, *_step_problems(looked, by_name, plain)]
    steps = list(looked.steps.values())
    order = graph(_needs(steps, len(done)))
    if not isinstance(order, Graph):
        return Checked(plan=plan, problems=_of_new([*problems, *_cycles(looked, order)]))
    found = fit_problems(looked, order, by_name, pre_approved)
    open_texts = list(_unfilled(looked))
    problems = _of_new([*problems, *found.problems, *(each for each, refers in open_texts if refers)])
    new = ([steps[step].id for step in stage if step >= len(done)] for stage in found.stages)
    return Checked(
        plan=plan,
        problems=problems,
        warnings=_of_new([*found.warnings, *(each for each, refers in open_texts if not refers)]),
        stages=[] if problems else [stage for stage in new if stage],
    )


def _unfilled(looked: Read) -> Iterator[tuple[Problem, bool]]:
    """Texts with `{{step.field}}` in them, which would be sent as they stand, and whether that names a step."""
    ids = {step.id for step in looked.steps.values()}
    for number, step in looked.steps.items():
        for inner, _, arguments in step.tries():
            for each in unfilled(arguments):
                refers = bool(ids.intersection(each.name.lstrip("$").split(".")))
                if refers or each.written.startswith("{{"):
                    place = ("steps", number, *inner, "arguments", *each.place)
                    words = f"nobody fills in {each.written}: the text would be sent as it stands"
                    yield problem(Fault.UNFILLED, place, words, _FILLED), refers


_FILLED = (
    'Write {"$join": ["text ", {"$ref": "step.field"}]} for a text with a result in it, or {"$literal": "text"} '
    "if it is meant so"
)


def _of_new(problems: Iterable[Problem]) -> list[Problem]:
    """Without what is said of steps that are over: they have numbers below zero, and can't be mended any more."""
    return [each for each in problems if not each.place.startswith("/steps/-")]


def _step_problems(looked: Read, tools: Mapping[str, AnyTool], plain: JsonValue | Plan) -> Iterator[Problem]:
    by_id: dict[str, Step] = {}
    others = Referable(by_id, tools, _unread(looked, plain), Nearest())
    for number, step in looked.steps.items():
        if step.id in by_id:
            words = f"there is a step {step.id!r} before it"
            yield problem(Fault.DUPLICATE, ("steps", number, "id"), words, "Give each step an id of its own")
        by_id.setdefault(step.id, step)
    for number, step in looked.steps.items():
        yield from _needs_problems(step, ("steps", number, "needs"), others)
        yield from _misplaced_skip(step, ("steps", number, "on_failure"))
        yield from _tries_problems(step, ("steps", number), others)


def _unread(looked: Read, plain: JsonValue | Plan) -> frozenset[str]:
    """The ids of the steps that could not be read, as far as those can be."""
    raw = plain.get("steps") if isinstance(plain, dict) else None
    ids = (
        {str(each.get("id")) for each in raw if isinstance(each, dict)}
        if isinstance(raw, list)
        else set[str]()
    )
    return frozenset(ids - {step.id for step in looked.steps.values()})


@dataclass(frozen=True, slots=True)
class Referable:
    """What a step may refer to.

    Attributes:
        steps: The plan's steps by id.
        tools: The tools by name.
        unread: The ids of steps that could not be read; what is wrong with them is told at their own place.
        nearest: Finds the names that may have been meant.
    """

    steps: Mapping[str, Step]
    tools: Mapping[str, AnyTool]
    unread: AbstractSet[str]
    nearest: Nearest


def _needs_problems(step: Step, place: Path, others: Referable) -> Iterator[Problem]:
    for at, need in enumerate(step.needs):
        if need in step.needs[:at]:
            yield problem(Fault.DUPLICATE, (*place, at), f"{need!r} is needed twice", "Name it once")
        elif need not in others.steps and need not in others.unread:
            remedy = f"Name a step of this plan.{others.nearest(need, others.steps)}"
            yield problem(Fault.UNKNOWN_STEP, (*place, at), f"there is no step {need!r}", remedy)


def _misplaced_skip(step: Step, place: Path) -> Iterator[Problem]:
    for at, each in enumerate(step.on_failure[:-1]):
        if each.action == "skip":
            words = "after a skip nothing else is tried"
            yield problem(Fault.NOT_A_PLAN, (*place, at), words, "Let skip be the last alternative")


def _tries_problems(step: Step, place: Path, others: Referable) -> Iterator[Problem]:
    for inner, name, arguments in step.tries():
        at = (*place, *inner, "arguments")
        tool = others.tools.get(name)
        if tool is None:
            here = inner if inner and step.on_failure[int(inner[1])].action == "substitute" else ()
            if here == inner:
                words = f"there is no tool {name[:80]!r}"
                remedy = (
                    f"Use a tool of the catalogue, which `tools` lists.{others.nearest(name, others.tools)}"
                )
                yield problem(Fault.UNKNOWN_TOOL, (*place, *here, "tool"), words, remedy)
            continue
        forms = list(locate(arguments, at, ()))
        yield from argument_problems(tool, arguments, at, forms, others.nearest)
        for form in forms:
            yield from reference_problems(form, tool, step.id, others)


def _needs(steps: Sequence[Step], done: int) -> list[frozenset[int]]:
    """What each step needs, named or by reference, by the steps' numbers; what is not there is left out.

    The first `done` steps are over, so that every other one comes after them.
    """
    numbers = {step.id: number for number, step in reversed(list(enumerate(steps)))}
    named = (frozenset(numbers[name] for name in needed(step) if name in numbers) for step in steps)
    return [needs.union(range(done)) if at >= done else needs for at, needs in enumerate(named)]


def _cycles(looked: Read, cycles: Sequence[Sequence[int]]) -> Iterator[Problem]:
    numbers, steps = list(looked.steps), list(looked.steps.values())
    for cycle in cycles:
        way = " needs ".join(steps[step].id for step in (*cycle, cycle[0]))
        remedy = "Take one of these needs or references away"
        yield problem(
            Fault.CYCLE, ("steps", numbers[cycle[0]]), f"no step of these could begin: {way}", remedy
        )


_TEXT = typed({"type": "string"})


_PART = typed({"anyOf": [{"type": "string"}, {"type": "number"}, {"type": "boolean"}]})


def reference_problems(located: Located, tool: AnyTool, step: str, others: Referable) -> Iterator[Problem]:
    """What is wrong with one form in a step's arguments.

    Args:
        located: The form.
        tool: The tool whose argument it is.
        step: The id of the step.
        others: What it may refer to.
    """
    form = located.form
    if isinstance(form, str):
        yield problem(Fault.BAD_REFERENCE, located.at, form, "The forms are in the documentation of plans")
        return
    target = _PART if located.in_text else _target(tool, located.target)
    if not isinstance(form, Reference):
        if target is not None and not fits(_TEXT, target):
            yield _wrong_type(located, "a joined text", _TEXT, target, tool)
        return
    sources = _sources(located, form, step, others)
    if isinstance(sources, Problem):
        yield sources
    elif target is not None:
        yield from _misfits(located, form, sources, target, tool)


def _sources(located: Located, form: Reference, step: str, others: Referable) -> list[Typed] | Problem:
    """What the reference may bring: the result of the step's tool, or that of a substitute."""
    if form.step == step:
        return problem(
            Fault.BAD_REFERENCE, located.at, f"{form} is of the step itself", "Refer to an earlier step"
        )
    referred = others.steps.get(form.step)
    if form.step in others.unread:
        return []
    if referred is None:
        words = f"there is no step {form.step!r}"
        return problem(
            Fault.UNKNOWN_STEP,
            located.at,
            words,
            f"Refer to a step of this plan.{others.nearest(form.step, others.steps)}",
        )
    if referred.can_be_skipped and not form.has_otherwise:
        words = f"{form} may be missing, since the step {form.step} may be skipped"
        return problem(Fault.MAY_BE_MISSING, located.at, words, 'Add "otherwise" with what is used then')
    names = dict.fromkeys(name for _, name, _ in referred.tries())
    try:
        return [_result(others.tools[name], form) for name in names if name in others.tools]
    except NoSuchField as error:
        words = f"{form} leads to nothing: there is no {error.name!r}"
        remedy = f"Refer to a field of the result.{others.nearest(error.name, error.known)}"
        return problem(Fault.UNKNOWN_FIELD, located.at, words, remedy)


def _misfits(
    located: Located, form: Reference, sources: list[Typed], target: Typed, tool: AnyTool
) -> Iterator[Problem]:
    for source in sources:
        sure = without_null(source)
        if not fits(sure, target):
            yield _wrong_type(located, str(form), sure, target, tool)
        elif not form.has_otherwise and not fits(source, target):
            words = f"{form} may be null, which {tool.name} does not take here"
            remedy = 'Add "otherwise" with what is used then, or refer to a field that is always there'
            yield problem(Fault.MAY_BE_MISSING, located.at, words, remedy)


def _result(tool: AnyTool, form: Reference) -> Typed:
    return result_at(typed(schema_of(tool.result_type, "serialization")), form.path)


def _target(tool: AnyTool, path: Path) -> Typed | None:
    """What the request takes at a place; None where it has none, which its model says."""
    try:
        return functools.reduce(inside, path, typed(schema_of(tool.request_type, "validation")))
    except NoSuchField:
        return None


def _wrong_type(located: Located, what: str, source: Typed, target: Typed, tool: AnyTool) -> Problem:
    words = f"{what} is {source}, and {tool.name} takes {target} here"
    return problem(
        Fault.WRONG_TYPE, located.at, words, "Refer to a field of that type, or join it into a text"
    )
