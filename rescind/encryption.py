"""Encryption of payloads in Temporal and in the ledger."""

from rescind._core.encryption._config import EncryptionConfig
from rescind._core.encryption._keys import EncryptionError, KeyRing, StrictKeyRing

__all__ = ["EncryptionConfig", "EncryptionError", "KeyRing", "StrictKeyRing"]
