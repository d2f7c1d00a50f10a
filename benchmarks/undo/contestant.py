"""The interface that a system implements to take part in the benchmark.

A contestant is a class named `Saga` in its own module. It runs each task, a list of steps, completely or not at
all. It may use the shared client in `vendor.py` or its own. The class only configures and connects the system. All
recovery logic belongs outside the class, where `line_count.py` counts it.
"""

import os
from abc import ABC, abstractmethod
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import ClassVar, Self

from benchmarks.undo.scoring import ReportedOutcome
from benchmarks.undo.steps import Job


@dataclass(frozen=True)
class Servers:
    """One contestant's servers.

    Attributes:
        temporal: The Temporal server address.
        postgres: An administrator's PostgreSQL DSN.
        folder: A directory for this contestant's files and logs.
    """

    temporal: str
    postgres: str
    folder: str

    @property
    def path(self) -> Path:
        """`folder` as a path."""
        return Path(self.folder)


MAX_ATTEMPTS = 4
"""The attempt limit per call and per compensation. All contestants share it, so that none wins by retrying longer."""

INITIAL_RETRY_SECONDS = 0.1
"""Seconds before the first retry. The interval doubles after each attempt."""

CALL_TIMEOUT_SECONDS = float(os.environ.get("UNDO_CALL_TIMEOUT", "10"))
"""Seconds to wait for a vendor's response. A busy machine needs more, since faults are injected within this time."""

IN_FLIGHT_SECONDS = 2.0
"""Seconds after a disconnect in which a call may still take effect, according to the vendors."""

SWEEP_SECONDS = 3.0
"""The interval of a contestant's search for terminated workflows, if it has one."""

MAX_CONCURRENT_CALLS = 64
"""Concurrent calls per worker."""


class Contestant[HandleT](ABC):
    """A system under test. `HandleT` identifies one execution.

    The benchmark creates one instance in the worker process, where it calls only `work`, and one in its own process
    for the other methods. The worker process may be killed and restarted.

    Attributes:
        title: The name in the result tables.
    """

    title: ClassVar[str]

    def __init__(self, servers: Servers) -> None:
        self.servers = servers

    async def __aenter__(self) -> Self:
        """Connect, and start any additional servers."""
        return self

    async def __aexit__(  # noqa: B027  (most contestants have nothing to stop)
        self,
        error_type: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        """Release connections and servers."""

    @abstractmethod
    async def work(self) -> None:
        """Run the worker until the process exits."""

    @abstractmethod
    async def begin(self, job: Job) -> HandleT:
        """Start an execution. If the system rejects a name that is still in use, retry until it accepts."""

    @abstractmethod
    async def cancel(self, handle: HandleT) -> None:
        """Request graceful cancellation."""

    @abstractmethod
    async def terminate(self, handle: HandleT) -> None:
        """Stop the execution so that it runs no more of its own code."""

    @abstractmethod
    async def ended(self, handle: HandleT) -> ReportedOutcome:
        """Wait for the execution and any automatic recovery, and return the outcome that the system reports."""
