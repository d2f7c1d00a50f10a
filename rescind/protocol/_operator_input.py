"""Parses the JSON argument of an Update sent by an operator or approver."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, TypeAlias, TypeVar

from pydantic import BaseModel, Field, ValidationError
from pydantic_core import to_json
from temporalio.exceptions import ApplicationError

Word = TypeVar("Word", bound=BaseModel)

NAME = 200
NOTE = 2000
STEP = 2500  # no saga accepts a longer step name

StepName: TypeAlias = Annotated[str, Field(min_length=1, max_length=STEP)]
Who: TypeAlias = Annotated[str, Field(min_length=1, max_length=NAME, pattern=r"\S")]
Note: TypeAlias = Annotated[str, Field(min_length=1, max_length=NOTE, pattern=r"\S")]


def word_of(
    model: type[Word], update: str, argument: object, make_error: Callable[[str], ApplicationError]
) -> Word:
    """Parse an Update's argument as `model`, or raise `make_error` with a message that lists every problem."""
    try:
        return model.model_validate_json(to_json(argument))
    except ValidationError as error:
        problems = "; ".join(
            f"{'.'.join(map(str, detail['loc'])) or 'argument'}: {detail['msg']}" for detail in error.errors()
        )
        raise make_error(
            f'{update} takes one JSON object, {{"step": "...", "who": "...", "note": "..."}}; {problems}'
        ) from None
