"""The stored forms of ledger values: jsonb that holds any JSON value, hashed resource paths, and ciphertexts.

Existing rows and the workers of other releases use all three forms, so none of them may change.

- **jsonb.** `encode_jsonb` wraps a value that jsonb cannot hold, and a field of the type `StoredJson` unwraps it.
- **Paths.** A resource's path has one hash for each segment of its name. SQL compares paths by their prefixes.
- **Ciphertexts.** A ciphertext is the text `<rescind-encrypted:KIND:KEY:BASE64>`, in which KEY is the fingerprint of
  the key, or `codec`. The kind `json` replaces a whole JSON value. The kind `text` replaces a message, which SQL may
  join with other text. `require_keys` in calls.sql matches this form too.

A caller marks what to encrypt with `encode_jsonb`, `truncate_message` or `JsonDocument`. The first two return a
subclass of `str`, so slicing or formatting their result drops the mark, and the value is then stored in plain text.
"""

import base64
import contextvars
import hashlib
import json
import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Annotated, TypeAlias, cast

from pydantic import AfterValidator, JsonValue
from temporalio.api.common.v1 import Payload
from temporalio.converter import PayloadCodec

from rescind._core.encryption._config import get_key_fingerprints
from rescind._core.encryption._keys import EncryptionError, make_missing_key_error
from rescind._core.ledger._errors import LedgerKeyUnavailable
from rescind._core.protocol._locks import list_directory_levels, list_segments, list_value_spellings

_JSON_WRAPPER_KEY = "$json"

_LARGE_FLOAT = re.compile(r"\de\+\d")

_JSON_STRING = re.compile(r'"(?:[^"\\]++|\\.)*+"')

_encode_strict_json = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode

_PREFIX = "<rescind-encrypted:"

_ESCAPED_PREFIX = f"{_PREFIX}!"
"""How the prefix is stored if it occurs in plain text, so that no input can pose as a ciphertext."""

_CIPHERTEXT = re.compile(
    rf'"{_PREFIX}json:\w+:(?P<json>[\w=-]+)>"|{_PREFIX}text:\w+:(?P<text>[\w=-]+)>|{_ESCAPED_PREFIX}'.encode()
)
"""Matches a `json` ciphertext with the quotes around it, a `text` ciphertext within a string, or an escaped prefix."""

_JSON_ENCODING = b"json/plain"

_PATH_SEGMENT_CHARS = 17
"""A segment of a resource path is the 16 digits of `hash_text` and a slash."""

ENCRYPTED_ORIGIN_MEMBERS = ("origin.headers", "origin.system", "origin.default_fields")
"""What to encrypt in an `options` parameter that has a step's origin."""

resource_scope = contextvars.ContextVar("rescind_resource_scope", default="")
"""Enters every resource path, so that equal names in different scopes do not overlap. Set only by tests whose runs
share a ledger but start from fresh external state."""


class _EncryptableJson(str):
    """JSON text that SQL may store and return, but not inspect."""

    __slots__ = ()


class _EncryptableText(str):
    """A message that SQL may store, return and concatenate, but not inspect or truncate."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class JsonDocument:
    """A jsonb parameter that SQL may inspect, except at the dotted paths in `encrypt`. None is SQL NULL."""

    value: JsonValue
    encrypt: Sequence[str] = ()


def encode_jsonb(value: JsonValue) -> str:
    """Encode any JSON value as text that jsonb accepts, so that no outcome is lost because of its content.

    jsonb rejects NUL, lone surrogates, NaN and infinities, and turns large floats into slightly different integers.
    Such values are stored as JSON text in an object with the single key `$json`. So is None, which is a real value
    ("nothing existed before") and must stay distinct from SQL NULL.
    """
    return _EncryptableJson(_encode_json(value))


def _encode_json(value: JsonValue) -> str:
    if value is None:
        return _wrap_as_json_text(value)
    try:
        text = _encode_strict_json(value)
        text.encode()  # raises for a lone surrogate
    except ValueError:
        return _wrap_as_json_text(value)
    looks_wrapped = isinstance(value, dict) and _JSON_WRAPPER_KEY in value
    # SQL cannot read the members of a wrapped document, so a message that merely quotes `\u0000` or `1e+30` must not
    # count. Each quick test is therefore repeated: without escaped backslashes, or without the strings.
    has_nul = "\\u0000" in text and "\\u0000" in text.replace("\\\\", "")
    has_large_float = _LARGE_FLOAT.search(text) and _LARGE_FLOAT.search(_JSON_STRING.sub("", text))
    if has_nul or has_large_float or looks_wrapped:
        return _wrap_as_json_text(value)
    return text


def encode_optional_jsonb(value: JsonValue) -> str | None:
    """Like `encode_jsonb`, but map None to SQL NULL."""
    return None if value is None else encode_jsonb(value)


def _decode_jsonb(value: JsonValue) -> JsonValue:
    """Reverse `encode_jsonb`."""
    if isinstance(value, dict) and len(value) == 1:
        text = value.get(_JSON_WRAPPER_KEY)
        if isinstance(text, str):
            return cast("JsonValue", json.loads(text))
    return value


StoredJson: TypeAlias = Annotated[JsonValue, AfterValidator(_decode_jsonb)]
"""A field of a ledger result that was written with `encode_jsonb`."""


def truncate_message(text: str | None) -> str | None:
    """Truncate a message to 10,000 characters and mark it for encryption."""
    return None if text is None else _EncryptableText(text[:10_000])


def _wrap_as_json_text(value: JsonValue) -> str:
    return json.dumps({_JSON_WRAPPER_KEY: json.dumps(value)}, separators=(",", ":"))


def hash_text(text: str) -> str:
    """Return 16 hexadecimal digits that stand for the text."""
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:16]


def to_resource_path(namespace_id: str, name: str) -> str:
    """Return the path of a normalized name. A name with a leading slash has the same path in every namespace."""
    return _hash_segments(namespace_id, name, list_segments(name))


def list_step_paths(namespace_id: str, name: str) -> list[str]:
    """Return the paths of a resource that a step uses or locks.

    A value with slashes also has a path in the directory tree, where declared locks find it. That path ends with a leaf
    of its own, so it overlaps no other resource: the S3 keys `a/b` and `a/b/c` are unrelated objects.
    """
    path = to_resource_path(namespace_id, name)
    if "%2F" not in name:  # a slash within a value is escaped
        return [path]
    leaf = path[-_PATH_SEGMENT_CHARS:]
    return [path, f"{_to_directory_path(namespace_id, name)}{leaf}"]


def list_lock_paths(namespace_id: str, name: str) -> list[str]:
    """Return the paths of a declared lock, which covers everything below its name.

    They are the name's own path, its path in the directory tree, and one path for each other spelling of its values.
    Those match the stored steps and locks that have no path in the directory tree.
    """
    spellings = (_hash_segments(namespace_id, name, segments) for segments in list_value_spellings(name))
    return [to_resource_path(namespace_id, name), _to_directory_path(namespace_id, name), *spellings]


def _to_directory_path(namespace_id: str, name: str) -> str:
    return _hash_segments(namespace_id, name, list_directory_levels(name), tree="directories:")


def _hash_segments(namespace_id: str, name: str, segments: Iterable[str], tree: str = "") -> str:
    """Return one hash and a slash for each segment, where each hash also covers the earlier segments.

    The path of `a` is therefore a prefix of the path of `a/b`. Paths in different trees never overlap.
    """
    path = ""
    namespace = "" if name.startswith("/") else namespace_id
    parent = tree + resource_scope.get() + namespace
    for segment in segments:
        parent = hash_text(f"{parent}/{segment}")
        path += f"{parent}/"
    return path


def index_by_path(saga: str, names: Iterable[str], *, is_declared: bool = False) -> dict[str, str]:
    """Map each path of a step's resources or of declared locks, in the namespace of a saga's ledger ID, to its name."""
    list_paths = list_lock_paths if is_declared else list_step_paths
    return {path: name for name in names for path in list_paths(saga.partition("/")[0], name)}


def encode_parameter(value: object) -> str | None:
    """Encode a parameter in PostgreSQL's text format, unencrypted. The server infers its type."""
    match value:
        case None:
            return None
        case JsonDocument():
            return encode_parameter(encode_optional_jsonb(value.value))
        case list():
            return "{" + ",".join(map(_encode_array_element, cast("list[object]", value))) + "}"
        case str():
            return _sanitize_text(value).replace(_PREFIX, _ESCAPED_PREFIX)
        case _:
            return str(value)


def _sanitize_text(text: str) -> str:
    """Replace what PostgreSQL text cannot hold. Messages must be stored regardless, and IDs contain none of it."""
    return text.replace("\0", "\N{SYMBOL FOR NULL}").encode(errors="backslashreplace").decode()


def _encode_array_element(value: object) -> str:
    """Encode an array element. Workflow IDs can contain commas, braces, quotes and backslashes."""
    text = encode_parameter(value)
    return "null" if text is None else '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


async def encrypt_parameter(codec: PayloadCodec, value: object) -> str | None:
    """Encode a parameter, encrypting the parts that are marked for it."""
    match value:
        case _EncryptableJson():
            return f'"{await _encrypt(codec, "json", value)}"'
        case _EncryptableText():
            return await _encrypt(codec, "text", json.dumps(_sanitize_text(value)))
        case JsonDocument() if value.encrypt and value.value is not None:
            return await _encrypt_members(codec, value.value, [path.split(".") for path in value.encrypt])
        case _:
            return encode_parameter(value)


async def _encrypt_members(codec: PayloadCodec, value: JsonValue, paths: Sequence[Sequence[str]]) -> str:
    """Return the JSON text of a value whose non-empty members at `paths` are encrypted. `*` matches any name.

    A path is a list of names, such as `["locks", "*"]`, of which each level of the recursion consumes one. A value that
    is not an object is encrypted whole, even if a path goes on.
    """
    if isinstance(value, str):
        return f'"{await encrypt_parameter(codec, _EncryptableText(value))}"'
    is_end_of_path = not all(paths)  # an empty path names the value itself
    if not isinstance(value, dict) or is_end_of_path:
        text = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
        return f'"{await _encrypt(codec, "json", text)}"'

    heads = {path[0] for path in paths}
    marked = {name: member for name, member in value.items() if member and (name in heads or "*" in heads)}
    plain = {name: member for name, member in value.items() if name not in marked}
    members: list[str] = []
    if plain:
        plain_object = str(encode_parameter(json.dumps(plain)))
        members.append(plain_object[1:-1])  # without its braces
    ciphertexts: dict[str, str] = {}
    for name, member in marked.items():
        member_paths = [path[1:] for path in paths if path[0] in ("*", name)]
        text = await _encrypt_members(codec, member, member_paths)
        if isinstance(member, str):  # equal strings stay equal, because SQL groups a lock's paths by its name
            text = ciphertexts.setdefault(member, text)
        members.append(f"{json.dumps(encode_parameter(name))}:{text}")
    return "{" + ",".join(members) + "}"


async def _encrypt(codec: PayloadCodec, kind: str, json_text: str) -> str:
    payload = Payload(metadata={"encoding": _JSON_ENCODING}, data=json_text.encode(errors="replace"))
    encrypted = await _run_codec(codec.encode, payload)
    key = next(iter(get_key_fingerprints(codec)), "codec")
    return f"{_PREFIX}{kind}:{key}:{base64.urlsafe_b64encode(encrypted.SerializeToString()).decode()}>"


def has_ciphertext(parameter: str | None) -> bool:
    """Return whether any part of an encoded parameter is encrypted."""
    return parameter is not None and (f"{_PREFIX}json:" in parameter or f"{_PREFIX}text:" in parameter)


async def decrypt_result(codec: PayloadCodec | None, result: bytes) -> bytes:
    """Replace each ciphertext in JSON text with its plain value, or raise `LedgerKeyUnavailable`."""
    if _PREFIX.encode() not in result:
        return result
    plain = {_ESCAPED_PREFIX.encode(): _PREFIX.encode()}
    for match in _CIPHERTEXT.finditer(result):
        if match[0] in plain:
            continue
        if match["json"]:
            plain[match[0]] = await _decrypt(codec, match["json"])
        else:
            json_string = await _decrypt(codec, match["text"])
            plain[match[0]] = json_string[1:-1]  # without its quotes, because the match is inside a string
    return _CIPHERTEXT.sub(lambda match: plain[match[0]], result)


async def _decrypt(codec: PayloadCodec | None, ciphertext: bytes) -> bytes:
    payload = Payload.FromString(base64.urlsafe_b64decode(ciphertext))
    if codec:
        payload = await _run_codec(codec.decode, payload)
    if codec is None or payload.metadata.get("encoding") != _JSON_ENCODING:
        raise LedgerKeyUnavailable(str(make_missing_key_error(payload)))
    return payload.data


async def _run_codec(
    convert: Callable[[Sequence[Payload]], Awaitable[list[Payload]]], payload: Payload
) -> Payload:
    """Convert a single payload: given several, a codec is allowed to merge them."""
    try:
        (converted,) = await convert([payload])
    except EncryptionError as error:
        raise LedgerKeyUnavailable(str(error)) from None
    except Exception as error:
        raise LedgerKeyUnavailable(
            f"The payload codec failed on a ledger value: {error!r}. Nothing was lost. Check the codec's keys."
        ) from error
    return converted
