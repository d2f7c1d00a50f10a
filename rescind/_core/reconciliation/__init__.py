"""Reconciliation: one durable workflow for each saga with steps that are stuck or in doubt."""
