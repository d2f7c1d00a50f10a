"""Detects and repairs the ledger writes that a database failover or the restore of a backup lost.

`_watcher.py` notices a failover, and `_restore_check.py` a restore. `_history_scan.py` finds the affected activities in
Temporal's histories, and `_ledger_rebuild.py` repeats their writes: those of each step by `_step_timeline.py` and
`_restored_steps.py`, and its approvals by `_lost_decisions.py`. `_ledger_calls.py` is the client of
`ledger/failover.sql`.

Each module obeys the import rules of the layer that it serves, which `tests/rescind/test_imports.py` lists. This file
imports nothing, so that the ledger's client does not load the recovery's modules through it.
"""
