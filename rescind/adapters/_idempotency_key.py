"""The idempotency key that an existing activity, its lookup and its compensation can read."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from temporalio import activity


@dataclass(slots=True)
class ProvidedKey:
    """The key of the running function, and whether the function has read it."""

    value: str
    was_read: bool = False


_current_key: ContextVar[ProvidedKey | None] = ContextVar("rescind_idempotency_key", default=None)
_provided_keys: ContextVar[list[ProvidedKey] | None] = ContextVar("rescind_provided_keys", default=None)


def idempotency_key() -> str:
    """Return an idempotency key for the current activity that is stable across its attempts.

    Works inside and outside a saga. A lookup gets the key of the call that it looks for. A compensation gets a
    different key from the call that it undoes.
    """
    if key := _current_key.get():
        key.was_read = True
        return key.value
    info = activity.info()
    return f"{info.workflow_run_id}-{info.activity_id}"


def collect_provided_keys() -> list[ProvidedKey]:
    """Return a list that receives each key that the current activity provides from now on, also in threads."""
    keys: list[ProvidedKey] = []
    _provided_keys.set(keys)
    return keys


@contextmanager
def provide_key(value: str) -> Generator[ProvidedKey]:
    """Make `idempotency_key` return `value` in the block."""
    key = ProvidedKey(value)
    if (collected := _provided_keys.get()) is not None:
        collected.append(key)
    token = _current_key.set(key)
    try:
        yield key
    finally:
        _current_key.reset(token)
