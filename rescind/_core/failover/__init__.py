"""Detects and repairs the ledger writes that a database failover or the restore of a backup lost.

`_watcher.py` notices a failover, and `_restore_check.py` a restore. `_history_scan.py` finds the affected activities in
Temporal's histories, and `_ledger_rebuild.py` repeats their writes: those of each step by `_step_timeline.py` and
`_restored_steps.py`, and its approvals by `_lost_decisions.py`. `ledger/_restore_calls.py` has the ledger's calls.
"""
