"""`undoable`: turns an existing activity and its compensation into a tool."""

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

from rescind._temporal_compat import get_activity_name, get_workflow_name
from rescind.adapters._value_encoding import DecodableAs, decode_value, encode_value, get_payload_converter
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

AnyFunction = Callable[..., Any]
T = TypeVar("T")

_current_idempotency_key: ContextVar[str | None] = ContextVar("rescind_idempotency_key", default=None)


def idempotency_key() -> str:
    """Return an idempotency key for the current activity that is stable across its attempts.

    Works inside and outside a saga. A compensation gets a different key from the call that it undoes.
    """
    info = activity.info()
    return _current_idempotency_key.get() or f"{info.workflow_run_id}-{info.activity_id}"


def undoable(
    do: AnyFunction,
    *,
    undo: AnyFunction | str,
    undo_args: Callable[[Any, Any], Sequence[Any]] | None = None,
    undo_if_unsure: bool = False,
    lookup: AnyFunction | None = None,
    idempotent: bool = True,
    refused: Collection[str | type[BaseException]] = (),
    name: str | None = None,
    description: str | None = None,
    risk: Risk = Risk.MEDIUM,
    **options: Unpack[ToolOptions],
) -> Tool[Any, Any]:
    """Declare how to undo an existing activity, so that each call to it in a saga block becomes a step.

    Workflows keep calling `workflow.execute_activity(...)`, and other callers are unaffected. Register both activities
    with the worker as usual.

    Args:
        do: The activity function or method.
        undo: The compensating activity, or its name. It may return a `Restoration`, and raise
            `rescind.evidence.Conflict` to protect another writer's changes. With neither a `Restoration` nor a lookup,
            the undo is reported as `unverified`.
        undo_args: `(arguments, result) -> [...]`, which builds the arguments of `undo`. By default they are matched
            with the arguments of `do` by name and type.
        undo_if_unsure: If the call's outcome is unknown, run `undo` with a result of None instead of alerting an
            operator. `undo` must be harmless if nothing happened.
        lookup: An activity or function with the parameters of `do` that returns the call's result, or None if the call
            had no effect. It runs after a lost response and after the undo.
        idempotent: Whether `do` is safe to retry after a lost response.
        refused: Exception types, or their names, which guarantee that the call had no effect.
        name: The tool name, stored permanently in the ledger. Defaults to `activity.` plus the activity name.
        description: Shown to operators and planners, followed by the name of the undo. Defaults to the first paragraph
            of the activity's docstring.
        risk: How much damage a wrong call can do.
        options: Other `Tool` options. `undo_timeout` defaults to one minute.

    Returns:
        The tool, for use in a catalogue, in plans and with `rescind.testing`.

    Raises:
        ToolRefused: The arguments of `undo` cannot be derived, or the activity is already declared undoable.
    """
    activity_name = require_activity_name(do)
    existing = UNDOABLE_ACTIVITIES.get(activity_name)
    if existing and unsafe.in_sandbox():  # the sandbox re-imports the module for each workflow
        return existing.tool
    if existing and existing.do == do:
        problem = "the activity is already declared undoable; remove one declaration"
        raise ToolRefused(activity_name, [problem])
    if "quick" in options:
        raise ToolRefused(activity_name, ["quick is not supported, because each call keeps its own options"])
    undone_by = undo if isinstance(undo, str) else undo.__name__
    declared = _UndoableDeclaration(
        name=activity_name,
        do=do,
        undo=undo,
        lookup=lookup,
        parameters=read_activity_parameters(do, activity_name),
        undo_args=undo_args,
        undo_if_unsure=undo_if_unsure,
        idempotent=idempotent,
        refused=frozenset(error if isinstance(error, str) else error.__name__ for error in refused),
        tool_name=name or _derive_tool_name(activity_name),
        description=f"{(description or _get_docstring_summary(do)).rstrip('.')}. Undone by {undone_by}.",
        risk=risk,
        options=options,
    )
    UNDOABLE_ACTIVITIES[activity_name] = UndoableActivity(
        activity_name, do, declared.build_tool({}), declared
    )
    return UNDOABLE_ACTIVITIES[activity_name].tool


@dataclass(frozen=True)
class UndoableActivity:
    """An existing activity, under its registered name, with the tool built from its declaration."""

    name: str
    do: AnyFunction
    tool: Tool[Any, Any]
    declared: _UndoableDeclaration

    def build_request(self, args: Sequence[Any], converter: PayloadConverter) -> Request | None:
        """Build the tool request for a call, or return None if it has too many arguments."""
        if len(args) > len(self.declared.parameters):
            return None
        named_args = zip(self.declared.parameters, args, strict=False)
        fields = {name: encode_value(arg, converter) for name, arg in named_args}
        request: Request = self.tool.request_type.model_construct(set(fields), **fields)
        return request


UNDOABLE_ACTIVITIES: dict[str, UndoableActivity] = {}
"""The activities declared with `undoable`, by activity type."""


CHILD_SAGA_WORKFLOWS: set[str] = set()
"""The workflow types declared with `saga_part`."""


def saga_part(definition: type[T]) -> type[T]:
    """Make an existing workflow class a child saga whenever it is started as a child inside a saga block.

    Its calls to undoable activities become steps of the parent's saga and are undone with it, even after the child has
    completed. The workflow must not open its own `Saga`, and is unaffected when started in any other way.

    Returns:
        The class, so that this function also works as a decorator.
    """
    CHILD_SAGA_WORKFLOWS.add(get_workflow_name(definition))
    return definition


def build_undoable_tools(activities: Iterable[AnyFunction]) -> list[Tool[Any, Any]]:
    """Build tools for a worker's undoable activities, using the worker's bound methods.

    Raises:
        ToolRefused: An activity is registered without its compensation.
    """
    bound = {name: function for function in activities if (name := get_activity_name(function))}
    return [
        UNDOABLE_ACTIVITIES[name].declared.build_tool(bound) for name in bound if name in UNDOABLE_ACTIVITIES
    ]


def get_safeguard_warnings(tool: Tool[Any, Any]) -> list[str]:
    """Return a warning for each optional safeguard, such as a lookup, that the tool lacks."""
    if tool.read_only:
        return []
    matches = (entry.declared for entry in UNDOABLE_ACTIVITIES.values() if entry.tool.name == tool.name)
    declared = next(matches, None)
    if declared is not None:
        return declared.get_warnings()
    return [] if tool.lookup else [_NO_LOOKUP_WARNING.format("must be resolved by an operator")]


def are_all_undoable_activities(tools: Collection[str]) -> bool:
    """Return whether `tools` is non-empty and names only tools declared with `undoable`."""
    return bool(tools) and {*tools} <= {entry.tool.name for entry in UNDOABLE_ACTIVITIES.values()}


@dataclass(frozen=True)
class ActivityParameter:
    """A parameter of an activity: its type, and its default or `inspect.Parameter.empty`."""

    kind: Any
    default: Any


@dataclass(frozen=True)
class _UndoableDeclaration:
    name: str
    do: AnyFunction
    undo: AnyFunction | str
    lookup: AnyFunction | None
    parameters: Mapping[str, ActivityParameter]
    undo_args: Callable[[Any, Any], Sequence[Any]] | None
    undo_if_unsure: bool
    idempotent: bool
    refused: frozenset[str]
    tool_name: str
    description: str
    risk: Risk
    options: ToolOptions

    def build_tool(self, bound: Mapping[str, AnyFunction]) -> Tool[Any, Any]:
        """Build the tool, preferring the worker's functions in `bound` to the declared ones."""
        do, undo = bound.get(self.name, self.do), self._resolve_undo(bound)
        lookup = self.lookup and bound.get(get_activity_name(self.lookup) or "", self.lookup)
        undo_defaults = {} if self.undo_args or isinstance(undo, str) else self._match_undo_parameters(undo)
        input_type, result_type = self._create_models()
        call = _parameterize_generic(Call, input_type)
        applied = _parameterize_generic(Applied, result_type)
        lookup_type = applied | Absent | Unknown
        receipt = _parameterize_generic(Receipt, input_type, result_type)

        def undo_arguments(receipt: Any) -> Sequence[Any]:
            args = self._decode_arguments(receipt.call)
            if self.undo_args:
                result = decode_value(receipt.result.value, self._get_return_type(), get_payload_converter())
                return self.undo_args(SimpleNamespace(**args), result)
            return [args.get(name, default) for name, default in undo_defaults.items()]

        def forward_arguments(call: Any) -> Sequence[Any]:
            decoded = self._decode_arguments(call)
            return [value for name, value in decoded.items() if name in call.request.model_fields_set]

        def to_result(value: Any) -> Any:
            return result_type(value=encode_value(value, get_payload_converter()))

        def to_lookup_result(value: Any) -> Any:
            return Absent() if value is None else applied(result=to_result(value))

        def define_activity(
            role: str, function: AnyFunction, input_type: Any, return_type: Any
        ) -> AnyFunction:
            parameter_name = next(iter(inspect.signature(function).parameters))
            function.__annotations__ = {parameter_name: input_type, "return": return_type}
            return activity.defn(name=f"{self.name}.{role}", no_thread_cancel_exception=True)(function)

        adapted_lookup = (
            _wrap_as_tool_function(lookup, forward_arguments, to_lookup_result) if lookup else None
        )
        repeat = Repeat.LOOKED_UP if lookup else Repeat.DEDUPLICATED if self.idempotent else Repeat.NEVER
        if isinstance(undo, str):
            compensate = _make_failing_undo_stub(undo)
        else:
            compensate = _wrap_as_tool_function(undo, undo_arguments, _to_restoration)
        if adapted_lookup:
            compensate = _add_undo_verification(compensate, adapted_lookup)
        options: ToolOptions = {"repeat": repeat, "undo_timeout": _DEFAULT_UNDO_TIMEOUT, **self.options}
        if "classify_error" not in options:
            options.setdefault("proves", self._classify_error)
        forward = _wrap_as_tool_function(do, forward_arguments, to_result)
        tool: Tool[Any, Any] = Tool(
            name=self.tool_name,
            description=self.description,
            forward=define_activity("step", forward, call, result_type),
            compensate=define_activity("undo", compensate, receipt, Restoration),
            lookup=define_activity("lookup", adapted_lookup, call, lookup_type) if adapted_lookup else None,
            is_reversible=True,
            risk=self.risk,
            undo_if_unsure=self.undo_if_unsure,
            **options,
        )
        return tool

    def get_warnings(self) -> list[str]:
        """Describe the missing safeguards and their consequences."""
        if self.lookup:
            return []
        consequence = "is undone to be safe" if self.undo_if_unsure else "must be resolved by an operator"
        warnings = [_NO_LOOKUP_WARNING.format(consequence)]
        if isinstance(self.undo, str) or typing.get_type_hints(self.undo).get("return") is not Restoration:
            warnings.append("no comparison: its undo is unverified")
        return warnings

    def _resolve_undo(self, bound: Mapping[str, AnyFunction]) -> AnyFunction | str:
        """Return the undo registered with this worker, which may be a test's mock."""
        name = self.undo if isinstance(self.undo, str) else get_activity_name(self.undo) or ""
        if name in bound:
            return bound[name]
        if bound and name:
            message = f"the undo {name!r} is not among the worker's activities; register it"
            raise ToolRefused(self.name, [message])
        return self.undo

    def _match_undo_parameters(self, undo: AnyFunction) -> dict[str, Any]:
        """Check that the forward arguments fit the undo by name, and return the default of each undo parameter."""
        undo_parameters = read_activity_parameters(undo, self.name)
        names = [
            name
            for name, parameter in undo_parameters.items()
            if name in self.parameters or parameter.default is _NO_DEFAULT
        ]
        for name in names:
            source = self.parameters.get(name)
            if source is None or not _are_types_compatible(source.kind, undo_parameters[name].kind):
                problem = (
                    "which has another type in the activity" if source else "which the activity does not take"
                )
                message = (
                    f"the undo {undo.__name__} takes {name!r}, {problem}; "
                    "pass undo_args=lambda args, result: [...]"
                )
                raise ToolRefused(self.name, [message])
        return {name: parameter.default for name, parameter in undo_parameters.items()}

    def _create_models(self) -> tuple[Any, Any]:
        fields: dict[str, Any] = {
            name: (
                Annotated[Any, DecodableAs(parameter.kind)],
                ... if parameter.default is _NO_DEFAULT else _encode_param_default(parameter.default),
            )
            for name, parameter in self.parameters.items()
        }
        request_type = create_model(
            self.name, __base__=_ActivityArguments, __doc__=f"The arguments of {self.name}.", **fields
        )
        value: Any = (Annotated[Any, DecodableAs(self._get_return_type())], None)
        doc = f"The result of {self.name}."
        result_type = create_model(f"{self.name}_result", __base__=_ActivityResult, __doc__=doc, value=value)
        return request_type, result_type

    def _get_return_type(self) -> Any:
        return typing.get_type_hints(self.do).get("return", Any)

    def _decode_arguments(self, call: Any) -> dict[str, Any]:
        request, converter = call.request, get_payload_converter()
        return {
            name: decode_value(getattr(request, name), parameter.kind, converter)
            if name in request.model_fields_set
            else parameter.default
            for name, parameter in self.parameters.items()
        }

    def _classify_error(self, error: BaseException) -> Evidence | None:
        """Treat only the `refused` errors as having no effect. The call's retry policy limits the attempts."""
        failure = error if isinstance(error, ApplicationError) else None
        names = {base.__name__ for base in type(error).__mro__}
        if failure and failure.type:
            names.add(failure.type)
        delay = failure.next_retry_delay if failure else None
        return Evidence(
            nothing_happened=bool(names & self.refused),
            try_again=not (failure and failure.non_retryable),
            retry_after=delay.total_seconds() if delay else None,
        )


_NO_LOOKUP_WARNING = "no lookup: a call whose reply is lost {}"
_NO_DEFAULT: Any = inspect.Parameter.empty
_DEFAULT_UNDO_TIMEOUT = timedelta(minutes=1)
"""Generous, because no call site sets a timeout for the undo."""


class _ActivityArguments(Request):
    @model_serializer(mode="wrap")
    def _omit_unset(self, handler: SerializerFunctionWrapHandler) -> dict[str, Any]:
        return {name: value for name, value in handler(self).items() if name in self.model_fields_set}


class _ActivityResult(Result):
    @model_validator(mode="before")
    @classmethod
    def _wrap_bare_value(cls, value: object) -> object:
        """Let an operator supply the activity's return value without the wrapper."""
        return value if isinstance(value, cls) or _is_serialized_result(value) else {"value": value}


def _is_serialized_result(value: object) -> bool:
    return isinstance(value, dict) and cast("dict[str, object]", value).keys() <= {"changed", "value"}


def _parameterize_generic(generic: Any, *models: Any) -> Any:
    """Subscript a generic model with types that are known only at run time."""
    return generic[models]


def _derive_tool_name(activity_name: str) -> str:
    snake_case = re.sub(r"[^A-Za-z0-9]+|(?<=[a-z0-9])(?=[A-Z])", "_", activity_name)
    return f"activity.{snake_case.strip('_').lower()}"


def require_activity_name(function: AnyFunction) -> str:
    """Return the activity's registered name, or raise `ToolRefused` if it has none."""
    name = get_activity_name(function)
    if name is None:
        label = getattr(function, "__name__", repr(function))
        raise ToolRefused(label, ["not a named activity; decorate it with @activity.defn"])
    return name


def read_activity_parameters(function: AnyFunction, activity_name: str) -> dict[str, ActivityParameter]:
    """Return an activity's parameters, without `self`. Raise `ToolRefused` unless all are named and positional."""
    function = getattr(function, "__func__", function)
    declared = list(inspect.signature(function).parameters.values())
    hints = typing.get_type_hints(function)
    if any(
        parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD, parameter.KEYWORD_ONLY)
        for parameter in declared
    ):
        message = f"{function.__name__} has variadic or keyword-only parameters; the ledger needs named positional ones"
        raise ToolRefused(activity_name, [message])
    return {
        parameter.name: ActivityParameter(hints.get(parameter.name, Any), parameter.default)
        for parameter in declared[_is_unbound_method(function) :]
    }


def _encode_param_default(default: Any) -> JsonValue:
    """Encode a default for the planner's schema only; calls that omit the argument use the real default."""
    with suppress(Exception):
        return encode_value(default, PayloadConverter.default)
    return None


def _is_unbound_method(function: AnyFunction) -> bool:
    if inspect.ismethod(function):
        return False
    names = list(inspect.signature(function).parameters)
    return bool(names) and names[0] == "self"


def _are_types_compatible(first: Any, second: Any) -> bool:
    return Any in (first, second) or first == second


def _to_restoration(value: Any) -> Restoration:
    if isinstance(value, Restoration):
        return value
    return Restoration.unverified("the undo succeeded, but the resulting state was not checked")


def _wrap_as_tool_function(
    function: AnyFunction, arguments: AnyFunction, convert_result: AnyFunction
) -> AnyFunction:
    """Wrap a function in the tool signature, keeping it async or synchronous."""

    async def run(call: Any) -> Any:
        with _idempotency_key_context(call):
            return convert_result(await function(*arguments(call)))

    def run_in_thread(call: Any) -> Any:
        with _idempotency_key_context(call):
            return convert_result(function(*arguments(call)))

    return run if inspect.iscoroutinefunction(function) else run_in_thread


def _add_undo_verification(undo: AnyFunction, lookup: AnyFunction) -> AnyFunction:

    def verify(restoration: Restoration, lookup_result: Any) -> Restoration:
        if not isinstance(lookup_result, Absent):
            raise RuntimeError("the undo reported success, but the lookup still finds the effect")
        if restoration.grade == "unverified":
            return Restoration.equivalent("the lookup no longer finds the effect")
        return restoration

    async def run(receipt: Any) -> Restoration:
        restoration = await undo(receipt)
        is_async = inspect.iscoroutinefunction(lookup)
        return verify(
            restoration, await (lookup(receipt.call) if is_async else asyncio.to_thread(lookup, receipt.call))
        )

    def run_in_thread(receipt: Any) -> Restoration:
        restoration = undo(receipt)
        lookup_result = lookup(receipt.call)
        return verify(
            restoration, asyncio.run(lookup_result) if inspect.iscoroutine(lookup_result) else lookup_result
        )

    return run if inspect.iscoroutinefunction(undo) else run_in_thread


def _make_failing_undo_stub(name: str) -> AnyFunction:
    async def undo(_: Any) -> Restoration:
        raise LookupError(f"the undo activity {name!r} is not registered with this worker")

    return undo


@contextmanager
def _idempotency_key_context(call: Any) -> Generator[None]:
    token = _current_idempotency_key.set(call.key if isinstance(call, Call) else call.call.undo_key)
    try:
        yield
    finally:
        _current_idempotency_key.reset(token)


def _get_docstring_summary(do: AnyFunction) -> str:
    docstring = inspect.getdoc(do) or f"The activity {require_activity_name(do)}"
    return docstring.split("\n\n")[0].replace("\n", " ")
