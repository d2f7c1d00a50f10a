"""Parses and resolves the `$ref`, `$join` and `$literal` expressions in step arguments."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

from pydantic import JsonValue
from pydantic_core import to_json

from rescind.parsing._string_checks import iter_strings
from rescind.plans._plan import Step, ValuePath


def get_dependencies(step: Step) -> list[str]:
    """Return the IDs in a step's `needs` and references. Self-references are invalid and left out."""
    referenced = [
        located.expression.step
        for _, _, arguments in step.tries()
        if b'"$ref"' in to_json(arguments)
        for located in find_expressions(arguments, (), ())
        if isinstance(located.expression, Reference) and located.expression.step != step.id
    ]
    return list(dict.fromkeys((*step.needs, *referenced)))


_MAX_INDEX_DIGITS = 100
"""Python refuses to convert thousands of digits."""

_SYNTAX_HINT = (
    'use {"$ref": "step.field"} (with "otherwise" if the value may be missing), {"$join": [...]}, or '
    '{"$literal": ...} for data that contains such a key'
)


class InvalidExpressionError(Exception):
    """An object has a key starting with '$' but is not a valid expression."""


class UnresolvedReferenceError(Exception):
    """An expression has no value."""


@dataclass(frozen=True, slots=True)
class Reference:
    """A reference to all or part of a step's result.

    Attributes:
        path: Field names and list indexes within the result.
        otherwise: Default for a null or missing value, if `has_otherwise`. May itself be an expression.
    """

    step: str
    path: tuple[str, ...]
    has_otherwise: bool
    otherwise: JsonValue

    def __str__(self) -> str:
        return ".".join((self.step, *self.path))


@dataclass(frozen=True, slots=True)
class Join:
    """A string concatenation."""

    parts: list[JsonValue]


@dataclass(frozen=True, slots=True)
class Literal:
    """A value that is used verbatim."""

    value: JsonValue


@dataclass(frozen=True, slots=True)
class LocatedExpression:
    """An expression and its position.

    Attributes:
        path: Its path in the plan.
        target: The path of the request field that it contributes to.
        expression: The parsed expression, or an error message.
        in_join: Whether it is inside a `$join`.
    """

    path: ValuePath
    target: ValuePath
    expression: Reference | Join | str
    in_join: bool = False


def parse_expression(value: dict[str, JsonValue]) -> Reference | Join | Literal | None:
    """Parse an expression, or return None for an ordinary object. Raise `InvalidExpressionError` if malformed."""
    if not any(key.startswith("$") for key in value):
        return None
    match value:
        case {"$ref": str(path), **rest} if not rest.keys() - {"otherwise"}:
            step, *fields = path.split(".")
            if step and all(fields):
                return Reference(step, tuple(fields), "otherwise" in rest, rest.get("otherwise"))
        case {"$join": list(parts), **rest} if not rest:
            return Join(parts)
        case {"$literal": literal, **rest} if not rest:
            return Literal(literal)
        case _:
            pass
    message = f"a key starts with '$', but the object is not a valid expression; {_SYNTAX_HINT}"
    raise InvalidExpressionError(message)


def find_expressions(
    value: JsonValue, path: ValuePath, target: ValuePath, *, in_join: bool = False
) -> Iterator[LocatedExpression]:
    """Yield every reference, join and malformed expression in a value, in order."""
    if isinstance(value, list):
        for index, item in enumerate(value):
            yield from find_expressions(item, (*path, index), (*target, index))
    elif isinstance(value, dict):
        yield from _object_expressions(value, path, target, in_join=in_join)


def _object_expressions(
    value: dict[str, JsonValue], path: ValuePath, target: ValuePath, *, in_join: bool
) -> Iterator[LocatedExpression]:
    try:
        expression = parse_expression(value)
    except InvalidExpressionError as error:
        yield LocatedExpression(path, target, str(error), in_join)
        return
    if isinstance(expression, Reference | Join):
        yield LocatedExpression(path, target, expression, in_join)
    match expression:
        case Reference(has_otherwise=True, otherwise=otherwise) if in_join:
            yield from _join_part_expressions(otherwise, (*path, "otherwise"), target)
        case Reference(otherwise=otherwise):
            yield from find_expressions(otherwise, (*path, "otherwise"), target)
        case Join(parts=parts):
            for index, part in enumerate(parts):
                yield from _join_part_expressions(part, (*path, "$join", index), target)
        case Literal():
            pass
        case None:
            for key, item in value.items():
                yield from find_expressions(item, (*path, key), (*target, key))


def _join_part_expressions(
    part: JsonValue, path: ValuePath, target: ValuePath
) -> Iterator[LocatedExpression]:
    is_other_object = isinstance(part, dict) and "$ref" not in part and "$join" not in part
    if part is None or isinstance(part, list) or is_other_object:
        message = "$join accepts only strings, numbers, references and other joins"
        yield LocatedExpression(path, target, message)
    else:
        yield from find_expressions(part, path, target, in_join=True)


def unwrap_literals(value: JsonValue) -> JsonValue:
    """Replace each `$literal` with its value, and keep other expressions."""
    return _map_expressions(
        value, lambda expression, original: expression.value if isinstance(expression, Literal) else original
    )


def find_unescaped_strings(value: JsonValue, path: ValuePath) -> Iterator[tuple[ValuePath, str]]:
    """Yield each string with its path, except the targets of `$ref` and the content of `$literal`."""
    for subpath, text in iter_strings(value, path):
        if "$literal" not in subpath and subpath[-1] != "$ref":
            yield subpath, text


def apply_reference_defaults(value: JsonValue) -> JsonValue:
    """Replace each reference that has an `otherwise` with that default."""

    def use_default(expression: Reference | Join | Literal, original: JsonValue) -> JsonValue:
        if isinstance(expression, Reference) and expression.has_otherwise:
            return apply_reference_defaults(expression.otherwise)
        return original

    return _map_expressions(value, use_default)


def apply_used_defaults(value: JsonValue, results: Mapping[str, JsonValue]) -> JsonValue:
    """Replace each reference that finds no value in the results with its `otherwise`."""

    def use_default(expression: Reference | Join | Literal, original: JsonValue) -> JsonValue:
        if isinstance(expression, Reference) and _look_up(expression, results) is None:
            return apply_used_defaults(expression.otherwise, results)
        return original

    return _map_expressions(value, use_default)


def keep_written_values(value: JsonValue) -> JsonValue:
    """Replace each expression with its `$literal` or its `otherwise`, or with an empty object if it has neither."""

    def use_written(expression: Reference | Join | Literal, _: JsonValue) -> JsonValue:
        match expression:
            case Literal(value=literal):
                return literal
            case Reference(has_otherwise=True, otherwise=otherwise):
                return keep_written_values(otherwise)
            case _:
                return {}

    return _map_expressions(value, use_written)


def _map_expressions(
    value: JsonValue, transform: Callable[[Reference | Join | Literal, JsonValue], JsonValue]
) -> JsonValue:
    if isinstance(value, list):
        return [_map_expressions(item, transform) for item in value]
    if not isinstance(value, dict):
        return value
    try:
        expression = parse_expression(value)
    except InvalidExpressionError:
        return value
    if expression:
        return transform(expression, value)
    return {key: _map_expressions(item, transform) for key, item in value.items()}


def resolve_expressions(value: JsonValue, results: Mapping[str, JsonValue]) -> JsonValue:
    """Evaluate all expressions against the step results, or raise `UnresolvedReferenceError`."""
    if isinstance(value, list):
        return [resolve_expressions(item, results) for item in value]
    if not isinstance(value, dict):
        return value
    match parse_expression(value):
        case Reference() as reference:
            return _resolve_reference(reference, results)
        case Join(parts=parts):
            return "".join(_format_join_part(resolve_expressions(part, results)) for part in parts)
        case Literal(value=literal):
            return literal
        case None:
            return {key: resolve_expressions(item, results) for key, item in value.items()}


def _look_up(reference: Reference, results: Mapping[str, JsonValue]) -> JsonValue:
    value = results.get(reference.step)
    for name in reference.path:
        if isinstance(value, list):
            is_index = name.isdecimal() and len(name) <= _MAX_INDEX_DIGITS
            value = value[int(name)] if is_index and int(name) < len(value) else None
        else:
            value = value.get(name) if isinstance(value, dict) else None
    return value


def _resolve_reference(reference: Reference, results: Mapping[str, JsonValue]) -> JsonValue:
    value = _look_up(reference, results)
    if value is None and reference.has_otherwise:
        return resolve_expressions(reference.otherwise, results)
    if value is None and reference.step not in results:
        raise UnresolvedReferenceError(f"{reference} has no value: the step {reference.step} has no result")
    return value


def _format_join_part(part: JsonValue) -> str:
    if isinstance(part, str):
        return part
    if isinstance(part, bool):
        return "true" if part else "false"
    if isinstance(part, int | float):
        return str(part)
    raise UnresolvedReferenceError("every part of a $join must be a string, a number or a boolean")
