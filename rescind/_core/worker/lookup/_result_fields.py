"""Describes a tool's result for an operator who has to confirm it."""

from types import NoneType
from typing import Any

from rescind._core.adapters._signature import get_wrapped_type, is_wrapped_result
from rescind._core.adapters._undo_arguments import can_hold
from rescind._core.contract._errors import truncate_text
from rescind._core.contract._models import Result
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._operator_input import ResultField

_MAX_FIELDS = 30
_MAX_DESCRIPTION_CHARS = 200


def list_result_fields(tool: AnyTool) -> list[ResultField]:
    """Return the fields of the tool's result, or none if its schema is unknown or too large for a form."""
    try:
        root: dict[str, Any] = tool.result_type.model_json_schema()
    except Exception:  # noqa: BLE001  (not every type has a schema, and the operator can still supply JSON)
        return []
    schema = _follow_references(root, root)
    model = tool.result_type
    if is_wrapped_result(tool.result_type):  # an operator supplies the activity's own return value
        schema = _follow_references(schema["properties"]["value"], root)
        model = get_wrapped_type(model)
    is_result_class = Result in getattr(model, "__mro__", ())
    ignored = Result.model_fields.keys() if is_result_class else ()  # Rescind's own fields, such as `changed`
    if "properties" not in schema:  # a plain value is one field without a name
        return [ResultField(name="", type=schema["type"])] if "type" in schema else []
    fields = [
        ResultField(
            name=name,
            type=_follow_references(member, root).get("type", "JSON"),
            is_required=name in schema.get("required", ()),
            description=truncate_text(member.get("description", ""), _MAX_DESCRIPTION_CHARS),
        )
        for name, member in schema["properties"].items()
        if name not in ignored
    ]
    return fields if len(fields) <= _MAX_FIELDS else []


def is_missing_value(tool: AnyTool, result: object) -> bool:
    """Return whether a result holds None although the activity's return type rules that out.

    That happens if an operator supplies `{}` for an activity that returns a value.
    """
    model = tool.result_type
    return (
        is_wrapped_result(model)
        and getattr(result, "value", None) is None
        and not can_hold(get_wrapped_type(model), NoneType)
    )


def _follow_references(schema: dict[str, Any], root: dict[str, Any]) -> dict[str, Any]:
    """Return the schema behind a reference or an optional value."""
    alternatives = [each for each in schema.get("anyOf", ()) if each.get("type") != "null"]
    schema = alternatives[0] if len(alternatives) == 1 else schema
    definitions: dict[str, dict[str, Any]] = root.get("$defs", {})
    return definitions.get(schema.get("$ref", "").rpartition("/")[2], schema)
