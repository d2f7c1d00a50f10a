"""Sagas that are written straight into the ledger, with workflows whose status the tests choose."""

from tests.rescind.recovery.staged import shared_stage, stage

__all__ = ["shared_stage", "stage"]
