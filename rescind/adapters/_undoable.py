"""`undoable`: says beside an existing activity what undoes it, which makes a tool of it."""

from __future__ import annotations

import asyncio
import inspect
import re
import typing
from collections.abc import Callable, Collection, Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from types import SimpleNamespace
from typing import Annotated, Any, TypeVar, cast

from pydantic import JsonValue, SerializerFunctionWrapHandler, create_model, model_serializer, model_validator
from temporalio import activity
from temporalio.converter import PayloadConverter
from temporalio.exceptions import ApplicationError
from temporalio.workflow import unsafe
from typing_extensions import Unpack

from rescind.adapters._payloads import Typed, converter_here, read, written
from rescind.contract._errors import ToolRefused
from rescind.contract._models import (
    Absent,
    Applied,
    Call,
    Receipt,
    Repeat,
    Request,
    Restoration,
    Result,
    Unknown,
)
from rescind.contract._tool import Risk, Tool, ToolOptions
from rescind.evidence import Evidence

Function = Callable[..., Any]
T = TypeVar("T")

_key: ContextVar[str | None] = ContextVar("rescind_idempotency_key", default=None)


def idempotency_key() -> str:
    """The key that an existing activity passes to its provider: the same for every attempt of this call.

    It works in a saga and without one. An undo has a key of its own.
    """
    info = activity.info()
    return _key.get() or f"{info.workflow_run_id}-{info.activity_id}"


def undoable(
    do: Function,
    *,
    undo: Function | str,
    undo_args: Callable[[Any, Any], Sequence[Any]] | None = None,
    undo_if_unsure: bool = False,
    lookup: Function | None = None,
    idempotent: bool = True,
    refused: Collection[str | type[BaseException]] = (),
    name: str | None = None,
    description: str | None = None,
    risk: Risk = Risk.MEDIUM,
    **options: Unpack[ToolOptions],
) -> Tool[Any, Any]:
    """Say how an existing activity is undone: in a saga's block each call of it is a step from then on.

    The calls stay `workflow.execute_activity(...)`, and both activities stay what they are for everybody else. The
    worker finds them in its list of activities.

    Args:
        do: The activity: a function, or a method of its class.
        undo: The activity that takes it back, or its name. One that answers with a `Restoration` says itself how well
            it restored, and raises `rescind.evidence.Conflict` where undoing would destroy somebody else's work; of any
            other the report says `unverified`, unless there is a lookup to compare by.
        undo_args: `(arguments, result) -> [...]`, what the undo is given; by default those arguments of the activity
            that it has parameters for, by name and type.
        undo_if_unsure: The undo does no harm where there is nothing to undo, so that it also runs where nobody can tell
            whether the activity took effect; the result is None then. Otherwise that is for a person to say.
        lookup: An activity or function with the parameters of `do` that answers with its result, or with None where it
            has not taken effect. It is asked after a lost reply, and after the undo.
        idempotent: Calling it again after a lost reply does no harm. Otherwise it is not called again.
        refused: Errors, or their types' names, that prove that nothing happened.
        name: The tool's name, which the ledger keeps for ever; by default `activity.` and the activity's.
        description: What it does, for people and planners; by default the first paragraph of its docstring. What undoes
            it is added.
        risk: How bad it is when it does the wrong thing.
        options: The other parts of a `Tool`: times, retries, `late_for`, `undo_within`, `acts_on`, `proves`. By default
            an undo has a minute.

    Returns:
        The tool, for a catalogue, for plans, and for `rescind.testing`.

    Raises:
        ToolRefused: The undo can't be called with what is known, or the activity has an undo already.
    """
    activity_name = name_of(do)
    known = UNDOABLE.get(activity_name)
    if known and unsafe.in_sandbox():  # the module is run again for each workflow, and says the same
        return known.tool
    if known and known.do == do:
        raise ToolRefused(
            activity_name, ["it is declared undoable already, and one of the two would be forgotten"]
        )
    if "quick" in options:
        raise ToolRefused(activity_name, ["it can't be quick, since each call of it keeps its own options"])
    undone_by = undo if isinstance(undo, str) else undo.__name__
    declared = _Declaration(
        name=activity_name,
        do=do,
        undo=undo,
        lookup=lookup,
        parameters=parameters(do, activity_name),
        undo_args=undo_args,
        undo_if_unsure=undo_if_unsure,
        idempotent=idempotent,
        refused=frozenset(each if isinstance(each, str) else each.__name__ for each in refused),
        tool_name=name or _tool_name(activity_name),
        description=f"{(description or _first_words(do)).rstrip('.')}. Undone by {undone_by}.",
        risk=risk,
        options=options,
    )
    UNDOABLE[activity_name] = Undoable(activity_name, do, declared.tool({}), declared)
    return UNDOABLE[activity_name].tool


@dataclass(frozen=True)
class Undoable:
    """An existing activity that has an undo.

    Attributes:
        name: The activity's name, by which workflows call it.
        do: Its function.
        tool: The tool that it is.
        declared: How the tool is made.
    """

    name: str
    do: Function
    tool: Tool[Any, Any]
    declared: _Declaration

    def request(self, args: Sequence[Any], converter: PayloadConverter) -> Request | None:
        """The tool's request for a call with these arguments; None where the activity does not take so many."""
        if len(args) > len(self.declared.parameters):
            return None
        given = {
            name: written(arg, converter) for name, arg in zip(self.declared.parameters, args, strict=False)
        }
        request: Request = self.tool.request_type.model_construct(set(given), **given)
        return request


UNDOABLE: dict[str, Undoable] = {}
"""The existing activities that have an undo, by the names by which workflows call them."""


PARTS: set[str] = set()
"""The existing workflows that are a part of the saga whose workflow starts them, by their names."""


def saga_part(definition: type[T]) -> type[T]:
    """Say that an existing workflow is a part of the saga in whose block another workflow starts it as its child.

    Its calls of undoable activities are steps of that saga then, and are undone with it, also where the child has
    completed. Started in any other way it runs as ever. The child has no `async with Saga()` of its own.

    Args:
        definition: The workflow's class, which is answered, so that this is a decorator, too.
    """
    PARTS.add(str(getattr(definition, "__temporal_workflow_definition").name))
    return definition


def among(activities: Iterable[Function]) -> list[Tool[Any, Any]]:
    """The tools among a worker's activities, whose methods are bound as they are there.

    Raises:
        ToolRefused: The worker has an activity, and not the one that undoes it.
    """
    bound = {name: each for each in activities if (name := _defined(each))}
    return [UNDOABLE[name].declared.tool(bound) for name in bound if name in UNDOABLE]


def lacks(tool: Tool[Any, Any]) -> list[str]:
    """What Rescind can't tell of a tool's steps, since its declaration lacks a part; it can be added at any time."""
    if tool.read_only:
        return []
    declared = next((each.declared for each in UNDOABLE.values() if each.tool.name == tool.name), None)
    if declared is not None:
        return declared.lacks()
    return [] if tool.lookup else [_NO_LOOKUP.format("is for a person to settle")]


def are_unchanged_calls(tools: Collection[str]) -> bool:
    """Whether there are steps, and those of these tools are all calls that stayed as they were without a saga."""
    return bool(tools) and {*tools} <= {each.tool.name for each in UNDOABLE.values()}


@dataclass(frozen=True)
class Parameter:
    """A parameter of an activity: its type, and its default or `inspect.Parameter.empty`."""

    kind: Any
    default: Any


@dataclass(frozen=True)
class _Declaration:
    name: str
    do: Function
    undo: Function | str
    lookup: Function | None
    parameters: Mapping[str, Parameter]
    undo_args: Callable[[Any, Any], Sequence[Any]] | None
    undo_if_unsure: bool
    idempotent: bool
    refused: frozenset[str]
    tool_name: str
    description: str
    risk: Risk
    options: ToolOptions

    def tool(self, bound: Mapping[str, Function]) -> Tool[Any, Any]:
        """The tool, with the functions as a worker has them; without one, as they were declared."""
        do, undo = bound.get(self.name, self.do), self._undo(bound)
        lookup = self.lookup and bound.get(_defined(self.lookup) or "", self.lookup)
        wanted = () if self.undo_args or isinstance(undo, str) else self._wanted(undo)
        takes, gives = self._models()
        call, applied, receipt = _of(Call, takes), _of(Applied, gives), _of(Receipt, takes, gives)

        def undone(receipt: Any) -> Sequence[Any]:
            args = self._arguments(receipt.call)
            if self.undo_args:
                return self.undo_args(SimpleNamespace(**args), self._result(receipt.result))
            return [args[each] for each in wanted]

        def given(call: Any) -> Sequence[Any]:
            return [
                value
                for name, value in self._arguments(call).items()
                if name in call.request.model_fields_set
            ]

        def answered(value: Any) -> Any:
            return gives(value=_plain(value))

        def found(value: Any) -> Any:
            return Absent() if value is None else applied(result=answered(value))

        def part(role: str, function: Function, takes: Any, answers: Any) -> Function:
            function.__annotations__ = {
                next(iter(inspect.signature(function).parameters)): takes,
                "return": answers,
            }
            return activity.defn(name=f"{self.name}.{role}", no_thread_cancel_exception=True)(function)

        look = _calling(lookup, given, found) if lookup else None
        repeat = Repeat.LOOKED_UP if lookup else Repeat.DEDUPLICATED if self.idempotent else Repeat.NEVER
        compensate = _calling(undo, undone, _restored) if not isinstance(undo, str) else _not_here(undo)
        if look:
            compensate = _compared(compensate, look)
        options: ToolOptions = {
            "proves": self._proves,
            "repeat": repeat,
            "undo_timeout": _ONE_MINUTE,
            **self.options,
        }
        tool: Tool[Any, Any] = Tool(
            name=self.tool_name,
            description=self.description,
            forward=part("step", _calling(do, given, answered), call, gives),
            compensate=part("undo", compensate, receipt, Restoration),
            lookup=part("lookup", look, call, applied | Absent | Unknown) if look else None,
            is_reversible=True,
            risk=self.risk,
            undo_if_unsure=self.undo_if_unsure,
            **options,
        )
        return tool

    def lacks(self) -> list[str]:
        """What is missing for the full form of a tool, and what that means."""
        if self.lookup:
            return []
        found = [
            _NO_LOOKUP.format("is undone to be safe" if self.undo_if_unsure else "is for a person to settle")
        ]
        if isinstance(self.undo, str) or typing.get_type_hints(self.undo).get("return") is not Restoration:
            found.append("no comparison: its undo is unverified")
        return found

    def _undo(self, bound: Mapping[str, Function]) -> Function | str:
        """The undo as the worker has it: a test's own where a worker is given one, and never another one's."""
        name = self.undo if isinstance(self.undo, str) else _defined(self.undo) or ""
        if name in bound:
            return bound[name]
        if bound and name:
            words = (
                f"its undo {name!r} is not among the worker's activities, so that nothing could take it back"
            )
            raise ToolRefused(self.name, [words])
        return self.undo

    def _wanted(self, undo: Function) -> Sequence[str]:
        """The arguments that the undo is given by default."""
        taken = parameters(undo, self.name)
        wanted = [name for name, each in taken.items() if name in self.parameters or each.default is _NONE]
        for name in wanted:
            has = self.parameters.get(name)
            if has is None or not _is_alike(has.kind, taken[name].kind):
                what = "of another type" if has else "which is none of its arguments"
                words = (
                    f"its undo {undo.__name__} takes {name!r}, {what}; say what it is given: "
                    "undo_args=lambda args, result: [...]"
                )
                raise ToolRefused(self.name, [words])
        return wanted

    def _models(self) -> tuple[Any, Any]:
        fields: dict[str, Any] = {
            name: (Annotated[Any, Typed(each.kind)], ... if each.default is _NONE else _shown(each.default))
            for name, each in self.parameters.items()
        }
        takes = create_model(
            self.name, __base__=_Arguments, __doc__=f"The arguments of {self.name}.", **fields
        )
        value: Any = (Annotated[Any, Typed(self._returns())], None)
        return takes, create_model(
            f"{self.name}_result", __base__=_Answer, __doc__=f"What {self.name} answers.", value=value
        )

    def _returns(self) -> Any:
        return typing.get_type_hints(self.do).get("return", Any)

    def _arguments(self, call: Any) -> dict[str, Any]:
        """The arguments of a call, with the defaults of those that it does not have."""
        request, converter = call.request, converter_here()
        return {
            name: read(getattr(request, name), each.kind, converter)
            if name in request.model_fields_set
            else each.default
            for name, each in self.parameters.items()
        }

    def _result(self, result: Any) -> Any:
        return read(result.value, self._returns(), converter_here())

    def _proves(self, error: BaseException) -> Evidence | None:
        """Only what was declared proves anything; the call's own retry policy says how often it is tried."""
        said = error if isinstance(error, ApplicationError) else None
        names = {each.__name__ for each in type(error).__mro__}
        if said and said.type:
            names.add(said.type)
        delay = said.next_retry_delay if said else None
        return Evidence(
            nothing_happened=bool(names & self.refused),
            try_again=not (said and said.non_retryable),
            retry_after=delay.total_seconds() if delay else None,
        )


_NO_LOOKUP = "no lookup: a call whose reply is lost {}"

_NONE: Any = inspect.Parameter.empty

_ONE_MINUTE = timedelta(minutes=1)
"""For an undo: by hand its call has a time of its own, and nobody has thought of one here."""


class _Arguments(Request):
    @model_serializer(mode="wrap")
    def _given(self, handler: SerializerFunctionWrapHandler) -> dict[str, Any]:
        """Without those that the call leaves to their defaults."""
        return {name: value for name, value in handler(self).items() if name in self.model_fields_set}


class _Answer(Result):
    @model_validator(mode="before")
    @classmethod
    def _bare(cls, given: object) -> object:
        """A person who says what a call has answered says just that."""
        return given if isinstance(given, cls) or _has_fields(given) else {"value": given}


def _has_fields(given: object) -> bool:
    """Whether it is a result as JSON, and not just what the call has answered."""
    return isinstance(given, dict) and cast("dict[str, object]", given).keys() <= {"changed", "value"}


def _of(generic: Any, *models: Any) -> Any:
    """A generic model of models that are known at run time."""
    return generic[models]


def _tool_name(activity_name: str) -> str:
    words = re.sub(r"[^A-Za-z0-9]+|(?<=[a-z0-9])(?=[A-Z])", "_", activity_name)
    return f"activity.{words.strip('_').lower()}"


def name_of(function: Function) -> str:
    """The name by which workflows call an activity.

    Raises:
        ToolRefused: It is none.
    """
    name = _defined(function)
    if name is None:
        shown = getattr(function, "__name__", repr(function))
        raise ToolRefused(
            shown, ["it is no activity with a name of its own; decorate it with @activity.defn"]
        )
    return name


def parameters(function: Function, activity_name: str) -> dict[str, Parameter]:
    """The parameters of an activity by their names, without `self`.

    Raises:
        ToolRefused: It takes any number of arguments, so that these have no names.
    """
    function = getattr(function, "__func__", function)
    known = list(inspect.signature(function).parameters.values())
    hints = typing.get_type_hints(function)
    if any(each.kind in (each.VAR_POSITIONAL, each.VAR_KEYWORD, each.KEYWORD_ONLY) for each in known):
        words = f"{function.__name__} takes arguments without a name or a place, by which the ledger could keep them"
        raise ToolRefused(activity_name, [words])
    return {
        each.name: Parameter(hints.get(each.name, Any), each.default)
        for each in known[_is_of_a_class(function) :]
    }


def _defined(function: Function) -> str | None:
    name: str | None = getattr(getattr(function, "__temporal_activity_definition", None), "name", None)
    return name


def _shown(default: Any) -> JsonValue:
    """A parameter's default as a planner is told of it; a call without the argument leaves it to the activity."""
    with suppress(Exception):
        return written(default, PayloadConverter.default)
    return None


def _is_of_a_class(function: Function) -> bool:
    """Whether it is a method that has no object yet."""
    if inspect.ismethod(function):
        return False
    named = list(inspect.signature(function).parameters)
    return bool(named) and named[0] == "self"


def _is_alike(one: Any, other: Any) -> bool:
    return Any in (one, other) or one == other


def _plain(value: Any) -> Any:
    return written(value, converter_here())


def _restored(value: Any) -> Restoration:
    if isinstance(value, Restoration):
        return value
    return Restoration.unverified("the undo ended without an error, and nothing has compared the world")


def _calling(function: Function, arguments: Function, answer: Function) -> Function:
    """A tool's function around an existing one: `async def` where that is."""

    async def run(call: Any) -> Any:
        with _keyed(call):
            return answer(await function(*arguments(call)))

    def run_in_thread(call: Any) -> Any:
        with _keyed(call):
            return answer(function(*arguments(call)))

    return run if inspect.iscoroutinefunction(function) else run_in_thread


def _compared(undo: Function, look: Function) -> Function:
    """The undo, and then the lookup, which has to find nothing of it any more."""

    def graded(restoration: Restoration, found: Any) -> Restoration:
        if not isinstance(found, Absent):
            raise RuntimeError(
                "the undo ended without an error, and the lookup still finds what was to be undone"
            )
        is_open = restoration.grade == "unverified"
        return Restoration.equivalent("its lookup finds nothing of it any more") if is_open else restoration

    async def run(receipt: Any) -> Restoration:
        restoration = await undo(receipt)
        is_async = inspect.iscoroutinefunction(look)
        return graded(
            restoration, await (look(receipt.call) if is_async else asyncio.to_thread(look, receipt.call))
        )

    def run_in_thread(receipt: Any) -> Restoration:
        restoration = undo(receipt)
        found = look(receipt.call)
        return graded(restoration, asyncio.run(found) if inspect.iscoroutine(found) else found)

    return run if inspect.iscoroutinefunction(undo) else run_in_thread


def _not_here(name: str) -> Function:
    async def undo(_: Any) -> Restoration:
        raise LookupError(f"no worker with the activity {name!r} was asked")

    return undo


@contextmanager
def _keyed(given: Any) -> Generator[None]:
    token = _key.set(given.key if isinstance(given, Call) else given.call.undo_key)
    try:
        yield
    finally:
        _key.reset(token)


def _first_words(do: Function) -> str:
    return (inspect.getdoc(do) or f"The activity {name_of(do)}").split("\n\n")[0].replace("\n", " ")
