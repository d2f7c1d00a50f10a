"""Redacts secrets found in this process's environment from outgoing data."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from urllib.parse import unquote

from pydantic import JsonValue

from rescind.evidence._url_passwords import find_url_passwords

_SECRET_NAME_SUFFIXES = ("KEY", "TOKEN", "SECRET", "PASSWORD")
_QUERY_PASSWORD = re.compile(r"[?&](?:ssl)?password=(([^&\s]+)[^&]*)")
_KEYWORD_PASSWORD = re.compile(r"(?<!\S)(?:ssl)?password\s*=\s*(?:'((?:\\.|[^'\\])*)'|((?:\\.|\S)+))")
_UNQUOTED_PASSWORD = re.compile(r"(?<!\S)(?:ssl)?password\s*=\s*([^'\s].*?)(?=\s+\w+\s*=|$)")
_ENCRYPTION_KEY = re.compile(r":([^\s,=]+)")
_MIN_SECRET_CHARS = 8
"""Shorter values would also match ordinary text."""


def redact_secrets(data: JsonValue) -> JsonValue:
    """Replace each secret with the name of the environment variable that holds it, in upper case.

    Secrets are the values of variables whose names end with `KEY`, `TOKEN`, `SECRET` or `PASSWORD`, the keys in
    `RESCIND_KEYS`, and passwords in URLs and DSNs (`postgresql://user:password@host`, `password=...`). Values shorter
    than 8 characters are ignored.
    """
    # The longest goes first, because it may contain a shorter one.
    return _replace_secrets(data, sorted(_find_environment_secrets(), key=lambda secret: -len(secret[1])))


def redact_secrets_in_text(text: str) -> str:
    """Redact secrets from a string."""
    return str(redact_secrets(text))


def has_redaction_marker(text: str) -> bool:
    """Return whether the text contains what could be a placeholder for a secret."""
    # A variable's name in brackets, but not `[1]` or `list[str]`. Any variable can hold the password of a URL.
    return re.search(r"\[[\w.-]*[A-Z_][\w.]*\]|:\[[\w.-]+\]@", text) is not None


def _find_environment_secrets() -> Iterator[tuple[str, str]]:
    for name, value in os.environ.items():
        yield from ((name, item) for item in _find_secrets(name, value) if len(item) >= _MIN_SECRET_CHARS)


def _find_secrets(name: str, value: str) -> list[str]:
    if name == "RESCIND_KEYS":
        return _ENCRYPTION_KEY.findall(value)
    if name.endswith(_SECRET_NAME_SUFFIXES):
        return [value]
    # An error can quote the setting, with its escapes, or the password itself.
    in_urls = [
        *find_url_passwords(value),
        *(item for pair in _QUERY_PASSWORD.findall(value) for item in pair),
    ]
    in_keywords = ["".join(groups) for groups in _KEYWORD_PASSWORD.findall(value)]
    in_keywords += _UNQUOTED_PASSWORD.findall(value)  # with spaces
    unescaped = [re.sub(r"\\(.)", r"\1", password) for password in in_keywords]
    return list(dict.fromkeys([*in_urls, *in_keywords, *map(unquote, in_urls), *unescaped]))


def _replace_secrets(data: JsonValue, secrets: list[tuple[str, str]]) -> JsonValue:
    if isinstance(data, str):
        for name, value in secrets:
            data = data.replace(value, f"[{name.upper()}]")
        return data
    if isinstance(data, list):
        return [_replace_secrets(item, secrets) for item in data]
    if isinstance(data, dict):
        return {
            str(_replace_secrets(key, secrets)): _replace_secrets(item, secrets) for key, item in data.items()
        }
    return data
