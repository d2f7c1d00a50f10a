"""Finds a run's pivot and the steps before it, and notices when the run waits for an operator."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from rescind.testing.saga._faults import UNDO_PREFIX, FaultInjector

_ANNOUNCEMENT = "rescind.declare_pivot"
"""The activity's name is stored in histories, and so never changes."""

_POLL_SECONDS = 0.5

_POLLS_WITHOUT_OPERATOR = 2

_POLLS_WITH_OPERATOR = 10
"""The test's `people` callback has five seconds to make a decision."""


def list_pivot_steps(run: FaultInjector) -> set[str]:
    """Return the calls that the run has announced as its pivot, by display name."""
    ids = (activity_id for _, name, activity_id in run.intercepted if name == _ANNOUNCEMENT)
    return {activity_id.removesuffix("/pivot").removesuffix("#1") for activity_id in ids}


def list_steps_before(run: FaultInjector, pivot: str) -> set[str]:
    """Return the steps whose effects the saga had when it called its pivot."""
    names = list(run.steps.values())
    earlier = names[: names.index(pivot)] if pivot in names else []
    changed = {step for steps in run.steps_by_change.values() for step in steps}
    return {name for name in earlier if name in changed and UNDO_PREFIX + name not in earlier}


async def wait_until_left_to_operator(
    run: FaultInjector, needs_operator: Callable[[], Awaitable[bool]], *, has_operator: bool
) -> None:
    """Return once nothing has happened for a while in a run that cannot pass its pivot or finish after it.

    The workflow would wait a day for a decision, and a restart of its ID until its lock timeout.
    """
    polls = 0
    while polls < (_POLLS_WITH_OPERATOR if has_operator else _POLLS_WITHOUT_OPERATOR):
        await asyncio.sleep(_POLL_SECONDS)
        is_waiting = list_pivot_steps(run) and run.idle.is_set() and await needs_operator()
        polls = polls + 1 if is_waiting else 0
