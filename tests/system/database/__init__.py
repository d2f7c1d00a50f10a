"""Sagas while the ledger's database crashes, fails over or runs behind a pooler.

`test_transfers.py` runs 1,000 concurrent transfers in `make trials` and in `make soak`. `RESCIND_TRANSFERS` sets
another number.
"""
