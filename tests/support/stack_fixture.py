"""Session fixtures for the local servers and fake services."""

import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from embedded import Description, Stack, environment
from rescind_dev.postgres import binaries
from rescind_dev.temporal import find_program
from tests.support.machine_lock import alone


@pytest.fixture(scope="session")
def stack() -> Iterator[Description]:
    """All servers, with empty data and on free ports."""
    with tempfile.TemporaryDirectory(prefix="rescind-") as directory, ExitStack() as cleanup:
        with alone("start"):  # the other test servers choose their ports without a reservation
            started = cleanup.enter_context(Stack(directory, ui_port=0))
        yield started.description


@pytest.fixture(scope="session")
def stack_environment(stack: Description) -> dict[str, str]:
    """The complete environment of a worker or client that uses only these servers. The sweeper is off."""
    return environment(stack) | {"RESCIND_SWEEP_EVERY": "0"}


def fresh_stack(directory: Path) -> Stack:
    """Return separate servers for a test that kills or restarts them. Use the result in a `with` statement."""
    return Stack(directory, ui_port=0)


def server_binary_variables() -> dict[str, str]:
    """Return the variables with which a child process in a scrubbed environment finds the same server programs."""
    return {"RESCIND_TEMPORAL_BIN": str(find_program({}).path), "RESCIND_POSTGRES_BIN": str(binaries())}
