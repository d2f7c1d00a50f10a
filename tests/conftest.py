"""Fixtures for every test."""

import gc
import os
import shutil
import tempfile
from collections.abc import Generator

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from embedded.botocore_files import read_once
from rescind_dev._docker import NO_DOCKER_HOST
from rescind_dev.user_directory import DIRECTORY_VARIABLE
from tests.support import environ, exemptions, logs, schedule, sdk_limits
from tests.support.app import connect_app, ledger_dsn
from tests.support.application import application, empty_operations_queue, idle_application
from tests.support.leftovers import nothing_left_open, pytest_collection_finish
from tests.support.stack_fixture import eager_address, stack, stack_environment
from tests.support.tiers import (
    pytest_addoption,
    pytest_collect_directory,
    pytest_collection_modifyitems,
    pytest_ignore_collect,
)
from tests.support.timings import shorten_waits

__all__ = [
    "application",
    "connect_app",
    "eager_address",
    "empty_operations_queue",
    "idle_application",
    "ledger_dsn",
    "nothing_left_open",
    "pytest_addoption",
    "pytest_collect_directory",
    "pytest_collection_finish",
    "pytest_collection_modifyitems",
    "pytest_ignore_collect",
    "stack",
    "stack_environment",
]

gc.set_threshold(20_000)  # the default collects after every 700 allocations
read_once()
shorten_waits()
settings.register_profile(
    "untimed",
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    derandomize=not os.environ.get("RESCIND_SEED"),
)
settings.load_profile("untimed")
# Hypothesis mixes in the literals of whichever project modules are loaded, so a seed alone would not fix the examples.
providers._get_local_constants = lambda: providers._local_constants


@pytest.fixture(scope="module", autouse=True)
def isolate_from_earlier_files(request: pytest.FixtureRequest) -> None:
    """A reconciliation whose worker has stopped moves to any later worker, and alerts through its channels."""
    if any(item.path == request.path and "stack" in item.fixturenames for item in request.session.items):
        request.getfixturevalue("empty_operations_queue")


def pytest_sessionstart(session: pytest.Session) -> None:
    """Keep commands and proxies away from the backend and the Docker engine of the user who runs the tests."""
    os.environ["DOCKER_HOST"] = NO_DOCKER_HOST
    os.environ.pop("RESCIND_DOCKER_HOST", None)
    directory = os.environ[DIRECTORY_VARIABLE] = tempfile.mkdtemp(prefix="rescind-mcp-")
    session.config.add_cleanup(lambda: shutil.rmtree(directory, ignore_errors=True))


def pytest_configure(config: pytest.Config) -> None:
    """Register the plugins of `support/`, and ignore the SDK's deadlock interrupt if it lands in a finalizer.

    On a busy machine, garbage collection can push a workflow task past its 2 s limit. Temporal retries the task, so
    a task that is always too slow still fails its test.
    """
    for plugin in (environ, exemptions, logs, schedule, sdk_limits):
        config.pluginmanager.register(plugin)
    config.addinivalue_line(
        "filterwarnings", "ignore:(?s).*_InterruptDeadlockError:pytest.PytestUnraisableExceptionWarning"
    )


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Where everything is installed, a skipped test has failed: RESCIND_NOTHING_SKIPPED says so."""
    report = yield
    if report.skipped and not hasattr(report, "wasxfail") and os.environ.get("RESCIND_NOTHING_SKIPPED"):
        report.outcome, report.longrepr = "failed", f"Nothing may be skipped here: {report.longreprtext}"
    return report
