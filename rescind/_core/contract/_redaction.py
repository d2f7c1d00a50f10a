"""Redacts this process's own secrets from data for a model, and from the messages of steps."""

import functools
import os
import re
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from urllib.parse import unquote

from pydantic import JsonValue

from rescind._core.contract._sensitive import MASK, find_secrets
from rescind.evidence._url_passwords import find_url_passwords

_SECRET_NAME_SUFFIXES = ("KEY", "TOKEN", "SECRET", "PASSWORD")
_QUERY_PASSWORD = re.compile(r"[?&](?:ssl)?password=(([^&\s]+)[^&]*)")
_KEYWORD_PASSWORD = re.compile(r"(?<!\S)(?:ssl)?password\s*=\s*(?:'((?:\\.|[^'\\])*)'|((?:\\.|\S)+))")
_UNQUOTED_PASSWORD = re.compile(r"(?<!\S)(?:ssl)?password\s*=\s*([^'\s].*?)(?=\s+\w+\s*=|$)")
_ENCRYPTION_KEY = re.compile(r":([^\s,=]+)")
_MIN_SECRET_CHARS = 8
"""Shorter values would also match ordinary text."""

# A password that is already a variable's name in brackets is left as it is.
_QUOTED_URL_PASSWORD = re.compile(
    r"""(://[^\s/?#:"\[]*:)(?!\[[\w.-]+\]@)[^\s/?#"]+(?=@)|([?&](?:ssl)?password=)(?!\[[\w.-]+\])[^\s&#'"]+"""
)

is_rescind_activity: ContextVar[bool] = ContextVar("rescind_is_rescind_activity", default=False)
"""True while a step or another activity of Rescind runs. The application's other activities are not redacted."""


def redact_secrets(data: JsonValue) -> JsonValue:
    """Replace each secret with the name of the environment variable that holds it, in upper case.

    Secrets are the values of variables whose names end with `KEY`, `TOKEN`, `SECRET` or `PASSWORD`, the keys in
    `RESCIND_KEYS`, and passwords in URLs and DSNs (`postgresql://user:password@host`, `password=...`). Values shorter
    than 8 characters are ignored.
    """
    return _replace_secrets(data, _list_secrets(tuple(os.environ.items())))


def redact_secrets_in_text(text: str) -> str:
    """Redact secrets from a string."""
    return str(redact_secrets(text))


def redact_message(text: str) -> str:
    """Redact secrets and the password of any URL, if one of Rescind's activities is running.

    Use it only for messages. A request or a result must keep its values, because the compensation needs them.
    """
    return mask_quoted_passwords(redact_secrets_in_text(text)) if is_rescind_activity.get() else text


def mask_quoted_passwords(text: str) -> str:
    """Mask the password of each URL in a message. This reads no environment, so workflow code may call it."""
    return _QUOTED_URL_PASSWORD.sub(rf"\1\2{MASK}", text)


def has_redaction_marker(text: str) -> bool:
    """Return whether the text contains what could be a placeholder for a secret."""
    # A variable's name in brackets, but not `[1]` or `list[str]`. Any variable can hold the password of a URL.
    return re.search(r"\[[\w.-]*[A-Z_][\w.]*\]|:\[[\w.-]+\]@", text) is not None


@functools.lru_cache(maxsize=1)
def _list_secrets(environment: tuple[tuple[str, str], ...]) -> Sequence[tuple[str, str]]:
    """Return each secret after its variable's name. The longest comes first, because it may contain a shorter one."""
    secrets = dict.fromkeys((name, form) for name, value in environment for form in _iter_forms(name, value))
    return sorted(secrets, key=lambda secret: -len(secret[1]))


def _iter_forms(name: str, value: str) -> Iterator[str]:
    """Yield a variable's secrets as a message may quote them: verbatim, escaped or URL-encoded."""
    for secret in _find_secrets(name, value):
        if len(secret) >= _MIN_SECRET_CHARS:
            yield from find_secrets(secret, (), is_sensitive=True)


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


def _replace_secrets(data: JsonValue, secrets: Sequence[tuple[str, str]]) -> JsonValue:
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
