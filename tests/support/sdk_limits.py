"""Raises Temporal's two limits on a workflow task for the tests that keep the machine busy.

| Limit | Default | Raised | Where it is raised |
|---|---|---|---|
| The SDK's deadlock check | 2 s | 60 s | In `tests/system` and the tiers after CI, with the programs that they start |
| A workflow task's timeout | 10 s | 30 s | On the shared server of a run that has tests of the tiers after CI |

The other tests keep the defaults, so they still notice a change that makes workflow tasks slow. So does the chaos
trial, which has its own server and the marker `default_sdk_limits`. The few of them that cannot survive a deadlock
error, such as replays, use `long_deadlock_limit`.

A test that kills a worker during a workflow task should pass a shorter `task_timeout`, because Temporal waits that
long before it repeats the task.
"""

import os
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from temporalio.worker import _workflow

from tests.support.startup import sitecustomize
from tests.support.tiers import is_release_or_later

WORKFLOW_TASK_SECONDS = 30
_STARTUP_FOLDER = str(Path(sitecustomize.__file__).parent)


@dataclass
class _DeadlockLimit:
    is_raised_for_test: bool = False
    open_blocks: int = 0

    def is_raised(self) -> bool:
        return self.is_raised_for_test or self.open_blocks > 0


_DEADLOCK_LIMIT = _DeadlockLimit()


def pytest_configure() -> None:
    sitecustomize.raise_deadlock_limit(_workflow, _DEADLOCK_LIMIT.is_raised)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Choose the limit before the test's fixtures start their workers."""
    keeps_defaults = item.get_closest_marker("default_sdk_limits") is not None
    is_busy = is_release_or_later(item) or item.nodeid.startswith("tests/system/")
    _DEADLOCK_LIMIT.is_raised_for_test = is_busy and not keeps_defaults


@contextmanager
def long_deadlock_limit() -> Generator[None]:
    """Give the longer limit to the workers, replays and programs that start in this block, in any tier."""
    _DEADLOCK_LIMIT.open_blocks += 1
    try:
        yield
    finally:
        _DEADLOCK_LIMIT.open_blocks -= 1


def add_deadlock_limit(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the environment in which a new Python program gets the running test's limit."""
    if not _DEADLOCK_LIMIT.is_raised():
        return dict(environment)
    folders = filter(None, [environment.get("PYTHONPATH"), _STARTUP_FOLDER])
    return {**environment, "PYTHONPATH": os.pathsep.join(folders)}


def apply_deadlock_limit_after_fork() -> None:
    """Do what `sitecustomize` does in a new interpreter. A forked program has imported the SDK already."""
    if _STARTUP_FOLDER in os.environ.get("PYTHONPATH", ""):
        sitecustomize.raise_deadlock_limit(_workflow)


def list_server_options(session: pytest.Session) -> list[str]:
    """Return the options that set the workflow task timeout of the session's shared server."""
    if not any(map(is_release_or_later, session.items)):
        return []
    return [f'--dynamic-config-value=history.defaultWorkflowTaskTimeout="{WORKFLOW_TASK_SECONDS}s"']
