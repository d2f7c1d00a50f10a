"""Turns the digests of requests into keyed digests (HMACs) for an encrypted ledger.

Workflows compute plain digests, against which a reader of the ledger could test guessed requests. Keyed digests are
stored and compared with those of later calls, so their form must not change.
"""

import hmac

from rescind._core.ledger._connection import LedgerConnection, ResultDecoder, object_decoder
from rescind._core.ledger._errors import LedgerKeyUnavailable

_DECODE_DIGESTS: ResultDecoder[dict[str, str | None]] = object_decoder(dict[str, str | None])

_KEY_ID_SEPARATOR = "~"


class KeyedDigests:
    """Computes keyed digests with a ledger client's digest key, and reads the stored ones.

    It works with any ledger client, because `reconcile_restored_ledger` must store the same digests as a worker.
    """

    def __init__(self, ledger: LedgerConnection) -> None:
        self._encryption = ledger._encryption  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  # (the same package)
        self._call_function = ledger._call_function  # noqa: SLF001  # pyright: ignore[reportPrivateUsage]  # (likewise)

    async def match_approval_digest(self, effect_key: str, digest: str) -> str:
        """Return the plain or the keyed form of a digest, whichever the effect's approval request has.

        Encryption may have been turned on or off since that request was stored. If neither form matches, the request is
        new or has changed, and gets the keyed form if encryption is on.
        """
        stored = (await self.read_digests(effect_key))["approval"]
        keyed = self.key_digest(digest)
        self.require_digest_key(stored)
        if stored == keyed:
            return keyed
        if stored == digest:
            return digest
        return keyed if self._encryption.is_enabled else digest

    async def read_digests(self, effect_key: str) -> dict[str, str | None]:
        """Return the stored digests of a step's `request` and `approval`."""
        return await self._call_function(_DECODE_DIGESTS, "stored_digests", effect_key)

    def key_digest(self, digest: str) -> str:
        """Return the digest's HMAC followed by a fingerprint of the key, or the digest itself if there is no key."""
        key = self._encryption.digest_key
        if key is None:
            return digest
        keyed = hmac.digest(key, digest.encode(), "sha256").hex()
        fingerprint = hmac.digest(key, b"fingerprint", "sha256").hex()
        return f"{keyed}{_KEY_ID_SEPARATOR}{fingerprint[:8]}"

    def require_digest_key(self, stored: str | None) -> None:
        """Raise `LedgerKeyUnavailable` if a stored digest was made with another key."""
        fingerprint = (stored or "").partition(_KEY_ID_SEPARATOR)[2]  # empty for a plain digest
        # Every digest that this process makes ends with its key's fingerprint, so any text will do.
        if fingerprint and not self.key_digest("").endswith(fingerprint):
            raise LedgerKeyUnavailable(
                "The step was recorded under a digest key that this worker does not have. No attempt was started. "
                "Restore the original `digest` entry in RESCIND_KEYS or RescindPlugin(keys=...).",
                ran=False,
            )
