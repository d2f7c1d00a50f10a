"""A workflow's own undo of a step: `Saga.undo`, or a plain call to the step's compensation. A rollback needs neither.

`_compensation_calls.py` receives a plain call, `_matching.py` compares it with each step's undo, and `_call_as_undo.py`
runs it as that undo. `_saga_undo.py` implements `Saga.undo`. `_activities.py` and `_explicit_undo.py` are the worker's
side of both, and `ledger/sql/own_undo.sql` is the ledger's. `_opposite_steps.py` compares a call that is itself an
irreversible step.

Each module obeys the import rules of the layer that it serves, which `tests/rescind/test_imports.py` lists. This file
imports nothing, so that workflow code does not load the worker's modules through it.
"""
