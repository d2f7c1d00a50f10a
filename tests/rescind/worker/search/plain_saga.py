"""The same activities in a hand-written saga, with Temporal's retries and no lookup."""

import itertools
from typing import Any

from tests.rescind.worker.search.world import Question, World

WORK_SECONDS = 600
"""The time between a successful step and the end of its saga."""

OPERATOR_SECONDS = 200
"""The time until somebody reacts to a failing undo."""

UNDO_ATTEMPTS = 3
"""The number of failed compensations after which they do."""


def compute_backoff(attempt: int) -> float:
    """Return the seconds that Temporal's default retry policy waits after an attempt."""
    return min(2 ** (attempt - 1), 100)


class PlainSaga:
    """Registers a compensation before its call if that is harmless, and retries it until it returns or is declined."""

    def __init__(self, world: World) -> None:
        self._world, self._now = world, 0.0

    def run(self) -> str:
        """Return the state of the books."""
        is_manual = self._ask("start")
        old_plan = self._world.provider.plan
        kind, payment = ("ok", self._ask("work_manually")) if is_manual else self._call()
        if kind == "endless":
            return "unfinished"
        if payment:
            self._now += WORK_SECONDS
        is_committed = self._ask("choose_ending", payment) == "commit"
        if not is_committed and self._world.declaration.provider == "setter":
            self._compensate(old_plan)
        elif not is_committed and (payment or self._world.declaration.undo == "unsure"):
            self._compensate(payment)
        self._ask("close_workflow", "committed" if is_committed else "undone")
        return self._world.read_books()

    def _ask(self, method: str, *arguments: Any) -> Any:
        return self._world.answer(Question(self._now, method, arguments))

    def _call(self) -> tuple[str, str | None]:
        limit = self._ask("choose_attempts")
        for attempt in itertools.count(1):
            answer = self._ask("call", "call-key")
            if answer.kind in ("ok", "400", "declined", "final", "endless") or attempt == limit:
                break
            self._now += compute_backoff(attempt)
        return answer.kind, answer.payment

    def _compensate(self, payment: str | None) -> None:
        """Four rounds outlast every outage that ends at all."""
        key = "undo-key" if self._world.declaration.undo == "keyed" else None
        for _ in range(4):
            for attempt in range(1, UNDO_ATTEMPTS + 1):
                if self._ask("undo", payment, key).kind in ("ok", "declined", "final"):
                    return
                self._now += compute_backoff(attempt)
            self._now += OPERATOR_SECONDS
            self._world.provider.end_outage()
            self._ask("pass_time", "stuck")
