"""Sagas while the ledger's database crashes, fails over or runs behind a pooler."""
