"""Declares that a request's field names a configured system, so that a model can be told which names exist."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass

from pydantic import BaseModel

from rescind.evidence import Refused


@dataclass(frozen=True, slots=True)
class AliasFrom:
    """Annotates a field with the function that lists its aliases. It validates nothing, as a worker may know more."""

    list_aliases: Callable[[], Iterable[str]]


def find_aliases(request_type: type[BaseModel]) -> dict[str, list[str]]:
    """Return the aliases that this process knows, by field. It may run git, so call it in a thread."""
    found: dict[str, list[str]] = {}
    for name, field in request_type.model_fields.items():
        for source in field.metadata:
            with suppress(Refused):  # only the worker needs valid settings
                if isinstance(source, AliasFrom) and (aliases := sorted(source.list_aliases())):
                    found[name] = aliases
    return found
