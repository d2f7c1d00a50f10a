"""Named AES-256-GCM keys as Temporal payload codecs, and the errors for a missing or wrong key.

An encrypted payload has the key's ID in its metadata, and `salt + nonce + ciphertext` as its data. The ciphertext holds
the whole original payload and authenticates the key's ID. Its cipher key is an HMAC of the salt under the named key.

Histories and the ledger store this format, so the sizes, the metadata names and the HMAC labels must never change.
"""

import base64
import copy
import functools
import hmac
import os
import re
from collections.abc import Sequence

from temporalio.api.common.v1 import Payload
from temporalio.converter import PayloadCodec, SerializationContext, WithSerializationContext

DIGEST_KEY_ID = "digest"
_ENCRYPTED_ENCODING = b"binary/rescind-encrypted"

_KEY_ENTRY = re.compile(r"([A-Za-z0-9._-]{1,32}):([A-Za-z0-9+/_-]{43})=?")
"""An ID and a 32-byte key in Base64, with or without its padding."""

_SALT_BYTES = 16
_NONCE_BYTES = 12

_MESSAGES_PER_SALT = 2**24
"""Random nonces are safe for 2**32 messages per key, so payloads are encrypted under short-lived derived keys."""

_REJECTED_ENCODING = b"binary/rescind-rejected"
_SCOPE_KEY = "rescind-workflow"
"""The metadata entry, inside the ciphertext, in which `StrictKeyRing` names the workflow that a payload is for."""

_SWEEP_PREFIX = "rescind-sweep"
"""The start of every sweep's workflow ID, which is `SWEEP_ID` in `sweeper/_workflow.py`.

All sweeps share one scope, because a schedule passes its input and last result to workflows with different IDs.
"""


class EncryptionError(ValueError):
    """A key is missing, wrong or malformed. No data was changed."""


class KeysMissing(EncryptionError):
    """The namespace uses Rescind's encryption, and this process has no keys at all."""


def parse_keys(keys: str) -> dict[str, bytes]:
    """Parse `ID:BASE64` entries that are separated by spaces or commas. Errors never quote a key."""
    parsed: dict[str, bytes] = {}
    for position, entry in enumerate(keys.replace(",", " ").split(), 1):
        match = _KEY_ENTRY.fullmatch(entry)
        if match is None or match[1] in parsed:
            raise EncryptionError(
                f"Entry {position} of the encryption keys {'repeats an ID' if match else 'is malformed'}. Nothing was "
                "started. Write each key as ID:BASE64, with a unique ID of up to 32 letters, digits, '.', '_' or "
                "'-', and the output of `openssl rand -base64 32`."
            )
        # Both alphabets are accepted. Python 3.15 deprecates the standard one in `urlsafe_b64decode`.
        parsed[match[1]] = base64.b64decode(f"{match[2]}=".replace("-", "+").replace("_", "/"))
    return parsed


class KeyRing(PayloadCodec):
    """The codec behind `RescindPlugin(keys=...)`, for codec servers and for clients without the plugin.

    Payloads that it did not encrypt are decoded unchanged.

    Args:
        keys: `ID:BASE64` entries, as in `RESCIND_KEYS`. The first key other than `digest` encrypts, and all decrypt.

    Raises:
        EncryptionError: The keys are malformed, or the `encryption` extra is not installed.
    """

    def __init__(self, keys: str) -> None:
        try:
            from cryptography.exceptions import InvalidTag  # noqa: PLC0415  (needs the extra)
            from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # noqa: PLC0415  (needs the extra)
        except ImportError:
            raise EncryptionError(
                "Encryption keys need the cryptography package. Nothing was started. Install 'rescind[encryption]'."
            ) from None
        self._keys = {name: key for name, key in parse_keys(keys).items() if name != DIGEST_KEY_ID}
        if not self._keys:
            raise EncryptionError("No encryption key was given. Nothing was started. Add an ID:BASE64 entry.")

        @functools.lru_cache(maxsize=1024)
        def derive_cipher(key_id: str, salt: bytes) -> AESGCM:
            return AESGCM(hmac.digest(self._keys[key_id], b"rescind/payload" + salt, "sha256"))

        self._derive_cipher = derive_cipher
        self._invalid_tag = InvalidTag
        # The ledger stores a fingerprint with each encrypted value, and compares it with those of a reader's keys.
        self._fingerprints = tuple(
            hmac.digest(key, f"rescind/fingerprint/{name}".encode(), "sha256").hex()[:8]
            for name, key in self._keys.items()
        )
        self._current_id = next(iter(self._keys))
        self._salt = os.urandom(_SALT_BYTES)
        self._message_count = 0

    @property
    def fingerprints(self) -> tuple[str, ...]:
        """A short, non-secret hash of each key and its ID, starting with the key that encrypts."""
        return self._fingerprints

    async def encode(self, payloads: Sequence[Payload]) -> list[Payload]:
        """Encrypt each payload, with its metadata, under the first key."""
        return [self._encrypt(payload) for payload in payloads]

    async def decode(self, payloads: Sequence[Payload]) -> list[Payload]:
        """Decrypt the payloads, or raise `EncryptionError` with the ID of the key that is missing or wrong."""
        return [self._decrypt(payload) if is_encrypted(payload) else payload for payload in payloads]

    def _encrypt(self, payload: Payload) -> Payload:
        self._message_count += 1
        if self._message_count >= _MESSAGES_PER_SALT:
            self._salt = os.urandom(_SALT_BYTES)
            self._message_count = 0
        key_id = self._current_id.encode()
        salt = self._salt  # read once, because another thread may replace it
        nonce = os.urandom(_NONCE_BYTES)
        cipher = self._derive_cipher(self._current_id, salt)
        ciphertext = cipher.encrypt(nonce, payload.SerializeToString(), key_id)
        metadata = {"encoding": _ENCRYPTED_ENCODING, "encryption-key-id": key_id}
        return Payload(metadata=metadata, data=salt + nonce + ciphertext)

    def _decrypt(self, payload: Payload) -> Payload:
        key_id = _get_key_id(payload)
        if key_id not in self._keys:
            raise make_missing_key_error(payload)
        data = payload.data
        salt = data[:_SALT_BYTES]
        nonce = data[_SALT_BYTES : _SALT_BYTES + _NONCE_BYTES]
        ciphertext = data[_SALT_BYTES + _NONCE_BYTES :]
        cipher = self._derive_cipher(key_id, salt)
        try:
            return Payload.FromString(cipher.decrypt(nonce, ciphertext, key_id.encode()))
        except self._invalid_tag, ValueError:
            raise EncryptionError(
                f"The key {key_id!r} does not decrypt a value that carries its ID: the key differs or the value is "
                "damaged. Nothing was changed. Restore the original key in RESCIND_KEYS or RescindPlugin(keys=...)."
            ) from None


class StrictKeyRing(PayloadCodec, WithSerializationContext):
    """Like `KeyRing`, but a workflow's payload decodes only if the keys encrypted it, and not for another workflow.

    Any other payload is replaced by a placeholder that no payload converter accepts. Raising instead would fail every
    later task of a workflow that was sent one bad signal. `RescindPlugin` uses this codec as it is.

    Args:
        keys: `ID:BASE64` entries, as in `RESCIND_KEYS`.
    """

    def __init__(self, keys: str) -> None:
        self._key_ring = KeyRing(keys)
        self._scope: bytes | None = None  # the workflow ID from `with_context`, or None outside a workflow

    @property
    def fingerprints(self) -> tuple[str, ...]:
        """A short, non-secret hash of each key."""
        return self._key_ring.fingerprints

    @staticmethod
    def is_rejected(payload: Payload) -> bool:
        """Return whether `decode` put this placeholder in the place of a payload."""
        return payload.metadata.get("encoding") == _REJECTED_ENCODING

    def with_context(self, context: SerializationContext) -> StrictKeyRing:
        """Return the codec for the payloads of one workflow ID."""
        workflow_id: str = getattr(context, "workflow_id", None) or ""
        scope = _SWEEP_PREFIX if workflow_id.startswith(_SWEEP_PREFIX) else workflow_id
        scoped = copy.copy(self)
        scoped._scope = scope.encode()  # noqa: SLF001  (its own class)
        return scoped

    async def encode(self, payloads: Sequence[Payload]) -> list[Payload]:
        """Encrypt each payload together with its workflow ID."""
        scope = {} if self._scope is None else {_SCOPE_KEY: self._scope}
        return await self._key_ring.encode(
            [Payload(metadata={**payload.metadata, **scope}, data=payload.data) for payload in payloads]
        )

    async def decode(self, payloads: Sequence[Payload]) -> list[Payload]:
        """Decrypt the payloads. Outside a workflow, as for the ledger, a wrong key raises `EncryptionError`."""
        return [await self._decode_or_reject(payload) for payload in payloads]

    async def _decode_or_reject(self, payload: Payload) -> Payload:
        if not is_encrypted(payload):
            return _make_placeholder()
        try:
            (plain,) = await self._key_ring.decode([payload])
        except EncryptionError:
            if self._scope is None:
                raise
            return _make_placeholder()
        payload_scope = plain.metadata.pop(_SCOPE_KEY, None)
        # A payload without a scope decodes in any workflow, and a codec without a scope decodes any payload.
        if payload_scope is None or self._scope is None or payload_scope == self._scope:
            return plain
        return _make_placeholder()


def _make_placeholder() -> Payload:
    """Return the payload that replaces a rejected one. No payload converter knows its encoding."""
    return Payload(metadata={"encoding": _REJECTED_ENCODING})


def is_encrypted(payload: Payload) -> bool:
    """Return whether a `KeyRing` encrypted the payload."""
    return payload.metadata.get("encoding") == _ENCRYPTED_ENCODING


def make_missing_key_error(payload: Payload) -> EncryptionError:
    """Build the error for a payload that this process cannot decrypt."""
    if is_encrypted(payload):
        return EncryptionError(
            f"A value is encrypted with the key {_get_key_id(payload)!r}, which this process does not have. Nothing "
            "was lost. Add the key to RESCIND_KEYS or RescindPlugin(keys=...)."
        )
    return EncryptionError(
        "A value is encrypted with the application's payload codec, which this process does not have. Nothing was "
        "lost. Give the client that codec, or set RESCIND_CODEC=module:name."
    )


def explain_encryption_error(error: BaseException) -> str | None:
    """Return a message for operators if a missing or invalid key caused the error."""
    for cause in (error, error.__cause__):
        if isinstance(cause, EncryptionError):
            return str(cause)
        # A client without a codec finds no converter for the encoding.
        if isinstance(cause, KeyError) and _ENCRYPTED_ENCODING.decode() in str(cause):
            return "Temporal holds encrypted data, and this process has no keys. Nothing was lost. Set RESCIND_KEYS."
    return None


def _get_key_id(payload: Payload) -> str:
    return payload.metadata.get("encryption-key-id", b"").decode(errors="replace")
