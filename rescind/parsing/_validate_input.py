"""Makes the model that something is started with."""

from __future__ import annotations

from typing import TypeVar

from pydantic import BaseModel, JsonValue, ValidationError
from pydantic_core import to_json

from rescind.contract._input_validators import NEW

M = TypeVar("M", bound=BaseModel)

_CONVERTED = frozenset({"int_type", "int_from_float", "float_type", "bool_type"})
"""What Pydantic would convert otherwise: 42.00 to 42, true to 1, "yes" to true."""


def made_to_start(model: type[M], plain: JsonValue) -> M:
    """Plain data as a model, for something that is about to be started; no number is made of what is none.

    Raises:
        pydantic.ValidationError: It is not that model, or breaks a rule for what is new.
    """
    written = to_json(plain)
    try:
        return model.model_validate_json(written, strict=True, context=NEW)
    except ValidationError as error:
        if any(each["type"] in _CONVERTED for each in error.errors(include_url=False)):
            raise
        return model.model_validate_json(written, context=NEW)  # a day or a choice is a text in JSON
