"""Encryption of payloads in Temporal and in the ledger."""

from rescind.encryption._keys import EncryptionError, KeyRing

__all__ = ["EncryptionError", "KeyRing"]
