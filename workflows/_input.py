"""Validates workflow input from clients that bypass the command line."""

from typing import Any, Self

from pydantic import (
    BaseModel,
    ConfigDict,
    ModelWrapValidatorHandler,
    PrivateAttr,
    ValidationError,
    ValidationInfo,
    model_validator,
)

from rescind.parsing import validate_new_input
from workflows._compat import should_reject_invalid_input


class ValidatedInput(BaseModel):
    """Base class for workflow input that is checked against the `WhenNew` validators.

    Input in existing histories may violate them, so deserialization only stores the error and `require` raises it.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    _validation_error: ValidationError | None = PrivateAttr(default=None)

    @model_validator(mode="wrap")
    @classmethod
    def _capture_validation_error(
        cls, data: Any, handler: ModelWrapValidatorHandler[Self], info: ValidationInfo
    ) -> Self:
        instance = handler(data)
        if info.mode == "json" and not info.context:
            try:
                validate_new_input(cls, data)
            except ValidationError as error:
                instance._validation_error = error  # noqa: SLF001  (same class)
        return instance

    def require(self) -> None:
        """Fail the workflow before its first step if the command line would have rejected this input.

        Raises:
            pydantic.ValidationError: The input is invalid, for example an ambiguous amount.
        """
        if self._validation_error and should_reject_invalid_input():
            raise self._validation_error
