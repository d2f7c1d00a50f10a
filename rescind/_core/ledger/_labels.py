"""The stored form of a saga's labels, and the digests by which a reference is found without decrypting it.

A reference is found by its whole text, and by each of its first three words that contain a digit. For example,
`Order #1042` is found by `order 1042` and by `1042`. The digests are stored, so a change to `_split_words` or `_digest`
would make searches miss existing sagas.
"""

import hmac
import re
from urllib.parse import quote

from pydantic import JsonValue

from rescind._core.encryption._config import EncryptionConfig
from rescind._core.ledger._values import hash_text
from rescind._core.protocol._labels import MAX_REFERENCE_CHARS, SagaLabels

ENCRYPTED_LABEL = "labels.reference"
"""The path to encrypt in a document that has the result of `dump_labels` as its member `labels`."""

_MAX_NUMBERS = 3

# With these, `encode_jsonb` could wrap the whole document as text, and SQL could not read its other members.
_UNSAFE_CHARACTER = re.compile(r"[%\\+\0]")


def dump_labels(labels: SagaLabels | None, encryption: EncryptionConfig) -> JsonValue:
    """Return the value of `saga.labels`. `urllib.parse.unquote` restores the reference."""
    if labels is None:
        return None
    if labels.reference is None:
        return {"workflow_type": labels.workflow_type}
    words = _split_words(labels.reference)
    numbers = [word for word in words if any(map(str.isdigit, word))][:_MAX_NUMBERS]
    search_terms = dict.fromkeys([" ".join(words), *numbers])  # in order, without duplicates
    key = encryption.digest_key if encryption.is_enabled else None
    return {
        "workflow_type": labels.workflow_type,
        "reference": _UNSAFE_CHARACTER.sub(lambda match: quote(match[0]), labels.reference),
        "reference_keys": [_digest(text, key) for text in search_terms],
    }


def list_reference_keys(text: str, encryption: EncryptionConfig) -> list[str]:
    """Return the digests to look for: as a workflow ID, and as a reference from before and after encryption began."""
    normalized = " ".join(_split_words(text))
    return sorted({hash_text(text), _digest(normalized, None), _digest(normalized, encryption.digest_key)})


def _split_words(text: str) -> list[str]:
    """Return the words without case and surrounding punctuation. A word of punctuation alone is kept."""
    return [word.strip("#,.:;()[]'\"") or word for word in text[:MAX_REFERENCE_CHARS].casefold().split()]


def _digest(text: str, key: bytes | None) -> str:
    message = f"reference/{text}"
    if key is None:
        return hash_text(message)
    return hmac.digest(key, message.encode(errors="surrogatepass"), "sha256").hex()[:16]
