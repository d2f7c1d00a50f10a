"""Inputs of workflows that anybody may start, also past this application's command line."""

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
    """An input that keeps the rules for what is new, whoever has sent it.

    A workflow may be on record with one that breaks them, so reading it refuses nothing; `require` does.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    _refused: ValidationError | None = PrivateAttr(default=None)

    @model_validator(mode="wrap")
    @classmethod
    def _note(cls, given: Any, read: ModelWrapValidatorHandler[Self], info: ValidationInfo) -> Self:
        made = read(given)
        if info.mode == "json" and not info.context:
            try:
                made_to_start(cls, given)
            except ValidationError as error:
                made._refused = error  # noqa: SLF001  (its own class's)
        return made

    def require(self) -> None:
        """End the workflow, before it does anything, where the command line would have refused this input.

        Raises:
            pydantic.ValidationError: It breaks a rule, such as an amount that could be meant in two ways.
        """
        if self._refused and workflow.patched("input-as-on-the-command-line"):
            raise self._refused
