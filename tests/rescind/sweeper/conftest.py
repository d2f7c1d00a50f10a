"""The sweeper's tests use the fixtures of the other recovery paths."""

from tests.rescind.recovery.conftest import client, look, task_queue
from tests.rescind.recovery.staged import shared_stage, stage

__all__ = ["client", "look", "shared_stage", "stage", "task_queue"]
