"""Reconciliation: one durable workflow for each saga with steps that are stuck or in doubt.

There is one workflow per saga and not per step, because an outage affects many steps together, and a workflow for each
would flood operators with alerts.

The sweeper starts a reconciliation early if a rollback goes on long after one of its steps got stuck. That
reconciliation stays open until the rollback ends, because another step could get stuck after an earlier all-clear.
"""
