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
_SECRET_WORD = re.compile(
    r"(?:^|_)(?:(?:API|ACCESS|SECRET)?KEYS?|TOKEN|SECRETS?|PASS(?:WORD|WD|PHRASE)?|(?<=_)PWD|PAT|CREDENTIALS?)(?=_|$)"
)
_PUBLIC_WORD = re.compile(
    r"_(?:IDS?|ARN|NAME|FILE|PATH|DIR|HOST|REGION|TYPE|HEADER|PREFIX|ALGORITHM|VERSION|TTL|SECONDS|MS)(?=_|$)"
)
"""After a secret word, one of these means that the variable only describes a secret, as in `ACCESS_KEY_ID`."""
_LOCATION = re.compile(r"[~.]*(?:/[a-z0-9_.-]+){2,}/?|[\w.~-]*(?:/[\w.-]+)+\.[a-z]{3,4}|[\w+]+://.*")
"""A path or a URL. A key in Base64 may also have slashes, but it has capitals and no dot."""
_SHORT_WORD = r"[A-Za-z][a-z]{0,10}"
_PLAIN_WORDS = re.compile(rf"{_SHORT_WORD}(?:[_.-]{_SHORT_WORD})?")
_SECRET_KEY_KIND = re.compile(r"API|APP_KEY|ACCESS|AUTH|CRYPT|HMAC|JWT|LICENSE|MASTER|PRIVATE|SECRET|SIGN")
_SECRET_ENDING = re.compile(r"(?:TOKEN|SECRETS?|PASS(?:WORD|WD|PHRASE)?|_PWD|(?:^|_)PAT|CREDENTIALS?)$")
_HOST_OR_EMAIL = re.compile(r"(?:[\w.+-]+@)?(?:[a-z0-9-]{1,30}\.)+[a-z]{2,12}(?::\d+)?")
"""A token can have dots too, but it has capitals or longer parts."""
_WORD = r"(?:[A-Z]{1,15}|[A-Za-z][a-z]{0,14}(?:[A-Z][a-z]{2,14})*)"
_WORDS = re.compile(rf"{_WORD}(?:[_.:/ -]{_WORD})*")
_PUBLIC_NAME_SUFFIXES = ("USER", "USERNAME", "HOST", "DB", "DATABASE")
_WEBHOOK_PATH = re.compile(r"""https?://[^/\s]+/([^\s,"']+)""")
_PLAIN_PATH = re.compile(rf"(?:(?:{_SHORT_WORD}|v\d)(?:[/_.-]+|$))*")
_USER_TOKEN = re.compile(rf"(https?://)(?!{_SHORT_WORD}[:@])([\w.~%+=-]{{8,}})(?=(?::|:x-oauth-basic)?@)")
"""A token in place of a URL's user."""
_QUERY_TOKEN = re.compile(
    r"([?&](?=[\w-]{3,}+=)"  # rules out short names quickly
    r"(?i:(?:[\w-]*(?:api|access|auth|client|private|refresh|security|subscription)[_-]?)?(?:key|token|secret)"
    r"""|sig|[\w-]*signature)=)([\w.~%+/=:-]{7,}[\w=-])"""
)
"""A token in a URL's query. Other keys, such as `idempotency_key`, are not secret."""
_QUERY_PASSWORD = re.compile(r"[?&](?:ssl)?password=(([^&\s]+)[^&]*)")
_KEYWORD_PASSWORD = re.compile(r"(?<!\S)(?:ssl)?password\s*=\s*(?:'((?:\\.|[^'\\])*)'|((?:\\.|\S)+))")
_UNQUOTED_PASSWORD = re.compile(r"(?<!\S)(?:ssl)?password\s*=\s*([^'\s].*?)(?=\s+\w+\s*=|$)")
_ENCRYPTION_KEY = re.compile(r":([^\s,=]+)")
_MIN_SECRET_CHARS = 8
"""Shorter values would also match ordinary text."""

# A password that is already a variable's name in brackets is left as it is.
_URL_CREDENTIALS = (
    re.compile(r"""(://[^\s/?#:"\[]*:)(?!\[[\w.-]+\]@)[^\s/?#"]+(?=@)"""),
    re.compile(r"""([?&](?:ssl)?password=)(?!\[[\w.-]+\])[^\s&#'"]+"""),
    _USER_TOKEN,
    _QUERY_TOKEN,
)
"""The first group of each is kept. As alternatives of one pattern, they would search several times more slowly."""

_UNFINISHED_CREDENTIAL = re.compile(r"""(?:://[^\s/?#"]*|[?&][\w-]*=[\w.~%+/=:-]*)\Z""")
"""The end of a text that could be the beginning of one of `_URL_CREDENTIALS`, but does not match it yet."""

is_rescind_activity: ContextVar[bool] = ContextVar("rescind_is_rescind_activity", default=False)
"""True while a step or another activity of Rescind runs. The application's other activities are not redacted."""


def redact_secrets(data: JsonValue) -> JsonValue:
    """Replace each secret with the name of the environment variable that holds it, in upper case.

    Secrets are the values of variables whose names have a word such as `KEY`, `TOKEN`, `SECRET`, `PASS` or `PAT`, the
    keys in `RESCIND_KEYS`, the paths of webhook URLs, and passwords and tokens in URLs and DSNs (`password=...`,
    `https://user:password@host`, `?api_key=...`). Values shorter than 8 characters are ignored, and so are settings
    that only describe a secret, such as `ACCESS_KEY_ID` or `PASSWORD_FILE`. Unless a name ends in a secret word, an
    email address or a host stays readable, and so do plain words under a bare `KEY`, as in `ROUTING_KEY=payments`.
    """
    return _replace_secrets(data, _list_secrets(tuple(os.environ.items())))


def redact_secrets_in_text(text: str) -> str:
    """Redact secrets from a string."""
    return str(redact_secrets(text))


def redact_message(text: str) -> str:
    """Redact secrets and the credentials of any URL, if one of Rescind's activities is running.

    Use it only for messages. A request or a result must keep its values, because the compensation needs them.
    """
    return mask_quoted_passwords(redact_worker_secrets(text)) if is_rescind_activity.get() else text


def redact_worker_secrets(text: str) -> str:
    """Like `redact_message`, but only for the secrets in the environment, which are quick to find in a long text."""
    if not is_rescind_activity.get():
        return text
    for name, secret in _list_secrets(tuple(os.environ.items())):
        # A program may read an error's code, so a plain word inside a longer one counts as a coincidence.
        if _PLAIN_WORDS.fullmatch(secret) and secret in text:
            text = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", f"[{name.upper()}]", text)
        else:
            text = text.replace(secret, f"[{name.upper()}]")
    return text


def list_placeholders() -> set[str]:
    """Return the texts with which this process replaces its secrets."""
    return {f"[{name.upper()}]" for name, _ in _list_secrets(tuple(os.environ.items()))}


def mask_quoted_passwords(text: str) -> str:
    """Mask the password or token of each URL in a message. This reads no environment, so a workflow may call it."""
    for pattern in _URL_CREDENTIALS:
        text = pattern.sub(rf"\1{MASK}", text)
    return text


def cut_outside_credentials(text: str, limit: int) -> str:
    """Return at most `limit` characters, and no beginning of a credential that `mask_quoted_passwords` would miss."""
    return text if len(text) <= limit else _UNFINISHED_CREDENTIAL.sub("", text[:limit])


def has_redaction_marker(text: str) -> bool:
    """Return whether the text contains what could be a placeholder for a secret.

    A replan uses this in workflow code to choose the text of an approval digest, so another answer can break a replay.
    """
    # A variable's name in brackets, but not `[1]` or `list[str]`. Any variable can hold the password of a URL.
    return re.search(r"\[[\w.-]*[A-Z_][\w.]*\]|:\[[\w.-]+\]@", text) is not None


@functools.lru_cache(maxsize=1)
def _list_secrets(environment: tuple[tuple[str, str], ...]) -> Sequence[tuple[str, str]]:
    """Return each secret after its variable's name. The longest comes first, because it may contain a shorter one."""
    secrets = dict.fromkeys((name, form) for name, value in environment for form in _iter_forms(name, value))
    hidden = [(name, secret) for name, secret in secrets if not _is_ordinary_word(name, secret, environment)]
    return sorted(hidden, key=lambda secret: -len(secret[1]))


def _is_ordinary_word(name: str, secret: str, environment: tuple[tuple[str, str], ...]) -> bool:
    """Return whether plain words are a password that hides nothing, and that any text can contain by coincidence.

    Such a password is part of its variable's name, or is also a login, a host or a database in a DSN.
    """
    if not _PLAIN_WORDS.fullmatch(secret):
        return False
    public_part = re.compile(rf"(?://|@|/|\b(?:user|host|dbname)=){re.escape(secret)}(?![\w@-])")
    return secret.upper() in name.upper() or any(
        public_part.search(value) or (value == secret and other.upper().endswith(_PUBLIC_NAME_SUFFIXES))
        for other, value in environment
    )


def _iter_forms(name: str, value: str) -> Iterator[str]:
    """Yield a variable's secrets as a message may quote them: verbatim, escaped or URL-encoded."""
    for secret in _find_secrets(name, value):
        if len(secret) >= _MIN_SECRET_CHARS:
            yield from find_secrets(secret, (), is_sensitive=True)


def _find_secrets(name: str, value: str) -> list[str]:
    if name == "RESCIND_KEYS":
        return _ENCRYPTION_KEY.findall(value)
    if _is_plain_setting(name.upper(), value):
        return []
    if name.endswith(_SECRET_NAME_SUFFIXES):
        return [value]
    if _is_named_secret(name.upper(), value):
        return [value, *value.split(",")]
    # An error can quote the setting, with its escapes, or the password itself.
    in_urls = [
        *find_url_passwords(value),
        *(item for pair in _QUERY_PASSWORD.findall(value) for item in pair),
        *(match[2] for pattern in (_USER_TOKEN, _QUERY_TOKEN) for match in pattern.finditer(value)),
        *_find_webhook_paths(name, value),
    ]
    in_keywords = ["".join(groups) for groups in _KEYWORD_PASSWORD.findall(value)]
    in_keywords += _UNQUOTED_PASSWORD.findall(value)  # with spaces
    unescaped = [re.sub(r"\\(.)", r"\1", password) for password in in_keywords]
    return list(dict.fromkeys([*in_urls, *in_keywords, *map(unquote, in_urls), *unescaped]))


def _is_plain_setting(name: str, value: str) -> bool:
    """Return whether a value names something, as in `TOKEN_ISSUER=acme.com`, and its name does not say otherwise."""
    has_key_kind = bool(_SECRET_KEY_KIND.search(name))
    if _SECRET_ENDING.search(name) or (has_key_kind and name.endswith(("KEY", "KEYS"))):
        return False
    is_bare_key = not has_key_kind and all("KEY" in word for word in _SECRET_WORD.findall(name))
    return bool(_HOST_OR_EMAIL.fullmatch(value) or (is_bare_key and _WORDS.fullmatch(value)))


def _is_named_secret(name: str, value: str) -> bool:
    """Return whether a word of the name says that the value is a secret, and nothing speaks against that."""
    words = list(_SECRET_WORD.finditer(name))
    if not words or _LOCATION.fullmatch(value):
        return False
    rest = name[words[-1].end() :]
    return not (rest and (_PUBLIC_WORD.search(rest) or re.fullmatch(_SHORT_WORD, value)))


def _find_webhook_paths(name: str, value: str) -> Iterator[str]:
    """Yield the paths that let anybody post to a webhook. Some clients quote a path without its host."""
    for url in _WEBHOOK_PATH.finditer(value):
        if "hook" in f"{name} {url[0]}".lower() and not _PLAIN_PATH.fullmatch(url[1]):
            yield url[1]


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
