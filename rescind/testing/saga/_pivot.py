"""Finds a run's pivots and the steps before them, and notices when the run waits for an operator."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator

from rescind.testing.saga._faults import FaultInjector
from rescind.testing.saga._names import UNDO_PREFIX

_POLL_SECONDS = 0.5

_POLLS_WITHOUT_OPERATOR = 2

_POLLS_WITH_OPERATOR = 10
"""The test's `people` callback has five seconds to make a decision."""


def iter_pivots(run: FaultInjector) -> Iterator[tuple[str, set[str]]]:
    """Yield each pivot that the run has called, with the steps whose effects its own saga had at that time."""
    names = list(run.steps.values())
    changed = {step for steps in run.steps_by_change.values() for step in steps}
    for key, saga in run.pivots.items():
        if (pivot := run.steps_by_effect.get(key, "")) in names:
            own = {name for effect, name in run.steps_by_effect.items() if effect.startswith(f"{saga}/")}
            earlier = set(names[: names.index(pivot)]) - (set(run.steps_by_effect.values()) - own)
            yield pivot, {name for name in earlier & changed if UNDO_PREFIX + name not in earlier}


async def wait_until_left_to_operator(
    run: FaultInjector, needs_operator: Callable[[], Awaitable[bool]], *, has_operator: bool
) -> None:
    """Return once nothing has happened for a while in a run that cannot pass its pivot or finish after it.

    The workflow would wait a day for a decision, and a restart of its ID until its lock timeout.
    """
    polls = 0
    while polls < (_POLLS_WITH_OPERATOR if has_operator else _POLLS_WITHOUT_OPERATOR):
        await asyncio.sleep(_POLL_SECONDS)
        is_waiting = run.pivots and run.idle.is_set() and await needs_operator()
        polls = polls + 1 if is_waiting else 0
