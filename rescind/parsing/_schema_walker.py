"""Expands references and unions in JSON Schemas."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, TypeAlias

Schema: TypeAlias = Mapping[str, Any]

MAX_SCHEMA_DEPTH = 12
"""Schemas nested deeper than this are treated as accepting any value."""


def walk_schemas(
    schemas: Iterable[Schema], definitions: Schema, depth: int = MAX_SCHEMA_DEPTH
) -> Iterator[Schema]:
    """Yield each schema, followed by those that its `$ref`, `anyOf` and `oneOf` lead to."""
    for schema in schemas:
        if depth == 0:
            yield {}
        else:
            yield schema
            yield from walk_schemas(_expand_ref_or_union(schema, definitions), definitions, depth - 1)


def get_leaf_schemas(schemas: Iterable[Schema], definitions: Schema) -> tuple[Schema, ...]:
    """Return the alternatives that remain once all references and unions are expanded."""
    return tuple(
        schema
        for schema in walk_schemas(schemas, definitions)
        if not _expand_ref_or_union(schema, definitions)
    )


def _expand_ref_or_union(schema: Schema, definitions: Schema) -> list[Schema]:
    if reference := schema.get("$ref"):
        return [definitions.get(str(reference).rpartition("/")[2], {})]
    return list(schema.get("anyOf") or schema.get("oneOf", ()))
