"""Runs the toy program as people do: a process of its own, by its command line."""

import json
import subprocess
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass

from tests.support.forked import CommandResult, kill_on_exit, read_until, run, start


@dataclass(frozen=True, slots=True)
class Program:
    """The toy program in one environment, on one task queue."""

    environment: dict[str, str]
    task_queue: str

    def command(self, *words: str) -> list[str]:
        """The command line."""
        return ["-m", "tests.rescind.cli.toy_program", *words]

    def run(self, *words: str, **settings: str) -> CommandResult:
        """Run one command to its end."""
        return run(self.command(*words), self.environment | settings)

    def make(self, *things: str, workflow_id: str, **settings: str) -> CommandResult:
        """Make things."""
        return self.run(
            "make", *things, "--workflow-id", workflow_id, "--task-queue", self.task_queue, **settings
        )

    def start(self, *words: str) -> subprocess.Popen[str]:
        """Start a command and do not wait for it."""
        return start(self.command(*words), self.environment)

    @contextmanager
    def worker(self, plan: dict[str, list[str]] | None = None) -> Generator[subprocess.Popen[str]]:
        """A worker process with a plan of what goes wrong; killed at the end if it still runs."""
        words = ("work", "--task-queue", self.task_queue, "--world", json.dumps(plan or {}))
        with self.started(*words) as process:
            read_until(process, "ready")
            yield process

    def started(self, *words: str) -> AbstractContextManager[subprocess.Popen[str]]:
        """A command that is not waited for; killed at the end if it still runs."""
        return kill_on_exit(self.start(*words))
