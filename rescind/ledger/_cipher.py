"""Encrypts the marked parameters of ledger calls, and decrypts whatever ciphertext their results contain.

A ciphertext is stored as `<rescind-encrypted:KIND:KEY:BASE64>`, where BASE64 is the payload that the codec returned.
Kind `json` is a JSON string that replaces a whole value. Kind `text` may be part of a longer message that SQL composed.
KEY is the key's fingerprint, or `codec` if the application's codec took part.
"""

import base64
import json
import re
from collections.abc import Awaitable, Callable, Sequence
from typing import cast

from pydantic import JsonValue
from temporalio.api.common.v1 import Payload
from temporalio.converter import PayloadCodec

from rescind.encryption._config import get_key_fingerprints
from rescind.encryption._keys import EncryptionError, make_missing_key_error
from rescind.ledger._errors import LedgerKeyUnavailable
from rescind.ledger._values import (
    EncryptableJson,
    EncryptableText,
    JsonDocument,
    encode_optional_jsonb,
)

_PREFIX = "<rescind-encrypted:"

_ESCAPED_PREFIX = f"{_PREFIX}!"
"""How the prefix is stored if it occurs in plain text, so that no input can pose as a ciphertext."""

_CIPHERTEXT = re.compile(
    rf'"{_PREFIX}json:\w+:([\w=-]+)>"|{_PREFIX}text:\w+:([\w=-]+)>|{_ESCAPED_PREFIX}'.encode()
)

_JSON_ENCODING = b"json/plain"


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
        case EncryptableJson():
            return f'"{await _encrypt(codec, "json", value)}"'
        case EncryptableText():
            return await _encrypt(codec, "text", json.dumps(_sanitize_text(value)))
        case JsonDocument() if value.encrypt and value.value is not None:
            return await _encrypt_members(codec, value.value, [path.split(".") for path in value.encrypt])
        case _:
            return encode_parameter(value)


async def _encrypt_members(codec: PayloadCodec, value: JsonValue, paths: Sequence[Sequence[str]]) -> str:
    """Return the JSON text of a value whose non-empty members at `paths` are encrypted. `*` matches any name."""
    if isinstance(value, str):
        return f'"{await encrypt_parameter(codec, EncryptableText(value))}"'
    if not isinstance(value, dict) or not all(paths):
        text = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
        return f'"{await _encrypt(codec, "json", text)}"'
    heads = {path[0] for path in paths}
    marked = {name: member for name, member in value.items() if member and (name in heads or "*" in heads)}
    rest = {name: member for name, member in value.items() if name not in marked}
    members = [str(encode_parameter(json.dumps(rest)))[1:-1]] if rest else []
    for name, member in marked.items():
        text = await _encrypt_members(codec, member, [path[1:] for path in paths if path[0] in ("*", name)])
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
        if match[0] not in plain:
            json_text = await _decrypt(codec, match[1] or match[2])
            plain[match[0]] = json_text if match[1] else json_text[1:-1]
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
