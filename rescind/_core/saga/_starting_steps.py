"""Finds the steps that a commit or a continue-as-new has overtaken before they had a record.

The answer decides whether the saga is sealed, so a changed one needs a `Patch`.
`tests/rescind/saga/test_event_loop_order.py` has the cases, and pins the private asyncio attribute that is read here.
"""

import asyncio
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

from temporalio import workflow

from rescind._core.contract._errors import SagaRefused
from rescind._core.saga._phase import SagaProgress


class StartingSteps:
    """Tracks steps until they have a record, to find those that a commit or continue-as-new overtakes unnoticed.

    For example, a block calls `start_activity` and commits without awaiting the handle. The step's task runs only after
    the commit and is rejected, but no code sees that error. `get_dropped` reports the step, so that the seal fails.

    Attributes:
        commit_callback: The scheduled check whether the block continues after its commit. It starts no step.
    """

    def __init__(self, progress: SagaProgress) -> None:
        self._progress = progress
        self.commit_callback: asyncio.Handle | None = None
        self._starting: list[str] = []
        # The label of each overtaken step, and the task that got its error, or None if the block had exited by then.
        self._rejected: list[tuple[str, asyncio.Task[Any] | None]] = []

    @contextmanager
    def track(self, label: str) -> Generator[None]:
        """Count a step as starting for the duration of the block, and remember it if it was overtaken."""
        self._starting.append(label)
        try:
            yield
        except SagaRefused as error:
            if self._progress.is_committed or self._progress.has_continued:
                workflow.logger.error(error.message)
                receiver = None if self._progress.has_left_block else asyncio.current_task()
                self._rejected.append((label, receiver))
            raise
        finally:
            self._starting.remove(label)

    def note_commit_callback(self, callback: asyncio.Handle) -> None:
        """Remember this callback, so that `find_dropped_steps` does not take it for a task that could start a step."""
        self.commit_callback = callback

    @property
    def has_any(self) -> bool:
        """Whether a step is starting."""
        return bool(self._starting)

    def get_dropped(self) -> list[str]:
        """Return the steps that are still starting, or whose rejection no code in the saga block has received."""
        # asyncio sets this flag while a task's exception has not been retrieved.
        unseen = (
            label for label, task in self._rejected if task is None or getattr(task, "_log_traceback", False)
        )
        return [*self._starting, *unseen]
