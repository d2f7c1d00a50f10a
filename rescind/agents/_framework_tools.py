"""Reads the function, arguments and description of a framework's tool, without importing any framework."""

import inspect
import typing
import warnings
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

from pydantic import BaseModel, ConfigDict, PydanticUserError, TypeAdapter, create_model

from rescind._core.adapters._functions import is_async
from rescind._core.contract._errors import ToolRefused

_CONTEXT_TYPES = frozenset({"RunContext", "RunContextWrapper", "ToolContext"})

_APPROVAL_GUARDS = {"requires_approval": False, "needs_approval": False}

_GUARDS = {
    "prepare": None,
    "args_validator": None,
    "is_enabled": True,
    "tool_input_guardrails": None,
    "tool_output_guardrails": None,
}
"""Settings that the framework enforces around a call, with their defaults. Wrapping the function would skip them."""


@dataclass(frozen=True)
class FrameworkFunction:
    """A tool's function in one form for all frameworks.

    Attributes:
        name: The name that the model calls.
        description: What the model is told about it.
        arguments: The model of its arguments.
        source: The application's function, which is the same in each framework's tool for it.
        call: Calls the function with arguments by name.
        is_async: Whether `call` returns an awaitable.
        returns: The return annotation.
        documented: The framework's schemas of the arguments, which have descriptions from the docstring.
        flattened: The only parameter, if the framework shows the model that parameter's fields instead.
        has_artifact: Whether it returns a pair of content and LangChain's artifact.
    """

    name: str
    description: str
    arguments: type[BaseModel]
    source: object
    call: Callable[[dict[str, Any]], Any]
    is_async: bool
    returns: Any = inspect.Signature.empty
    documented: Mapping[str, Any] = field(default_factory=dict[str, Any])
    flattened: str | None = None
    has_artifact: bool = False

    def build_signature(self) -> inspect.Signature:
        """Return a signature in which every argument can be passed by position."""
        kind = inspect.Parameter.POSITIONAL_OR_KEYWORD
        empty = inspect.Parameter.empty
        defaults = self.add_defaults({})
        parameters = [
            inspect.Parameter(name, kind, default=defaults.get(name, empty), annotation=info.annotation)
            for name, info in self.arguments.model_fields.items()
        ]
        parameters.sort(key=lambda parameter: parameter.name in defaults)
        return inspect.Signature(parameters, return_annotation=self.returns)

    def build_schema(self) -> dict[str, Any]:
        """Return the JSON Schema of the arguments."""
        fields = self.arguments.model_fields
        shown: Any = fields[self.flattened].annotation if self.flattened else self.arguments
        try:
            schema = TypeAdapter[Any](shown).json_schema()
        except PydanticUserError as error:
            raise ToolRefused(self.name, [f"its arguments have no JSON Schema: {error.message}"]) from None
        schema.pop("description", None)
        if self.flattened:
            return schema
        names: dict[str, str] = {info.alias or name: name for name, info in fields.items()}
        schema["properties"] = {
            names.get(key, key): argument for key, argument in schema["properties"].items()
        }
        schema["required"] = [names.get(key, key) for key in schema.get("required", ())]
        for name in fields:
            argument = schema["properties"].get(name, {})
            if description := self.documented.get(name, {}).get("description"):
                argument.setdefault("description", description)
        return schema | {"additionalProperties": False}

    def add_defaults(self, arguments: dict[str, Any]) -> dict[str, Any]:
        """Return the arguments that the function takes, with its defaults, which it cannot resolve from a `Field`."""
        taken = {name: value for name, value in arguments.items() if name in self.arguments.model_fields}
        return dict(self.arguments.model_construct(**taken))

    def validate(self, arguments: dict[str, Any]) -> dict[str, Any]:
        """Apply the constraints and defaults, or raise `ValidationError`."""
        return dict(self.arguments.model_validate(arguments, by_name=True))


def read_framework_tool(tool: Any, deps: object, *, is_irreversible: bool = False) -> FrameworkFunction:
    """Read a function or a framework's tool, or raise `ToolRefused`.

    The approval of an irreversible step replaces the framework's.
    """
    name = getattr(tool, "name", None) or getattr(tool, "__name__", type(tool).__name__)
    defaults = _GUARDS if is_irreversible else _APPROVAL_GUARDS | _GUARDS
    if guards := [
        guard for guard, default in defaults.items() if getattr(tool, guard, default) not in (default, [])
    ]:
        problem = f"the framework would no longer apply {', '.join(guards)}; remove that, or leave the tool unwrapped"
        raise ToolRefused(name, [problem])
    if hasattr(tool, "tool_call_schema"):
        return _read_langchain_tool(tool)
    return _read_plain_tool(tool, name, deps)


def read_argument_type(tool: Any, arguments: Mapping[str, object]) -> Any:
    """Return the type of the object that a model passes to a framework's tool, or None if nothing declares it."""
    if hasattr(tool, "tool_call_schema"):
        if isinstance(tool.tool_call_schema, dict):
            return None
        return tool.get_input_schema()
    try:
        function = _read_plain_tool(tool, tool.name, deps=object())
    except ToolRefused, PydanticUserError:
        return None
    if function.flattened and list(arguments) != [function.flattened]:  # pydantic-ai accepts both forms
        return function.arguments.model_fields[function.flattened].annotation
    return function.arguments


def _read_plain_tool(tool: Any, name: str, deps: object) -> FrameworkFunction:
    if hasattr(tool, "function_schema"):  # pydantic-ai
        schema = tool.function_schema
        function = _read_function(tool.function, name, tool.description, schema.json_schema, deps)
        is_flattened = schema.single_arg_name not in (None, *schema.json_schema.get("properties", ()))
        return replace(function, flattened=schema.single_arg_name if is_flattened else None)
    if hasattr(tool, "on_invoke_tool") and hasattr(tool, "__wrapped__"):  # OpenAI Agents
        return _read_function(tool.__wrapped__, name, tool.description, tool.params_json_schema, deps)
    if not callable(tool):
        raise ToolRefused(
            name, ["it has no Python function; pass the function, or use `undoable` for an activity"]
        )
    return _read_function(tool, name, inspect.getdoc(tool), {}, deps)


def _read_function(
    function: Callable[..., Any], name: str, description: str | None, schema: Mapping[str, Any], deps: object
) -> FrameworkFunction:
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise ToolRefused(
            name, ["calling a generator would not run it; wrap a function that returns its result"]
        )
    try:
        signature = inspect.signature(function, eval_str=True)
    except NameError as error:
        raise _make_annotation_error(name, error) from None
    parameters = list(signature.parameters.values())
    context = list[object]()
    if parameters and _is_context(parameters[0].annotation):
        if deps is None:
            problem = (
                "it takes the run's context, which an activity does not have; pass deps=... for the worker"
            )
            raise ToolRefused(name, [problem])
        del parameters[0]
        context.append(SimpleNamespace(deps=deps, context=deps))
    if any(
        item.kind in (item.VAR_POSITIONAL, item.VAR_KEYWORD) or item.name[0] == "_" for item in parameters
    ):
        raise ToolRefused(name, ["it takes *args, **kwargs or a private name; name each parameter"])
    fields: dict[str, Any] = {
        item.name: (
            Any if item.annotation is item.empty else item.annotation,
            ... if item.default is item.empty else item.default,
        )
        for item in parameters
    }
    with warnings.catch_warnings(action="ignore", category=UserWarning):  # for names such as `schema`
        model = create_model(name, __config__=ConfigDict(arbitrary_types_allowed=True), **fields)
    by_position = [item.name for item in parameters if item.kind is item.POSITIONAL_ONLY]

    def call(arguments: dict[str, Any]) -> Any:
        by_name = {key: value for key, value in arguments.items() if key not in by_position}
        return function(*context, *(arguments[key] for key in by_position), **by_name)

    documented = schema.get("properties", {})
    returns = signature.return_annotation
    return FrameworkFunction(
        name, description or name, model, function, call, is_async(function), returns, documented
    )


def _make_annotation_error(name: str, error: NameError) -> ToolRefused:
    problem = (
        f"its annotations cannot be read ({error}); define or import that type before the tool is wrapped"
    )
    return ToolRefused(name, [problem])


def _is_context(annotation: Any) -> bool:
    origin = typing.get_origin(annotation) or annotation
    if isinstance(origin, typing.TypeAliasType):
        with suppress(NameError):  # an ordinary argument's alias may name a type that is defined later
            return _is_context(origin.__value__)
    return getattr(origin, "__name__", "") in _CONTEXT_TYPES


def _read_langchain_tool(tool: Any) -> FrameworkFunction:
    model = tool.get_input_schema()
    visible = tool.tool_call_schema
    if isinstance(visible, dict) or model.model_fields.keys() != visible.model_fields.keys():
        problem = (
            "it has injected arguments or no Pydantic schema; wrap a function that takes only the model's"
        )
        raise ToolRefused(tool.name, [problem])
    # A handled error would come back as text and count as a successful call, and `invoke` would drop an artifact.
    raising = tool.model_copy(
        update={"handle_tool_error": False, "handle_validation_error": False, "response_format": "content"}
    )
    function = getattr(tool, "coroutine", None) or getattr(tool, "func", None)
    is_sync = function is not None and not is_async(function)
    try:
        returns = typing.get_type_hints(function).get("return", Any) if function else Any
    except NameError as error:
        raise _make_annotation_error(tool.name, error) from None
    call = raising.invoke if is_sync else raising.ainvoke
    return FrameworkFunction(
        tool.name,
        tool.description or tool.name,
        model,
        function or tool,
        call,
        not is_sync,
        returns,
        has_artifact=tool.response_format != "content",
    )
