"""Validators that run only on new input, so that stored requests remain readable."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from pydantic import GetCoreSchemaHandler, ValidationInfo
from pydantic_core import CoreSchema, core_schema

NEW: Mapping[str, bool] = {"rescind_new": True}
"""The Pydantic validation context that marks input as new."""


@dataclass(frozen=True)
class WhenNew:
    """A field validator that applies to new input but not to stored requests or workflow inputs.

    Attributes:
        check: Raises `ValueError` if the value is invalid.
        first: Check the raw value, before the field's own validation and conversion.
    """

    check: Callable[[Any], object]
    first: bool = False

    def __get_pydantic_core_schema__(self, source: Any, handler: GetCoreSchemaHandler) -> CoreSchema:
        """Add the check to the field's schema."""
        if self.first:
            return core_schema.with_info_before_validator_function(self._validate_if_new, handler(source))
        return core_schema.with_info_after_validator_function(self._validate_if_new, handler(source))

    def _validate_if_new(self, value: Any, info: ValidationInfo) -> Any:
        if info.context and info.context.get("rescind_new"):
            self.check(value)
        return value
