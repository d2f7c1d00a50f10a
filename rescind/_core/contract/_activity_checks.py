"""Validates a tool's declaration: its option names, and its activities' definitions, signatures and models."""

from __future__ import annotations

import dis
import functools
import inspect
import json
import typing
from annotationlib import Format
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from types import CodeType, FunctionType, ModuleType, UnionType
from typing import Any

from pydantic import AliasChoices, BaseModel, Secret, SecretBytes, SecretStr
from pydantic.errors import PydanticInvalidForJsonSchema

from rescind._core.contract._models import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Unknown,
)
from rescind._core.contract._sensitive import resolve_model
from rescind._core.contract._serialization import find_round_trip_problems
from rescind._temporal_compat import get_activity_definition

_RESERVED_ACTIVITY_PREFIX = "rescind."

_SECRET_TYPES = (Secret, SecretBytes, SecretStr)

_VARIADIC_PREFIXES: dict[object, str] = {
    inspect.Parameter.VAR_POSITIONAL: "*",
    inspect.Parameter.VAR_KEYWORD: "**",
}
_POSITIONAL_KINDS = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)

_BLOCKING_PACKAGES = frozenset(
    {"boto3", "botocore", "docker", "requests", "smtplib", "subprocess", "urllib3"}
)
"""Packages in which every call blocks."""

_BLOCKING_FUNCTIONS = frozenset(
    {
        "time.sleep",
        "psycopg.connect",
        "psycopg.Connection.connect",
        "psycopg.connection.Connection.connect",
        "urllib.request.urlopen",
        "socket.create_connection",
    }
)
"""Blocking functions in other packages."""


def list_option_names(model: type[BaseModel]) -> set[str]:
    """Return the keywords that a model's constructor accepts."""
    aliases = (field.validation_alias for field in model.model_fields.values())
    choices = (choice for alias in aliases if isinstance(alias, AliasChoices) for choice in alias.choices)
    return {*model.model_fields, *map(str, choices)}


def find_unknown_options(
    owner: str, given: Iterable[str], known: Collection[str], fixes: Mapping[str, str]
) -> Iterator[str]:
    """Describe each unknown option with its entry in `fixes`, or else with the most similar known option."""
    for name in given:
        if name not in known:
            similar = get_close_matches(name, known, n=1)
            guess = f"did you mean {similar[0]}=?" if similar else f"remove it, or see help({owner})"
            yield f"{owner} has no option {name}; {fixes.get(name, guess)}"


def check_tool_activities(activities: Mapping[str, Callable[..., Any] | None]) -> Iterator[str]:
    """Yield a message for each problem in a tool's activities, which are given by role."""
    signatures: dict[str, ActivitySignature] = {}
    for role, activity in activities.items():
        if activity is None:
            continue
        problems = list(_check_activity_definition(activity))
        yield from (f"{role}: {problem}" for problem in problems)
        if _is_function(activity):
            try:
                signatures[role] = read_activity_signature(activity)
            except NameError as error:
                yield (
                    f"{role}: cannot resolve an annotation: {error}; Temporal reads annotations at run time, so "
                    "import their types at module level and not under TYPE_CHECKING"
                )
    if "forward" in signatures:
        problems = list(_check_forward_signature(signatures["forward"]))
        yield from problems
        if not problems:
            yield from _check_non_forward_signatures(signatures)


@dataclass(frozen=True, slots=True)
class ActivitySignature:
    """An activity's parameter and return annotations.

    Attributes:
        formatted_parameters: The parameter list, for error messages.
        parameter: The annotation of the only parameter. None if it is missing or there is not exactly one parameter.
        parameter_origin: The parameter's generic model, such as `Call`.
        parameter_arguments: The type arguments of that model.
        returns: The return annotation, or None.
    """

    formatted_parameters: str
    parameter: Any
    parameter_origin: Any
    parameter_arguments: tuple[Any, ...]
    returns: Any


def _check_forward_signature(forward: ActivitySignature) -> Iterator[str]:
    arguments = forward.parameter_arguments
    if forward.parameter_origin is not Call or not _is_subclass(arguments[0], Request):
        yield f"forward: takes {forward.formatted_parameters}, but must take exactly one Call[...] of a rescind.Request"
    else:
        yield from _check_payload_model(arguments[0], "request")
    if not _is_subclass(forward.returns, Result):
        yield f"forward: returns {_format_annotation(forward.returns)}, but must return a rescind.Result"
    else:
        yield from _check_payload_model(forward.returns, "result")


def _check_non_forward_signatures(signatures: dict[str, ActivitySignature]) -> Iterator[str]:
    request = signatures["forward"].parameter_arguments[0]
    result = signatures["forward"].returns
    if undo := signatures.get("compensate"):
        if undo.parameter_origin is not Receipt or undo.parameter_arguments != (request, result):
            yield (
                f"compensate: takes {undo.formatted_parameters}, but must take one Receipt[{request.__name__}, "
                f"{result.__name__}]"
            )
        if undo.returns is not Restoration:
            yield f"compensate: returns {_format_annotation(undo.returns)}, but must return Restoration"
    for role in ("lookup", "check"):
        related = signatures.get(role)
        if related and (related.parameter_origin is not Call or related.parameter_arguments != (request,)):
            yield (
                f"{role}: takes {related.formatted_parameters}, but must take one Call[{request.__name__}], as forward "
                "does"
            )
    if lookup := signatures.get("lookup"):
        yield from _check_lookup_return_type(lookup, result)
    if (check := signatures.get("check")) and check.returns is not type(None):
        yield (
            f"check: returns {_format_annotation(check.returns)}, but must return None; raise rescind.evidence.Refused "
            "to prevent the call"
        )


def _check_lookup_return_type(lookup: ActivitySignature, result: type[Result]) -> Iterator[str]:
    applied: Any = Applied[result]  # type: ignore[valid-type]  # known only at run time
    return_types = _get_union_members(lookup.returns)
    if len(return_types) < 2 or not return_types <= {applied, Absent, Unknown}:
        yield (
            f"lookup: returns {_format_annotation(lookup.returns)}, but must return a union of at least two of "
            f"Applied[{result.__name__}], Absent and Unknown"
        )


def _check_activity_definition(activity: Callable[..., Any]) -> Iterator[str]:
    if not _is_function(activity):
        yield (
            f"{_format_non_function(activity)} is not a function; pass a function or method decorated with "
            "@activity.defn"
        )
        return
    definition = get_activity_definition(activity)
    if definition is None:
        yield f"{_format_annotation(activity)} is not an activity; decorate it with @activity.defn"
        return
    yield from _check_activity_name(definition.name)
    if inspect.iscoroutinefunction(activity):
        if used := _find_blocking_call(activity):
            yield (
                f"the async activity uses {used}, which blocks the worker's event loop; to run it in a thread, use "
                "`def` with @activity.defn(no_thread_cancel_exception=True)"
            )
    elif inspect.iscoroutinefunction(inspect.unwrap(activity)):
        yield "a `def` wraps an `async def`, which would never be awaited; make the decorator return an `async def`"
    elif not definition.no_thread_cancel_exception:
        yield (
            "cancellation could interrupt this synchronous activity before its effect is recorded; use "
            "@activity.defn(no_thread_cancel_exception=True)"
        )


def _check_activity_name(name: str | None) -> Iterator[str]:
    if name is None:
        yield "a dynamic activity cannot be scheduled by name; give it a name"
    elif name.startswith(_RESERVED_ACTIVITY_PREFIX):
        yield f"the activity name {name!r} uses the reserved prefix 'rescind.'; set @activity.defn(name=...)"


def _is_function(activity: object) -> bool:
    return inspect.isfunction(activity) or inspect.ismethod(activity)


def _format_non_function(activity: object) -> str:
    return f"the class {activity.__name__}" if inspect.isclass(activity) else f"a {type(activity).__name__}"


def _is_subclass(annotation: Any, kind: type) -> bool:
    return inspect.isclass(annotation) and issubclass(annotation, kind)


def _get_union_members(annotation: Any) -> set[Any]:
    if typing.get_origin(annotation) in (typing.Union, UnionType):
        return set(typing.get_args(annotation))
    return set() if annotation is None else {annotation}


@functools.lru_cache(maxsize=512)  # bounded: the sandbox can create new model classes for each workflow
def _check_payload_model(model: type[BaseModel], role: str) -> tuple[str, ...]:
    """Return the reasons why a request or result model cannot be used as a payload."""
    return tuple(_find_payload_problems(model, role))


def _find_payload_problems(model: type[BaseModel], role: str) -> Iterator[str]:
    try:
        schema = json.dumps(model.model_json_schema(mode="serialization"))
    except PydanticInvalidForJsonSchema:
        schema = ""
        yield f"the {role} {model.__name__} has a field that is not JSON-serializable; use JSON values or models"
    if '"writeOnly": true' in schema or _contains_secret_type(model, set()):
        yield (
            f"the {role} {model.__name__} has a secret field, which serialization would mask; name a connection "
            "instead, and keep the secret in the worker's settings"
        )
    yield from find_round_trip_problems(model, role)


def _contains_secret_type(annotation: Any, seen: set[Any]) -> bool:
    origin = typing.get_origin(annotation)
    if origin is not None:
        return _is_secret_type(origin) or any(
            _contains_secret_type(arg, seen) for arg in typing.get_args(annotation)
        )
    if not inspect.isclass(annotation) or annotation in seen:
        return False
    if not issubclass(annotation, BaseModel):
        return _is_secret_type(annotation)
    seen.add(annotation)
    resolve_model(annotation)
    return any(_contains_secret_type(field.annotation, seen) for field in annotation.model_fields.values())


def _is_secret_type(annotation: Any) -> bool:
    return inspect.isclass(annotation) and issubclass(annotation, _SECRET_TYPES)


def read_signature(function: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return a function's signature, even if its annotations name types that only a type checker imports."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


@functools.cache
def read_activity_signature(activity: Callable[..., Any]) -> ActivitySignature:
    """Read an activity's annotations. Raise `NameError` if one cannot be resolved at run time."""
    hints = typing.get_type_hints(activity)
    parameters = list(inspect.signature(activity).parameters.values())
    single = len(parameters) == 1 and parameters[0].kind in _POSITIONAL_KINDS
    parameter = hints.get(parameters[0].name) if single else None
    generic = getattr(parameter, "__pydantic_generic_metadata__", {})
    formatted = ", ".join(_format_parameter(param, hints) for param in parameters)
    return ActivitySignature(
        formatted_parameters=f"({formatted})",
        parameter=parameter,
        parameter_origin=generic.get("origin"),
        parameter_arguments=tuple(generic.get("args", ())),
        returns=hints.get("return"),
    )


def _format_annotation(annotation: Any) -> str:
    """Format an annotation roughly as it appears in source code."""
    if annotation is None:
        return "an unannotated value"
    if typing.get_origin(annotation) in (typing.Union, UnionType):
        return " | ".join(map(_format_annotation, typing.get_args(annotation)))
    if annotation is type(None):
        return "None"
    named = inspect.isclass(annotation) or inspect.isroutine(annotation)
    return annotation.__name__ if named else str(annotation)


def _format_parameter(parameter: inspect.Parameter, hints: dict[str, Any]) -> str:
    stars = _VARIADIC_PREFIXES.get(parameter.kind, "")
    annotation = f": {_format_annotation(hints[parameter.name])}" if parameter.name in hints else ""
    return f"{stars}{parameter.name}{annotation}"


def _find_blocking_call(activity: Callable[..., Any]) -> str | None:
    """Return the name of a blocking function that the activity uses, or None.

    The scan follows functions in the activity's own module. It misses clients that are injected or created in other
    modules, and ignores the exceptions and constants of blocking packages. Nothing of it is stored, but a match rejects
    the tool on import, so a wider scan can stop an application that runs today.
    """
    function = inspect.unwrap(activity)
    function = getattr(function, "__func__", function)
    return next(_iter_blocking_calls(function, set()), None) if isinstance(function, FunctionType) else None


def _iter_blocking_calls(function: FunctionType, seen: set[FunctionType]) -> Iterator[str]:
    if function in seen:
        return
    seen.add(function)
    references, imported_modules = _scan_code(function.__code__)
    for name, attributes in references:
        value = function.__globals__.get(name)
        if isinstance(value, FunctionType) and value.__module__ == function.__module__ and not attributes:
            if not inspect.iscoroutinefunction(value):
                yield from _iter_blocking_calls(value, seen)
        elif (path := _get_name_if_blocking(value, attributes)) is not None:
            yield path
    for module in imported_modules:
        if module.split(".")[0] in _BLOCKING_PACKAGES:
            yield module


def _get_name_if_blocking(value: Any, attributes: tuple[str, ...]) -> str | None:
    """Follow a global's attributes, and return the dotted name if they lead to a blocking function or class."""
    path = value.__name__ if isinstance(value, ModuleType) else _get_qualified_name(value)
    for attribute in attributes:
        if path in _BLOCKING_FUNCTIONS:
            break
        value = getattr(value, attribute, None)
        path = f"{path}.{attribute}"
    if not callable(value) or (inspect.isclass(value) and issubclass(value, BaseException)):
        return None
    blocks = path in _BLOCKING_FUNCTIONS or path.split(".")[0] in _BLOCKING_PACKAGES
    return path if blocks else None


@functools.lru_cache(maxsize=1024)
def _scan_code(code: CodeType) -> tuple[tuple[tuple[str, tuple[str, ...]], ...], tuple[str, ...]]:
    """Return the code's global references and its imports.

    Disassembling is slow, and every `undoable` activity has the same wrappers. The names are still resolved on each
    check, because a module's globals can change.
    """
    return tuple(_iter_global_references(code)), tuple(_iter_imported_modules(code))


def _iter_global_references(code: CodeType) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yield each global name that the code loads, with the attribute chain that follows it.

    `urllib.request.urlopen(url)` compiles to a `LOAD_GLOBAL` and two attribute loads, and so yields
    `("urllib", ("request", "urlopen"))`. Lambdas, comprehensions and nested functions are included.
    """
    name = ""
    attributes = list[str]()
    for instruction in dis.get_instructions(code):
        if instruction.opname in ("LOAD_ATTR", "LOAD_METHOD") and name:
            attributes.append(str(instruction.argval))
            continue
        if name:
            yield name, tuple(attributes)
        name = str(instruction.argval) if instruction.opname == "LOAD_GLOBAL" else ""
        attributes = []
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _iter_global_references(constant)


def _iter_imported_modules(code: CodeType) -> Iterator[str]:
    for instruction in dis.get_instructions(code):
        if instruction.opname == "IMPORT_NAME":
            yield str(instruction.argval)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _iter_imported_modules(constant)


def _get_qualified_name(value: object) -> str:
    return f"{getattr(value, '__module__', '')}.{getattr(value, '__qualname__', '')}"
