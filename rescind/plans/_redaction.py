"""Redacts secrets found in this process's environment from outgoing data."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator

from pydantic import JsonValue

_NAMES = ("KEY", "TOKEN", "SECRET", "PASSWORD")
_IN_ADDRESS = re.compile(r"://[^/@\s:]*:([^/@\s]+)@")
_SHORTEST = 8
"""Shorter values would also match ordinary text."""


def without_secrets(data: JsonValue) -> JsonValue:
    """Replace each secret with the name of the environment variable that holds it.

    Secrets are the values of variables whose names end with `KEY`, `TOKEN`, `SECRET` or `PASSWORD`, and passwords
    in URLs (`postgresql://user:password@host`). Values shorter than 8 characters are ignored.
    """
    return _without(data, list(_secrets()))


def words_without_secrets(text: str) -> str:
    """Redact secrets from a string."""
    return str(without_secrets(text))


def may_be_redacted(text: str) -> bool:
    """Return whether the text contains what could be a placeholder for a secret."""
    return re.search(r"\[[\w.-]+\]", text) is not None


def _secrets() -> Iterator[tuple[str, str]]:
    for name, value in os.environ.items():
        candidates = [value] if name.endswith(_NAMES) else _IN_ADDRESS.findall(value)
        yield from ((name, item) for item in candidates if len(item) >= _SHORTEST)


def _without(data: JsonValue, secrets: list[tuple[str, str]]) -> JsonValue:
    if isinstance(data, str):
        for name, value in secrets:
            data = data.replace(value, f"[{name}]")
        return data
    if isinstance(data, list):
        return [_without(item, secrets) for item in data]
    if isinstance(data, dict):
        return {str(_without(key, secrets)): _without(item, secrets) for key, item in data.items()}
    return data
