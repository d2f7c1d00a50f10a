"""Evaluates the `$` expressions of a declaration. Only the declaration's own text is evaluated, never data."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any, TypeAlias, TypeGuard

import jmespath
from jmespath.exceptions import JMESPathTypeError
from jmespath.visitor import TreeInterpreter
from pydantic import JsonValue

from rescind.mcp.declarations._functions import DeclarationFunctions
from rescind.parsing._suggestions import nearest

Scope: TypeAlias = Mapping[str, Any]
Node: TypeAlias = Mapping[str, Any]
"""A node of JMESPath's syntax tree."""

UncheckedFields: TypeAlias = Mapping[str, Collection[str]]
"""For each expression, the field names that no schema confirmed when the declaration was loaded."""

_CHAINS = ("subexpression", "index_expression", "pipe", "projection", "filter_projection", "value_projection")
"""Nodes whose later children are evaluated on the result of the first."""

_MAX_EXPRESSION_CHARS = 10_000
_MAX_EXPRESSION_DEPTH = 100
"""Checking and evaluating recurse. Each further operand of a chain such as `a || b || c` is one more level."""

_OPTIONS = jmespath.Options(custom_functions=DeclarationFunctions())


class ExpressionTooLargeError(Exception):
    """An expression exceeds a limit."""


class EvaluationError(Exception):
    """An expression failed, or gave a value that its action cannot take."""


def is_expression(template: object) -> TypeGuard[str]:
    """Return whether a value is an expression. `$$` starts a literal string with one dollar sign."""
    return isinstance(template, str) and template.startswith("$") and not template.startswith("$$")


def is_truthy(value: object) -> bool:
    """Return whether JMESPath takes the value as true, which includes 0."""
    return not (value is None or value is False or value in ("", [], {}))


def parse_expression(expression: str) -> Node:
    """Return the syntax tree. Raise ValueError for invalid syntax, and `ExpressionTooLargeError` beyond the limits."""
    if len(expression) > _MAX_EXPRESSION_CHARS:
        raise ExpressionTooLargeError(f"the expression has more than {_MAX_EXPRESSION_CHARS} characters")
    with suppress(RecursionError):
        tree: Node = jmespath.compile(expression[1:]).parsed
        level = [tree]
        for _ in range(_MAX_EXPRESSION_DEPTH):
            level = [child for node in level for child in _list_children(node)]
            if not level:
                return tree
    raise ExpressionTooLargeError(f"the expression is nested more than {_MAX_EXPRESSION_DEPTH} levels deep")


def _list_children(node: Node) -> list[Node]:
    """Return a node's operands. The members of a literal count too, because JSON's depth limit varies with Python."""
    if node["type"] != "literal":
        return [] if node["type"] == "slice" else node["children"]
    value: JsonValue = node["value"]
    if not isinstance(value, dict | list):
        return []
    members = value.values() if isinstance(value, dict) else value
    return [{"type": "literal", "value": member} for member in members]


def find_variables(template: JsonValue) -> set[str]:
    """Return the variables that a template's expressions read. `@` stands for all of them."""
    if isinstance(template, dict | list):
        members = template.values() if isinstance(template, dict) else template
        return {name for member in members for name in find_variables(member)}
    return _find_root_fields(parse_expression(template)) if is_expression(template) else set()


def _find_root_fields(node: Node) -> set[str]:
    match node["type"], node["children"]:
        case "field", _:
            return {node["value"]}
        case "current" | "identity", _:
            return {"@"}
        case "expref" | "slice", _:
            return set()
        case kind, [first, *_] if kind in _CHAINS:
            return _find_root_fields(first)
        case _, children:
            return {name for child in children for name in _find_root_fields(child)}


def fill_template(template: JsonValue, scope: Scope, unchecked: UncheckedFields) -> Any:
    """Replace each expression in a JSON value with its result, or raise `EvaluationError`."""
    if isinstance(template, dict):
        return {name: fill_template(member, scope, unchecked) for name, member in template.items()}
    if isinstance(template, list):
        return [fill_template(item, scope, unchecked) for item in template]
    if is_expression(template):
        return _evaluate(template, scope, unchecked.get(template, ()))
    return template.removeprefix("$") if isinstance(template, str) else template


def _evaluate(expression: str, scope: Scope, unchecked: Collection[str]) -> Any:
    tree: Any = parse_expression(expression)
    try:
        return _Interpreter(unchecked).visit(tree, scope)
    except JMESPathTypeError as error:  # its message would quote the data
        problem = f"{error.function_name}() cannot take a value of type {error.actual_type}"
    except (EvaluationError, ValueError, TypeError, AttributeError, ArithmeticError) as error:
        problem = str(error)
    raise EvaluationError(f"the declaration's expression {expression!r} failed: {problem}")


class _Interpreter(TreeInterpreter):
    """Rejects a missing field that may be a typo. JMESPath would return null, which can select the wrong undo."""

    def __init__(self, unchecked: Collection[str]) -> None:
        super().__init__(_OPTIONS)
        self._unchecked = unchecked

    def visit_field(self, node: Any, value: Any) -> Any:
        name = node["value"]
        fields: dict[str, Any] = value if type(value) is dict else {}  # pyright: ignore[reportUnknownVariableType]  # JSON
        if value is not None and name in self._unchecked and name not in fields:
            raise EvaluationError(
                f"the value has no field {name!r}.{nearest(name, fields)} If the field is optional, add '|| `null`'"
            )
        return fields.get(name)
