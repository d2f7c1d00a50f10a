"""Runs the toy program's commands: in this process, or in their own if the test signals or kills them."""

import json
import subprocess
from collections.abc import Generator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from typing import Any, Self

from tests.rescind.cli.toy_program import app
from tests.support.commands import invoke
from tests.support.forked import CommandResult, kill_on_exit, read_until, start


@dataclass(frozen=True, slots=True)
class Program:
    """The toy program in one environment, on one task queue."""

    environment: dict[str, str]
    task_queue: str

    def with_settings(self, **settings: str) -> Self:
        """Return the program with these additional environment variables."""
        return replace(self, environment=self.environment | settings)

    def run(self, *words: str, typed: str | None = None, **settings: str) -> CommandResult:
        """Run a command in this process. With `typed`, its input is a terminal on which that was typed."""
        environment = self.environment | settings
        return invoke(app, *words, environment=environment, stdin=typed or "", is_terminal=typed is not None)

    def options(self, workflow_id: str) -> tuple[str, ...]:
        """Return the options of a command that starts a workflow."""
        return ("--workflow-id", workflow_id, "--task-queue", self.task_queue)

    def make(self, *things: str, workflow_id: str, **plan: Any) -> CommandResult:
        """Run a saga that makes things. `plan` has further fields of the workflow's input."""
        return self.run("make", *things, *self.options(workflow_id), "--plan", json.dumps(plan))

    def making(
        self, *things: str, workflow_id: str, **plan: Any
    ) -> AbstractContextManager[subprocess.Popen[str]]:
        """Like `make`, as a process that is not waited for."""
        return self.started("make", *things, *self.options(workflow_id), "--plan", json.dumps(plan))

    def started(self, *words: str) -> AbstractContextManager[subprocess.Popen[str]]:
        """Start a command as a process, and kill it when the block exits."""
        return kill_on_exit(start(["-m", "tests.rescind.cli.toy_program", *words], self.environment))

    @contextmanager
    def worker(self, plan: dict[str, list[str]] | None = None) -> Generator[subprocess.Popen[str]]:
        """Run a worker process, whose world has these scripted behaviours, until the block exits."""
        words = ("work", "--task-queue", self.task_queue, "--world", json.dumps(plan or {}))
        with self.started(*words) as process:
            read_until(process, "ready")
            yield process
