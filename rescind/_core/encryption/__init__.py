"""Encryption of payloads in Temporal and in the ledger."""
