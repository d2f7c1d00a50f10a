"""Lets several callbacks read a cursor or file that a tool returned, although it can be read only once."""

from __future__ import annotations

import inspect
import io
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any


def is_stream(value: object) -> bool:
    """Return whether this is an iterator that offers more than its items, such as a cursor or a file."""
    if not issubclass(type(value), Iterator) or inspect.isgenerator(value):
        return False
    return any(not name.startswith("_") for name in dir(value))


@dataclass(frozen=True)
class BufferedStream:
    """A stream's items, and the error that ended them, such as that of a cursor without a result.

    `start` is the position at which they began, if the stream is a file that can return to it.
    """

    source: Any
    items: list[Any]
    start: int | None
    error: Exception | None = None

    @classmethod
    def read(cls, source: Any) -> BufferedStream:
        """Read the stream to its end."""
        items: list[Any] = []
        start = None
        with suppress(Exception):
            start = source.tell() if source.seekable() else None
        try:
            items.extend(source)
        except Exception as error:  # noqa: BLE001  (raised again in a callback that reads this far)
            return cls(source, items, start, error)
        return cls(source, items, start)

    def __str__(self) -> str:
        return str(self.items)


def open_for_callback(value: object) -> Any:
    """Return a buffered stream ready to be read from its start, or any other value unchanged."""
    if not isinstance(value, BufferedStream):
        return value
    if value.start is None:
        return _Reader(value)
    value.source.seek(value.start)
    return value.source


class _Reader:
    """Replays the items. Other methods are withheld, because a used-up stream would look like a call without effect."""

    def __init__(self, stream: BufferedStream) -> None:
        self._stream, self._items = stream, iter(stream.items)

    def __getattribute__(self, name: str) -> Any:
        # `failed_if` may tell a cursor from an error message with `isinstance`.
        return self._stream.source.__class__ if name == "__class__" else super().__getattribute__(name)

    def __iter__(self) -> _Reader:
        return self

    def __next__(self) -> Any:
        for item in self._items:
            return item
        raise self._stream.error or StopIteration

    def fetchone(self) -> Any:
        return next(self, None)

    def fetchall(self) -> list[Any]:
        return list(self)

    def read(self) -> str | bytes:
        return "".join(self) if isinstance(self._stream.source, io.TextIOBase) else b"".join(self)

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._stream.source, name)
        if callable(attribute):
            raise AttributeError(
                f"the tool's result has been read once for all callbacks, so {name}() is not available; call it in "
                "the tool and return its result"
            )
        return attribute
