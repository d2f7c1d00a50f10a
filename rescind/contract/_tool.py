"""What a tool is, and what is refused when one is declared."""

from __future__ import annotations

import dis
import functools
import inspect
import json
import re
import typing
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from types import CodeType, FunctionType, ModuleType, UnionType
from typing import TYPE_CHECKING, Any, Generic, Literal, Self, TypeAlias, TypedDict, cast, overload

from pydantic import (
    BaseModel,
    ConfigDict,
    Field,
    Secret,
    SecretBytes,
    SecretStr,
    ValidationError,
    model_validator,
)
from pydantic.errors import PydanticInvalidForJsonSchema
from temporalio.common import RetryPolicy
from typing_extensions import Unpack

from rescind.contract._errors import ToolRefused
from rescind.contract._models import (
    Absent,
    Applied,
    Call,
    Receipt,
    Repeat,
    Req,
    Request,
    Res,
    Restoration,
    Result,
    Unknown,
)
from rescind.contract._serialization import not_read_back
from rescind.evidence import Proves

BLOCKING_PACKAGES = frozenset({"boto3", "botocore", "docker", "requests", "smtplib", "subprocess", "urllib3"})
"""Packages whose every call blocks."""


BLOCKING_FUNCTIONS = frozenset(
    {
        "time.sleep",
        "psycopg.connect",
        "psycopg.Connection.connect",
        "psycopg.connection.Connection.connect",
        "urllib.request.urlopen",
        "socket.create_connection",
    }
)
"""Single functions that block, in packages that do not otherwise."""


def blocking_call(activity: Callable[..., Any]) -> str | None:
    """Name a blocking function that the activity's code uses, or None.

    It follows the functions of the activity's own module. A client that is handed in, or made in
    another module, can't be told; exceptions and constants of a blocking package are no calls.
    """
    function = inspect.unwrap(activity)
    function = getattr(function, "__func__", function)
    return next(_blocking(function, set()), None) if isinstance(function, FunctionType) else None


def _blocking(function: FunctionType, seen: set[FunctionType]) -> Iterator[str]:
    if function in seen:
        return
    seen.add(function)
    for name, attributes in _uses(function.__code__):
        value = function.__globals__.get(name)
        if isinstance(value, FunctionType) and value.__module__ == function.__module__ and not attributes:
            if not inspect.iscoroutinefunction(value):
                yield from _blocking(value, seen)
        elif (path := _path(value, attributes)) is not None:
            yield path
    for module in _imports(function.__code__):
        if module.split(".")[0] in BLOCKING_PACKAGES:
            yield module


def _path(value: Any, attributes: tuple[str, ...]) -> str | None:
    """The dotted name of what is used, if it blocks."""
    path = value.__name__ if isinstance(value, ModuleType) else _qualified(value)
    for attribute in attributes:
        if path in BLOCKING_FUNCTIONS:
            break
        value, path = getattr(value, attribute, None), f"{path}.{attribute}"
    if not callable(value) or (inspect.isclass(value) and issubclass(value, BaseException)):
        return None
    blocks = path in BLOCKING_FUNCTIONS or path.split(".")[0] in BLOCKING_PACKAGES
    return path if blocks else None


def _uses(code: CodeType) -> Iterator[tuple[str, tuple[str, ...]]]:
    """The names that the code loads, each with the attributes that are taken of it at once."""
    name, attributes = "", list[str]()
    for step in dis.get_instructions(code):
        if step.opname in ("LOAD_ATTR", "LOAD_METHOD") and name:
            attributes.append(str(step.argval))
            continue
        if name:
            yield name, tuple(attributes)
        name, attributes = (str(step.argval), []) if step.opname == "LOAD_GLOBAL" else ("", [])
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _uses(constant)


def _imports(code: CodeType) -> Iterator[str]:
    for step in dis.get_instructions(code):
        if step.opname == "IMPORT_NAME":
            yield str(step.argval)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _imports(constant)


def _qualified(value: object) -> str:
    return f"{getattr(value, '__module__', '')}.{getattr(value, '__qualname__', '')}"


_NAME = re.compile(r"[a-z][a-z0-9_]*(\.[a-z][a-z0-9_]*)+")


_PATH = re.compile(r"(?:[\w.-]|\{\w+\})+(?:/(?:[\w.-]|\{\w+\})+)*")


_OURS = "rescind."


_NOT_AT_ALL = timedelta(0)


if TYPE_CHECKING:  # at run time Pydantic's generic models can't be subscripted by their own type variables
    Forward: TypeAlias = Callable[[Call[Req]], Awaitable[Res] | Res]
    Compensate: TypeAlias = Callable[[Receipt[Req, Res]], Awaitable[Restoration] | Restoration]
    Found: TypeAlias = Applied[Res] | Absent | Unknown
    Lookup: TypeAlias = Callable[[Call[Req]], Awaitable[Found[Res]] | Found[Res]]
    Check: TypeAlias = Callable[[Call[Req]], Awaitable[None] | None]


class Retries(BaseModel):
    """How often, and at which pace, an activity is tried.

    Attributes:
        tries: Attempts at most, the first included.
        first_wait: Wait after the first attempt; it doubles after each further one.
        longest_wait: The longest wait between two attempts.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    tries: int = Field(ge=1)
    first_wait: timedelta = Field(default=timedelta(milliseconds=500), gt=timedelta(0))
    longest_wait: timedelta = timedelta(seconds=30)

    @model_validator(mode="after")
    def _waits_grow(self) -> Self:
        if self.longest_wait < self.first_wait:
            raise ValueError(
                f"longest_wait ({self.longest_wait.total_seconds():g} s) is below first_wait "
                f"({self.first_wait.total_seconds():g} s), and Temporal schedules nothing with such waits; raise it"
            )
        return self

    def policy(self, *, bounded: bool = True) -> RetryPolicy:
        """The same as Temporal's retry policy; unbounded where the tries are counted in the ledger."""
        return RetryPolicy(
            initial_interval=self.first_wait,
            maximum_interval=self.longest_wait,
            maximum_attempts=self.tries if bounded else 0,
        )


class Risk(StrEnum):
    """How bad it is when the tool does the wrong thing; from HIGH on it may be irreversible."""

    LOW = "low"
    MEDIUM = "medium"
    HIGH = "high"
    CRITICAL = "critical"


class Tool(
    BaseModel,
    Generic[Req, Res],
    frozen=True,  # here and not in model_config, since pyright sees only this
    extra="forbid",
    arbitrary_types_allowed=True,
):
    """One thing an agent can do: a forward activity, its compensation, its lookup, and perhaps a check before the call.

    They are ordinary `@activity.defn` functions, `async def` or `def`; a `def` runs in a thread and
    declares `no_thread_cancel_exception=True`, since an exception thrown into the thread could
    fall between the effect and its record.

    Attributes:
        name: A dotted lower-case identifier, `system.verb_noun`; it stays the same for ever, the ledger keeps it.
        description: What it does and what its undo does, for a person or a planner that chooses tools.
        forward: `(Call[Request]) -> Result`.
        compensate: `(Receipt[Request, Result]) -> Restoration`; compares before it undoes, and is idempotent.
        lookup: `(Call[Request]) -> Applied[Result] | Absent | Unknown`.
        check: `(Call[Request]) -> None`; looks at the world just before the call, after people have approved it, and
            raises `rescind.evidence.Refused` where the call can't succeed any more. Whatever it raises, the call is
            not made. It changes nothing, may take half of `timeout`, and is not asked while an earlier attempt may
            have taken effect, since it could be looking at its own work.
        is_reversible: Declared, never derived: with a compensation True, without one False.
        read_only: It changes nothing; it never enters the stack nor the ledger.
        risk: At least HIGH for a tool that is neither reversible nor read-only.
        version: The schema version of request and result; raise it when an old receipt cannot be read any more.
        retriable: After a point of no return it is tried until it succeeds.
        repeat: What a second attempt does while an earlier one is unproven; by default `looked_up` with a
            lookup, `never` without one.
        late_for: How long the provider may still act after the client has gone.
        timeout: How long one attempt's calls to the provider may take together. `async def` activities are
            cut off after it; `def` activities pass `rescind.time_left()` to their client.
        retries: The forward attempts.
        undo_timeout: The same as `timeout`, for the compensation and the lookup.
        undo_retries: The compensation's own budget, counted in the ledger in tries that were begun.
        undo_within: For how long after the commit the step can be undone; None is for ever.
        proves: Weighs the client's errors, from `rescind.evidence`.
        acts_on: The things that it changes, as paths of words and of the request's fields: `s3/{bucket}/{key}`. By
            them the check of a plan knows which of its steps meet; empty where no other step could.
        undo_if_unsure: Where nobody can tell whether a call took effect, its compensation runs, and no person is asked.
            It does no harm where nothing happened, and copes with a result whose fields have their defaults.
        stands_if: A field of the request and the value by which a request says that its effect is to stand: that is its
            approval, nothing is undone, and where the saga fails a person is told so at once.
        loses_if: A field of the request and the value by which a request says that it destroys what no undo brings
            back: people are asked before it, unless the tool is approved beforehand. The undo takes back the rest.
        quick: Its calls end within seconds, so that its steps need no queue: where the workers say
            `RescindPlugin(quick_steps=True)` they run in the workflow task, as local activities.

    Raises:
        ToolRefused: The declaration breaks the contract; the message says what, why, and what to write instead.
    """

    name: str
    description: str
    forward: Callable[..., Any]
    compensate: Callable[..., Any] | None = None
    lookup: Callable[..., Any] | None = None
    check: Callable[..., Any] | None = None
    is_reversible: bool = False
    read_only: bool = False
    risk: Risk = Risk.MEDIUM
    version: int = Field(default=1, ge=1)
    retriable: bool = False
    repeat: Repeat | None = None
    late_for: timedelta = timedelta(0)
    timeout: timedelta = timedelta(seconds=15)
    retries: Retries = Retries(tries=4)
    undo_timeout: timedelta = timedelta(seconds=15)
    undo_retries: Retries = Retries(tries=8)
    undo_within: timedelta | None = None
    proves: Callable[..., Any] | None = None
    acts_on: tuple[str, ...] = ()
    stands_if: tuple[str, str] | None = None
    loses_if: tuple[str, str] | None = None
    undo_if_unsure: bool = False
    quick: bool = False

    @overload
    def __init__(
        self,
        *,
        name: str,
        description: str,
        forward: Forward[Req, Res],
        compensate: Compensate[Req, Res],
        lookup: Lookup[Req, Res] | None = None,
        check: Check[Req] | None = None,
        is_reversible: Literal[True],
        risk: Risk = Risk.MEDIUM,
        undo_if_unsure: bool = False,
        quick: bool = False,
        **options: Unpack[ToolOptions],
    ) -> None: ...
    @overload
    def __init__(
        self,
        *,
        name: str,
        description: str,
        forward: Forward[Req, Res],
        lookup: Lookup[Req, Res] | None = None,
        check: Check[Req] | None = None,
        is_reversible: Literal[False] = False,
        risk: Literal[Risk.HIGH, Risk.CRITICAL],
        **options: Unpack[ToolOptions],
    ) -> None: ...
    @overload
    def __init__(
        self,
        *,
        name: str,
        description: str,
        forward: Forward[Req, Res],
        is_reversible: Literal[False] = False,
        read_only: Literal[True],
        risk: Risk = Risk.LOW,
        **options: Unpack[ReadOptions],
    ) -> None: ...
    def __init__(self, **declared: Any) -> None:
        try:
            super().__init__(**declared)
        except ValidationError as error:
            raise ToolRefused(str(declared.get("name", "?")), _said(error)) from None

    @model_validator(mode="after")
    def _keep_the_contract(self) -> Tool[Req, Res]:
        refuse_unless_sound(self)
        return self

    @property
    def request_type(self) -> type[Req]:
        """The model of the request, read from the forward activity's parameter."""
        request: type[Req] = signature(self.forward).parameter_arguments[0]
        return request

    @property
    def result_type(self) -> type[Res]:
        """The model of the result, read from the forward activity's return annotation."""
        result: type[Res] = signature(self.forward).returns
        return result

    def stands(self, request: object) -> bool:
        """Whether a request, as a model or as plain data, says itself that its effect is to stand."""
        return _says(request, self.stands_if)

    def loses(self, request: object) -> bool:
        """Whether a request, as a model or as plain data, says itself that it destroys something for good."""
        return _says(request, self.loses_if)

    @property
    def repeats(self) -> Repeat:
        """What a second attempt does while an earlier one is unproven, with the default filled in."""
        return self.repeat or (Repeat.LOOKED_UP if self.lookup else Repeat.NEVER)

    @property
    def start_to_close(self) -> timedelta:
        """The time after which Temporal gives a forward attempt up: the provider's and ours."""
        return self.timeout + SLACK

    @property
    def undo_start_to_close(self) -> timedelta:
        """The time after which Temporal gives a compensation's attempt up."""
        return self.undo_timeout + SLACK


def _says(request: object, condition: tuple[str, str] | None) -> bool:
    if condition is None:
        return False
    name, value = condition
    said: object = (
        cast("dict[str, object]", request).get(name)
        if isinstance(request, dict)
        else getattr(request, name, None)
    )
    return said == value


def refuse_unless_sound(tool: Tool[Any, Any]) -> None:
    """Raise ToolRefused with everything that is wrong with the declaration, at once."""
    problems = [*_naming(tool), *_classes(tool), *_times(tool), *_activities(tool)]
    problems += [] if problems else _things(tool)
    if problems:
        raise ToolRefused(tool.name, problems)


def _naming(tool: Tool[Any, Any]) -> Iterator[str]:
    if not _NAME.fullmatch(tool.name):
        yield "its name is not a dotted lower-case identifier; write for example 's3.create_bucket'"
    if not tool.description.strip():
        yield "its description is empty; say what it does and what its undo does, a planner chooses by it"


def _classes(tool: Tool[Any, Any]) -> Iterator[str]:
    if tool.is_reversible and tool.compensate is None:
        yield (
            "it is declared reversible and has no compensate activity, so nothing could undo it; pass "
            "compensate=..., or is_reversible=False with risk=Risk.HIGH"
        )
    if not tool.is_reversible and tool.compensate is not None:
        yield (
            "it has a compensate activity and is not declared reversible, and that is declared, never derived; "
            "write is_reversible=True, or take compensate away"
        )
    if tool.read_only and (tool.is_reversible or tool.retriable or tool.lookup or tool.check):
        yield (
            "it is read-only, so there is nothing to undo, to repeat, to look up or to check before; take "
            "is_reversible, retriable, lookup and check away, or read_only"
        )
    if not (tool.read_only or tool.is_reversible) and tool.risk not in ("high", "critical"):
        yield (
            f"it can't be undone and its risk is {tool.risk.value}; a point of no return has a risk of "
            "Risk.HIGH or Risk.CRITICAL, so that a person is asked"
        )
    if tool.repeat is Repeat.LOOKED_UP and tool.lookup is None:
        yield "it is to be looked up before it is repeated and has no lookup; pass lookup=..., or repeat=Repeat.NEVER"


def _times(tool: Tool[Any, Any]) -> Iterator[str]:
    for field, limit in (("timeout", tool.timeout), ("undo_timeout", tool.undo_timeout)):
        if limit <= _NOT_AT_ALL:
            yield f"{field} is not above zero, so every attempt would be given up before it begins; raise it"
    if tool.late_for < _NOT_AT_ALL:
        yield "late_for is below zero; it says how long the provider may still act after the client has gone"
    if tool.undo_within is not None and tool.undo_within <= _NOT_AT_ALL:
        yield "undo_within is not above zero, so it could never be undone; write None to undo it at any time"
    if tool.quick and not tool.is_reversible:
        yield (
            "it is quick and has no undo, and a step in the workflow task hears of a cancellation when it is done; "
            "take quick away"
        )
    if tool.quick and max(tool.timeout, tool.undo_timeout) > QUICK:
        yield (
            f"it is quick, and one call may take {max(tool.timeout, tool.undo_timeout).total_seconds():g} s; write "
            f"timeout and undo_timeout of {QUICK.total_seconds():g} s at most, or take quick away"
        )


def _things(tool: Tool[Any, Any]) -> Iterator[str]:
    for path in tool.acts_on:
        unknown = set(re.findall(r"\{(.*?)\}", path)) - set(tool.request_type.model_fields)
        if unknown or not _PATH.fullmatch(path):
            yield (
                f"acts_on {path!r} is no path of words and of {tool.request_type.__name__}'s fields; write for example "
                "'s3/{bucket}/{key}'"
            )

    if tool.undo_if_unsure and (
        tool.compensate is None or any(each.is_required() for each in tool.result_type.model_fields.values())
    ):
        yield (
            f"undo_if_unsure: it has no undo, or {tool.result_type.__name__} has a field without a default, which "
            "nobody knows where a call never reported; give each field a default, and let the undo do without it"
        )
    for option, condition, example in (
        ("stands_if", tool.stands_if, ("on_undo", "leave")),
        ("loses_if", tool.loses_if, ("restores", "residue")),
    ):
        if condition and (tool.compensate is None or condition[0] not in tool.request_type.model_fields):
            yield (
                f"{option} {condition!r} names no field of {tool.request_type.__name__}, or the tool has no undo "
                f"at all; write for example {example!r}"
            )


def _activities(tool: Tool[Any, Any]) -> Iterator[str]:
    read: dict[str, Signature] = {}
    for role in ("forward", "compensate", "lookup", "check"):
        activity = getattr(tool, role)
        problems = [] if activity is None else list(_activity(activity))
        yield from (f"{role}: {problem}" for problem in problems)
        if activity is not None and _is_function(activity):
            try:
                read[role] = signature(activity)
            except NameError as error:
                yield (
                    f"{role}: an annotation can't be read: {error}; Temporal reads them at run time, so import what "
                    "they name at the top of the module, and not under TYPE_CHECKING"
                )
    if "forward" in read:
        yield from _forward(read["forward"])
        if _is_sound(read["forward"]):
            yield from _beside_forward(read)


@dataclass(frozen=True, slots=True)
class Signature:
    """An activity's parameters and its return type, with the generic model of the only parameter taken apart.

    Attributes:
        written: The parameters as a person wrote them, for messages.
        parameter: The annotation of the one parameter; None where it has none, or where it is not the only one.
        parameter_origin: Its generic model, such as `Call`.
        parameter_arguments: What that is of.
        returns: The return annotation, or None.
    """

    written: str
    parameter: Any
    parameter_origin: Any
    parameter_arguments: tuple[Any, ...]
    returns: Any


def _is_sound(forward: Signature) -> bool:
    return not list(_forward(forward))


def _forward(forward: Signature) -> Iterator[str]:
    arguments = forward.parameter_arguments
    if forward.parameter_origin is not Call or not _is_subclass(arguments[0], Request):
        yield (
            f"forward: it takes {forward.written}; it has to take one Call[...] of a rescind.Request and nothing "
            "else, since Temporal would hand over a dict"
        )
    else:
        yield from problems(arguments[0], "request")
    if not _is_subclass(forward.returns, Result):
        yield (
            f"forward: it returns {shown(forward.returns)}; it has to be annotated with a rescind.Result, which says "
            "whether anything was changed"
        )
    else:
        yield from problems(forward.returns, "result")


def _beside_forward(read: dict[str, Signature]) -> Iterator[str]:
    request, result = read["forward"].parameter_arguments[0], read["forward"].returns
    if undo := read.get("compensate"):
        if undo.parameter_origin is not Receipt or undo.parameter_arguments != (request, result):
            yield (
                f"compensate: it takes {undo.written}; it has to take one Receipt[{request.__name__}, "
                f"{result.__name__}], which is what this tool's forward leaves behind"
            )
        if undo.returns is not Restoration:
            yield f"compensate: it returns {shown(undo.returns)}; it has to say how well it restored: Restoration"
    for role in ("lookup", "check"):
        asked = read.get(role)
        if asked and (asked.parameter_origin is not Call or asked.parameter_arguments != (request,)):
            yield f"{role}: it takes {asked.written}; it has to take one Call[{request.__name__}], as forward does"
    if lookup := read.get("lookup"):
        yield from _lookup(lookup, result)
    if (check := read.get("check")) and check.returns is not type(None):
        yield (
            f"check: it returns {shown(check.returns)}, which nobody would look at; annotate it with None, and raise "
            "rescind.evidence.Refused where the call can't succeed any more"
        )


def _lookup(lookup: Signature, result: type[Result]) -> Iterator[str]:
    applied: Any = Applied[result]  # type: ignore[valid-type]  # a type of this tool's own, known at run time
    answers = _union(lookup.returns)
    if len(answers) < 2 or not answers <= {applied, Absent, Unknown}:
        yield (
            f"lookup: it returns {shown(lookup.returns)}; it has to be Applied[{result.__name__}] | Absent | Unknown "
            "or two of them, since with one answer it could tell nothing"
        )


def _activity(activity: Callable[..., Any]) -> Iterator[str]:
    if not _is_function(activity):
        yield (
            f"{_kind(activity)} is no function, so it has no name and no annotations of its own; write a function or "
            "a method with @activity.defn"
        )
        return
    definition = getattr(activity, "__temporal_activity_definition", None)
    if definition is None:
        yield f"{shown(activity)} is not an activity; decorate it with @activity.defn"
        return
    yield from _named(definition.name)
    if inspect.iscoroutinefunction(activity):
        if used := blocking_call(activity):
            yield (
                f"it is `async def` and uses {used}, which blocks every other activity of the worker; write "
                "`def` with @activity.defn(no_thread_cancel_exception=True), it then runs in a thread"
            )
    elif inspect.iscoroutinefunction(inspect.unwrap(activity)):
        yield "it is a `def` around an `async def`, whose work nobody would await; let the decorator return `async def`"
    elif not definition.no_thread_cancel_exception:
        yield (
            "it is a `def` whose thread a cancellation would interrupt, perhaps between the effect and its "
            "record; write @activity.defn(no_thread_cancel_exception=True)"
        )


def _named(name: str | None) -> Iterator[str]:
    if name is None:
        yield "a dynamic activity has no name to be scheduled by; give it one"
    elif name.startswith(_OURS):
        yield f"its activity name {name!r} begins with 'rescind.', as Rescind's own do; write @activity.defn(name=...)"


def _is_function(activity: object) -> bool:
    return inspect.isfunction(activity) or inspect.ismethod(activity)


def _kind(activity: object) -> str:
    return f"the class {activity.__name__}" if inspect.isclass(activity) else f"a {type(activity).__name__}"


def _is_subclass(annotation: Any, kind: type) -> bool:
    return inspect.isclass(annotation) and issubclass(annotation, kind)


def _union(annotation: Any) -> set[Any]:
    if typing.get_origin(annotation) in (typing.Union, UnionType):
        return set(typing.get_args(annotation))
    return set() if annotation is None else {annotation}


_SECRETS = (Secret, SecretBytes, SecretStr)


def problems(model: type[BaseModel], what: str) -> Iterator[str]:
    """What is wrong with a tool's request or result as a payload."""
    try:
        schema = json.dumps(model.model_json_schema(mode="serialization"))
    except PydanticInvalidForJsonSchema:
        schema = ""
        yield (
            f"its {what} {model.__name__} has a field that has no form in JSON, and it travels and is kept as JSON; "
            "use plain data and models of it"
        )
    if '"writeOnly": true' in schema or _has_secret(model, set()):
        yield (
            f"its {what} {model.__name__} has a secret field, which would be masked on the way; name a "
            "connection that the worker knows, and keep the secret in the worker's settings"
        )
    yield from not_read_back(model, what)


def _has_secret(annotation: Any, seen: set[Any]) -> bool:
    origin = typing.get_origin(annotation)
    if origin is not None:
        return _is_secret(origin) or any(_has_secret(each, seen) for each in typing.get_args(annotation))
    if not inspect.isclass(annotation) or annotation in seen:
        return False
    if not issubclass(annotation, BaseModel):
        return _is_secret(annotation)
    seen.add(annotation)
    return any(_has_secret(field.annotation, seen) for field in annotation.model_fields.values())


def _is_secret(annotation: Any) -> bool:
    return inspect.isclass(annotation) and issubclass(annotation, _SECRETS)


_STARS: dict[object, str] = {inspect.Parameter.VAR_POSITIONAL: "*", inspect.Parameter.VAR_KEYWORD: "**"}


_NAMED = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)


@functools.cache
def signature(activity: Callable[..., Any]) -> Signature:
    """Read an activity's annotations.

    Raises:
        NameError: An annotation names something that is not there at run time.
    """
    hints = typing.get_type_hints(activity)
    parameters = list(inspect.signature(activity).parameters.values())
    single = len(parameters) == 1 and parameters[0].kind in _NAMED
    parameter = hints.get(parameters[0].name) if single else None
    generic = getattr(parameter, "__pydantic_generic_metadata__", {})
    written = ", ".join(_written(each, hints) for each in parameters)
    return Signature(
        f"({written})", parameter, generic.get("origin"), tuple(generic.get("args", ())), hints.get("return")
    )


def shown(annotation: Any) -> str:
    """An annotation as a person wrote it, or nearly so."""
    if annotation is None:
        return "nothing that is annotated"
    if typing.get_origin(annotation) in (typing.Union, UnionType):
        return " | ".join(map(shown, typing.get_args(annotation)))
    if annotation is type(None):
        return "None"
    named = inspect.isclass(annotation) or inspect.isroutine(annotation)
    return annotation.__name__ if named else str(annotation)


def _written(parameter: inspect.Parameter, hints: dict[str, Any]) -> str:
    stars = _STARS.get(parameter.kind, "")
    annotation = f": {shown(hints[parameter.name])}" if parameter.name in hints else ""
    return f"{stars}{parameter.name}{annotation}"


SLACK = timedelta(seconds=3)
"""What an attempt may take beside the provider's answer: the ledger's statements and the way to the call.

A call that could not begin within it is given up unmade, so that nothing is in flight after start-to-close.
"""


QUICK = timedelta(seconds=15)
"""What a quick tool's call may take at most, when it hangs: for so long its workflow hears of nothing else."""


HEARTBEAT_FROM = timedelta(seconds=10)
"""Attempts longer than this heartbeat, so that a dead worker is noticed before start-to-close (DESIGN 4.4)."""


class ReadOptions(TypedDict, total=False):
    """The parts of a read-only tool that have a default; `Tool` describes them."""

    version: int
    timeout: timedelta
    retries: Retries
    proves: Proves | None


class ToolOptions(ReadOptions, total=False):
    """Those of any other tool."""

    retriable: bool
    repeat: Repeat | None
    late_for: timedelta
    undo_timeout: timedelta
    undo_retries: Retries
    undo_within: timedelta | None
    acts_on: tuple[str, ...]
    stands_if: tuple[str, str] | None
    loses_if: tuple[str, str] | None


def _said(error: ValidationError) -> list[str]:
    return [f"{'.'.join(map(str, each['loc']))}: {each['msg']}" for each in error.errors()]
