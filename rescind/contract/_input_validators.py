"""Rules that only what is newly asked for has to keep, since what is on record stays readable for ever."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from pydantic import GetCoreSchemaHandler, ValidationInfo
from pydantic_core import CoreSchema, core_schema

NEW: Mapping[str, bool] = {"rescind_new": True}
"""The context with which new input is read: `model.model_validate_json(text, context=NEW)`."""


@dataclass(frozen=True)
class WhenNew:
    """A rule of a field that holds where new input is read, and not for a request or an input that is on record.

    Attributes:
        check: Raises ValueError with what is wrong.
        first: Whether it looks at the value as it was given, before the field's own rules convert or refuse it.
    """

    check: Callable[[Any], object]
    first: bool = False

    def __get_pydantic_core_schema__(self, source: Any, handler: GetCoreSchemaHandler) -> CoreSchema:
        """Ask the rule beside the field's own ones."""
        if self.first:
            return core_schema.with_info_before_validator_function(self._checked, handler(source))
        return core_schema.with_info_after_validator_function(self._checked, handler(source))

    def _checked(self, value: Any, info: ValidationInfo) -> Any:
        if info.context and info.context.get("rescind_new"):
            self.check(value)
        return value
