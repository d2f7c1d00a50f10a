"""The requests, results and before-images of declared tools. The ledger stores all three."""

import warnings
from collections.abc import Iterator, Mapping
from copy import deepcopy
from typing import Any, ClassVar, TypeAlias, cast

from jsonschema.protocols import Validator
from jsonschema.validators import validator_for
from pydantic import (
    BaseModel,
    JsonValue,
    SerializerFunctionWrapHandler,
    ValidationError,
    ValidationInfo,
    create_model,
    model_serializer,
    model_validator,
)
from pydantic_core import InitErrorDetails
from referencing import Registry

from rescind import NEW, Request, ResponseOnly, Result

Digests: TypeAlias = dict[str, str]

_MAX_PROBLEM_CHARS = 200


class DeclaredResult(Result):
    """The result of a declared tool.

    Attributes:
        value: The structured content of the response, or else its text, parsed if it is JSON. After a lost response,
            the value of `find` or None.
        reply: The server's whole `CallToolResult`. None if it was lost or is too large for Temporal.
        error: In transparent mode, the JSON-RPC error of a call that changed nothing.
        state: A digest for each read of the state that the call left. None if no state can be attributed to the call.
    """

    value: ResponseOnly[JsonValue] = None
    reply: ResponseOnly[dict[str, JsonValue] | None] = None
    error: ResponseOnly[dict[str, JsonValue] | None] = None
    state: Digests | None = None


class BeforeImage(BaseModel, frozen=True):
    """What a declared tool read before its call.

    Attributes:
        version: The declaration's version.
        key: The idempotency key of the call.
        reads: The digest of the keys that give the other fields their meaning.
        once: The values of `before`.
        state: The values of `state`.
        digests: The digests of `state`.
        resources: The segments of each name on which the ledger detects conflicts.
        roots: The roots that a proxy's client offered to the server.
        uses_roots: Whether the server had asked for them.
    """

    version: int
    key: str
    reads: str
    once: dict[str, JsonValue]
    state: dict[str, JsonValue]
    digests: Digests
    resources: list[list[str]] = []
    roots: list[str] | None = None
    uses_roots: bool = False


def get_resources(stored: Any) -> list[list[str]]:
    """Return the resources of a serialized `BeforeImage`, and none for any other value."""
    return cast("dict[str, Any]", stored).get("resources", []) if isinstance(stored, dict) else []


class DeclaredRequest(Request, extra="allow"):
    """Arguments that are validated with the server's JSON Schema, because Pydantic types would lose constraints."""

    __arguments_schema__: ClassVar[dict[str, Any]] = {}

    @model_validator(mode="before")
    @classmethod
    def _validate_new_arguments(cls, arguments: Any, info: ValidationInfo) -> Any:
        """Skip stored requests, which must stay readable after the server has changed its schema."""
        is_new = info.mode == "python" or info.context == NEW
        if is_new and (errors := list(_find_errors(cls.__arguments_schema__, arguments))):
            raise ValidationError.from_exception_data(cls.__name__, errors)
        return arguments

    @model_serializer(mode="wrap")
    def _omit_unset(self, handler: SerializerFunctionWrapHandler) -> dict[str, Any]:
        unset = type(self).model_fields.keys() - self.model_fields_set
        return {name: value for name, value in handler(self).items() if name not in unset}

    @classmethod
    def model_json_schema(cls, *_: Any, **__: Any) -> dict[str, Any]:
        """Return the server's schema."""
        return deepcopy(cls.__arguments_schema__)


def create_request_type(name: str, schema: dict[str, Any]) -> type[DeclaredRequest]:
    """Return a request model with a field for each property, which lets `acts_on` name it."""
    fields: dict[str, Any] = {
        field: (JsonValue, None)
        for field in schema.get("properties", {})
        if field.isidentifier() and not field.startswith(("_", "model_")) and field != "Config"
    }
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Field name .* shadows")  # such as `schema`, a deprecated method
        model = create_model(name, __base__=DeclaredRequest, **fields)
    model.__arguments_schema__ = schema
    return model


def create_result_type(name: str, output_schema: dict[str, Any] | None) -> type[DeclaredResult]:
    """Return a result model whose JSON Schema describes `value`, so that plans can check references to it."""
    if not output_schema:
        return DeclaredResult
    value = deepcopy(output_schema)
    definitions = value.pop("$defs", {})

    class Described(DeclaredResult):
        @classmethod
        def model_json_schema(cls, *args: Any, **options: Any) -> dict[str, Any]:
            schema = DeclaredResult.model_json_schema(*args, **options)
            schema["properties"]["value"] = value
            schema["$defs"] = schema.get("$defs", {}) | definitions
            return deepcopy(schema)

    return create_model(name, __base__=Described)


def describe_invalid_arguments(schema: Mapping[str, Any], arguments: object) -> str | None:
    """Return what is wrong with the arguments, or None if the schema accepts them."""
    problems = (
        f"{'.'.join(map(str, error.get('loc', ()))) or 'arguments'}: {error.get('ctx', {}).get('error', error['type'])}"
        for error in _find_errors(schema, arguments)
    )
    return next(problems, None)


def _find_errors(schema: Mapping[str, Any], arguments: object) -> Iterator[InitErrorDetails]:
    """Yield Pydantic's errors, so that plans and agents report them like those of any request."""
    validator: Validator = validator_for(schema)(schema, registry=Registry[Any]())  # fetches no remote `$ref`
    for error in validator.iter_errors(cast("Any", arguments)):
        at = tuple(error.absolute_path)
        given = cast("Any", error.instance)
        part = cast("dict[str, Any]", error.schema)
        if error.validator == "required":
            name = next(name for name in part["required"] if error.message.startswith(repr(name)))
            yield InitErrorDetails(type="missing", loc=(*at, name), input=given)
        elif error.validator == "additionalProperties" and "patternProperties" not in part:
            for name in sorted(given.keys() - part.get("properties", {}).keys()):
                yield InitErrorDetails(type="extra_forbidden", loc=(*at, name), input=given[name])
        else:
            message = error.message.replace(repr(given), "the value", 1)[:_MAX_PROBLEM_CHARS]
            yield InitErrorDetails(
                type="value_error", loc=at, input=given, ctx={"error": ValueError(message)}
            )
