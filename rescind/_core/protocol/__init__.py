"""Data shared by workflows, workers and the ledger. Field names and values are stored, so they must not change."""
