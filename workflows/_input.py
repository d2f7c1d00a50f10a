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
from temporalio import workflow

from rescind.parsing import made_to_start


class Given(BaseModel):
    """Base class for workflow input that is checked against the `WhenNew` validators.

    Input in existing histories may violate them, so deserialization only stores the error and `require` raises it.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    _refused: ValidationError | None = PrivateAttr(default=None)

    @model_validator(mode="wrap")
    @classmethod
    def _note(cls, data: Any, handler: ModelWrapValidatorHandler[Self], info: ValidationInfo) -> Self:
        instance = handler(data)
        if info.mode == "json" and not info.context:
            try:
                made_to_start(cls, data)
            except ValidationError as error:
                instance._refused = error  # noqa: SLF001  (same class)
        return instance

    def require(self) -> None:
        """Fail the workflow before its first step if the command line would have rejected this input.

        Raises:
            pydantic.ValidationError: The input is invalid, for example an ambiguous amount.
        """
        if self._refused and workflow.patched("input-as-on-the-command-line"):  # stored patch ID
            raise self._refused
