"""How the database's answers are read: each is one JSON object, and Pydantic makes it what the method promises."""

import functools
from collections.abc import Callable
from typing import Annotated, Any, TypeAlias, TypeVar

from pydantic import Discriminator, Tag, TypeAdapter

T = TypeVar("T")


Reads: TypeAlias = Callable[[bytes], T]
"""Makes an answer what it stands for."""


def whole(kind: Any) -> Reads[Any]:
    """The object as a value of this kind."""

    @functools.cache
    def adapter() -> TypeAdapter[Any]:  # made at its first use: all of them took a tenth of a program's start
        return TypeAdapter(kind)

    return lambda answer: adapter().validate_json(answer)


def only(kind: Any) -> Reads[Any]:
    """The one value in the object, whatever its name."""
    read: Reads[dict[str, Any]] = whole(dict[str, kind])
    return lambda answer: next(iter(read(answer).values()))


def one_of(**kinds: Any) -> Reads[Any]:
    """The object as the kind that its word `answer` names."""
    choice: Any = None
    for name, kind in kinds.items():
        tagged: Any = Annotated[kind, Tag(name)]
        choice = tagged if choice is None else choice | tagged
    return whole(Annotated[choice, Discriminator(_word)])


def _word(answer: dict[str, Any]) -> Any:
    return answer["answer"]
