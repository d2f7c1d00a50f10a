"""The interface that a system implements to take part in the benchmark.

A contestant is a class named `Saga` in its own module. It runs each task, a list of steps, completely or not at
all. It may use the shared client in `vendor.py` or its own.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import ClassVar, Self

from benchmarks.undo.scoring import ReportedOutcome
from benchmarks.undo.steps import Step


@dataclass(frozen=True)
class Servers:
    """The servers shared by all contestants.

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
"""The attempt limit per call. All contestants share it, so that none wins by retrying longer."""

INITIAL_RETRY_SECONDS = 0.1
"""Seconds before the first retry. The interval doubles after each attempt."""

CALL_TIMEOUT_SECONDS = 5.0
"""Seconds to wait for a vendor's response."""

IN_FLIGHT_SECONDS = 2.0
"""Seconds after a disconnect in which a call may still take effect, according to the vendors."""

MAX_CONCURRENT_CALLS = 64
"""Concurrent calls per worker."""


class Contestant(ABC):
    """A system under test.

    The benchmark creates one instance in the worker process, where it calls only `work`, and one in its own process
    for the other methods. The worker process may be killed and restarted.

    Attributes:
        title: The name in the result tables.
        page: The documentation that the implementation follows.
    """

    title: ClassVar[str]
    page: ClassVar[str]

    def __init__(self, servers: Servers) -> None:
        self.servers = servers

    async def __aenter__(self) -> Self:
        """Connect, and start any additional servers."""
        return self

    async def __aexit__(  # noqa: B027 - overriding is optional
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
    async def begin(self, name: str, steps: list[Step]) -> None:
        """Start a task under this name without waiting for it."""

    @abstractmethod
    async def cancel(self, name: str) -> None:
        """Request graceful cancellation of the task."""

    @abstractmethod
    async def terminate(self, name: str) -> None:
        """Terminate the task forcibly."""

    @abstractmethod
    async def ended(self, name: str) -> ReportedOutcome:
        """Wait for the task to finish and return the outcome that the system reports."""
