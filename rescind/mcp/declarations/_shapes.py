"""Infers what an expression can return, in order to find mistyped paths before anything runs."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, cast

from pydantic import JsonValue

from rescind.mcp.declarations._expressions import Node
from rescind.mcp.declarations._functions import DeclarationFunctions
from rescind.parsing._suggestions import nearest


@dataclass(frozen=True)
class Shape:
    """What is known about a JSON value. Any value may also be null.

    Attributes:
        types: The possible JSON types, or None if they are unknown.
        fields: All fields of an object, or None if it may have any.
        required: The fields that an object must have.
        item: The shape of an array's items, or None if it is unknown.
    """

    types: frozenset[str] | None = None
    fields: Mapping[str, Shape] | None = None
    required: frozenset[str] = frozenset()
    item: Shape | None = None

    def can_be(self, kind: str) -> bool:
        """Return whether the value may have this JSON type."""
        return not self.types or kind in self.types

    def __str__(self) -> str:
        return " or ".join(sorted(self.types or ["null"]))


ANY = Shape()
NULL = Shape(frozenset())
STRING, NUMBER, BOOLEAN = (Shape(frozenset({kind})) for kind in ("string", "number", "boolean"))


def build_array_shape(item: Shape) -> Shape:
    """Return the shape of an array."""
    return Shape(frozenset({"array"}), item=item)


def build_object_shape(fields: Mapping[str, Shape]) -> Shape:
    """Return the shape of an object with exactly these fields."""
    return Shape(frozenset({"object"}), dict(fields))


def merge_shapes(shapes: Iterable[Shape]) -> Shape:
    """Return the shape of a value that has any of these shapes."""
    members = [shape for shape in shapes if shape != NULL]
    if len(members) < 2 or ANY in members:
        return ANY if ANY in members else next(iter(members), NULL)
    objects = [shape.fields for shape in members if shape.can_be("object")]
    closed = [fields for fields in objects if fields is not None]
    names = {name for fields in closed for name in fields}
    return Shape(
        types=frozenset(kind for shape in members for kind in shape.types or ()),
        fields=None
        if len(closed) < len(objects)
        else {name: merge_shapes(fields[name] for fields in closed if name in fields) for name in names},
        item=merge_shapes(shape.item or ANY for shape in members if shape.can_be("array")),
    )


def infer_literal_shape(value: JsonValue) -> Shape:
    """Return the shape of a JSON value."""
    if isinstance(value, dict):
        return build_object_shape({name: infer_literal_shape(member) for name, member in value.items()})
    if isinstance(value, list):
        return build_array_shape(merge_shapes(map(infer_literal_shape, value)))
    scalars: dict[type, Shape] = {str: STRING, bool: BOOLEAN, int: NUMBER, float: NUMBER}
    return scalars.get(type(value), NULL)


def convert_schema(schema: Mapping[str, Any] | None) -> Shape:
    """Return the shape that a JSON Schema describes. Anything that it cannot express becomes unknown."""
    root = schema or {}
    references = dict[str, Shape]()
    definitions = {**root.get("definitions", {}), **root.get("$defs", {})}

    def convert(given: object) -> Shape:
        part = cast("dict[str, Any]", given) if isinstance(given, dict) else {}
        if reference := part.get("$ref"):
            if reference not in references:
                references[reference] = ANY  # ends a recursion
                references[reference] = convert(definitions.get(reference.rpartition("/")[2]))
            return references[reference]
        if alternatives := part.get("anyOf") or part.get("oneOf"):
            return ANY if "properties" in part else merge_shapes(map(convert, alternatives))
        if "type" not in part or "allOf" in part:
            return ANY
        types: list[str] = [part["type"]] if isinstance(part["type"], str) else part["type"]
        is_open = part.get("additionalProperties", "properties" not in part) is not False
        return Shape(
            types=frozenset("number" if kind == "integer" else kind for kind in types) - {"null"},
            fields=None
            if is_open or "patternProperties" in part
            else {name: convert(member) for name, member in part.get("properties", {}).items()},
            required=frozenset(part.get("required", ())),
            item=convert(part["items"]) if "items" in part else None,
        )

    return convert(root)


def find_mismatches(given: Shape, wanted: Shape) -> Iterator[str]:
    """Describe why a value of one shape can never be accepted as the other."""
    if given.types and wanted.types and not given.types & wanted.types:
        yield f"expected {wanted}, but this gives {given}. Correct the value"
    elif str(given) == "array" and given.item and wanted.item:
        yield from find_mismatches(given.item, wanted.item)
    elif str(given) == "object" and given.fields is not None:
        for name in sorted(wanted.required - given.fields.keys()):
            yield f"the required field {name!r} is not filled. Add it"
        for name in given.fields.keys() & (wanted.fields or {}).keys():
            yield from find_mismatches(given.fields[name], (wanted.fields or {})[name])


_RESULTS = {
    **dict.fromkeys(("join", "type", "to_string", "sha256", "apply_edits", "absolute_path"), STRING),
    **dict.fromkeys(("abs", "avg", "ceil", "floor", "length", "sum", "to_number"), NUMBER),
    **dict.fromkeys(("contains", "starts_with", "ends_with", "same_items"), BOOLEAN),
    **dict.fromkeys(("keys", "split", "ancestors", "overlapping"), build_array_shape(STRING)),
}
_KEEP_FIRST_ARGUMENT = ("minus", "intersect", "unique", "matching", "sort", "sort_by", "reverse")


class ShapeInference:
    """Walks one expression's syntax tree.

    Attributes:
        problems: Each mistake with its remedy.
        unchecked: The fields that were read from values of unknown shape, and have no default.
    """

    def __init__(self) -> None:
        self.problems: list[str] = []
        self.unchecked: set[str] = set()

    def infer(self, node: Node, current: Shape) -> Shape:
        """Return the shape of a node's result, given that of the current value."""
        match node["type"], node["children"]:
            case "field", _:
                return self._get_field(current, node["value"])
            case "subexpression" | "index_expression" | "pipe" | "key_val_pair", children:
                for child in children:
                    current = self.infer(child, current)
                return current
            case "projection" | "filter_projection" | "value_projection", _:
                return self._infer_projection(node, current)
            case "function_expression", _:
                return self._infer_function(node, current)
            case "or_expression" | "and_expression" | "not_expression" | "comparator", _:
                return self._infer_logic(node, current)
            case _:
                return self._infer_value(node, current)

    def _infer_value(self, node: Node, current: Shape) -> Shape:
        match node["type"], node["children"]:
            case "literal", _:
                return infer_literal_shape(node["value"])
            case "index", _:
                return self._get_item(current)
            case "flatten", [child]:
                item = self._get_item(self.infer(child, current))
                return build_array_shape(item.item or ANY if item.types and "array" in item.types else item)
            case "multi_select_dict", pairs:
                return build_object_shape({pair["value"]: self.infer(pair, current) for pair in pairs})
            case "multi_select_list", children:
                return build_array_shape(merge_shapes([self.infer(child, current) for child in children]))
            case _:  # `@`, an identity or a slice
                return current

    def _infer_optional(self, node: Node, current: Shape) -> Shape:
        """Infer a node whose fields may be missing at run time."""
        unchecked = set(self.unchecked)
        shape = self.infer(node, current)
        self.unchecked = unchecked
        return shape

    def _infer_logic(self, node: Node, current: Shape) -> Shape:
        first, *others = node["children"]
        left = (self._infer_optional if node["type"] == "or_expression" else self.infer)(first, current)
        right = self.infer(others[0], current) if others else NULL
        if node["type"] == "comparator" and left.types and right.types and not left.types & right.types:
            self.problems.append(
                f"it compares {left} with {right}. Write 'text' in quotes and `1` in backticks"
            )
        if node["type"] in ("comparator", "not_expression"):
            return BOOLEAN
        return merge_shapes([left, right])

    def _infer_projection(self, node: Node, current: Shape) -> Shape:
        source, projected, *condition = node["children"]
        shape = self.infer(source, current)
        if node["type"] == "value_projection":
            item = ANY if shape.fields is None else merge_shapes(shape.fields.values())
        else:
            item = self._get_item(shape)
        for child in condition:
            self._infer_optional(child, item)
        return build_array_shape(self.infer(projected, item))

    def _infer_function(self, node: Node, current: Shape) -> Shape:
        name = node["value"]
        children = node["children"]
        table = cast("dict[str, Any]", DeclarationFunctions.FUNCTION_TABLE)
        if name not in table:
            self.problems.append(f"there is no function {name}().{nearest(name, table)} Correct the name")
            return ANY
        parameters = table[name]["signature"]
        if len(children) < len(parameters) or (
            len(children) > len(parameters) and not parameters[-1].get("variadic")
        ):
            self.problems.append(
                f"{name}() takes {len(parameters)} arguments, not {len(children)}. Correct the call"
            )
            return ANY
        infer = self._infer_optional if name == "not_null" else self.infer
        arguments = [infer(child, current) for child in children if child["type"] != "expref"]
        first = next(iter(arguments), ANY)
        item = first.item or ANY
        mapped = [self.infer(child["children"][0], item) for child in children if child["type"] == "expref"]
        if name in ("matching", "unnest"):
            fields = {field: self._get_field(item, field) for field in _list_literals(children[1])}
            if name == "unnest" and item.fields is not None and fields:
                members = {field: self._get_item(shape) for field, shape in fields.items()}
                return build_array_shape(replace(item, fields={**item.fields, **members}))
        results = {
            **_RESULTS,
            **dict.fromkeys(_KEEP_FIRST_ARGUMENT, first),
            **dict.fromkeys(("max", "min", "max_by", "min_by"), item),
            **dict.fromkeys(("not_null", "merge"), merge_shapes(arguments)),
            "map": build_array_shape(merge_shapes(mapped)),
        }
        return results.get(name, ANY)

    def _get_field(self, shape: Shape, name: str) -> Shape:
        if not shape.can_be("object"):
            remedy = f"Write [].{name} or [0].{name}" if shape.can_be("array") else "Correct the path"
            self.problems.append(f"a value of type {shape} has no field {name!r}. {remedy}")
        elif shape.fields is None:
            self.unchecked.add(name)
        elif name in shape.fields:
            return shape.fields[name]
        elif name in ("null", "true", "false"):
            self.problems.append(f"{name} would be read as a field. Write `{name}` in backticks")
        else:
            self.problems.append(
                f"{name!r} is not available here.{nearest(name, shape.fields)} Correct the path"
            )
        return ANY

    def _get_item(self, shape: Shape) -> Shape:
        if not shape.can_be("array"):
            self.problems.append(f"a value of type {shape} is used as a list. Correct the path")
        return shape.item or ANY


def _list_literals(node: Node) -> list[str]:
    if node["type"] == "multi_select_list":
        return [name for child in node["children"] for name in _list_literals(child)]
    return [node["value"]] if node["type"] == "literal" and isinstance(node["value"], str) else []
