"""Cuts the ledger of a recorded run, repairs it from the histories, and compares it with what was lost."""
