"""Locks, conflicts between sagas and restarts of a workflow ID."""
