"""Decodes the JSON object that each ledger SQL function returns into a typed value."""

import functools
from collections.abc import Callable
from typing import Annotated, Any, TypeAlias, TypeVar

from pydantic import Discriminator, Tag, TypeAdapter

T = TypeVar("T")

ResultDecoder: TypeAlias = Callable[[bytes], T]


def object_decoder(result_type: Any) -> ResultDecoder[Any]:
    """Return a decoder that validates the whole object as `result_type`."""

    @functools.cache
    def adapter() -> TypeAdapter[Any]:  # lazy: building all adapters took a tenth of startup time
        return TypeAdapter(result_type)

    return lambda response: adapter().validate_json(response)


def single_value_decoder(result_type: Any) -> ResultDecoder[Any]:
    """Return a decoder for the object's only value, whatever its key."""
    decoder: ResultDecoder[dict[str, Any]] = object_decoder(dict[str, result_type])
    return lambda response: next(iter(decoder(response).values()))


def tagged_union_decoder(**result_types: Any) -> ResultDecoder[Any]:
    """Return a decoder that selects the type by the object's `answer` key."""
    union: Any = None
    for name, result_type in result_types.items():
        tagged: Any = Annotated[result_type, Tag(name)]
        union = tagged if union is None else union | tagged
    return object_decoder(Annotated[union, Discriminator(_get_result_tag)])


def _get_result_tag(response: dict[str, Any]) -> Any:
    return response["answer"]
