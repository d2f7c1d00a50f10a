"""Validates new input without numeric or boolean coercion."""

from pydantic import BaseModel, JsonValue, ValidationError
from pydantic_core import to_json

from rescind._core.contract._models import NEW

_COERCION_ERROR_TYPES = frozenset({"int_type", "int_from_float", "float_type", "bool_type"})
"""Errors that lax mode would hide by coercion: 42.00 to 42, true to 1, "yes" to true."""


def validate_new_input[ModelT: BaseModel](model: type[ModelT], plain: JsonValue) -> ModelT:
    """Validate a JSON value as new input, without coercing numbers or booleans.

    Unlike Pydantic's own validation, this also runs the checks that are marked `WhenNew`.

    Raises:
        pydantic.ValidationError: The value fails the model's validation, including rules for new input only.
    """
    encoded = to_json(plain)
    try:
        return model.model_validate_json(encoded, strict=True, context=NEW)
    except ValidationError as error:
        if any(detail["type"] in _COERCION_ERROR_TYPES for detail in error.errors(include_url=False)):
            raise
        return model.model_validate_json(encoded, context=NEW)  # dates and enums are strings in JSON
