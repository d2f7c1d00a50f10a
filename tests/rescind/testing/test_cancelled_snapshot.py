"""On a slow machine, an activity's cancellation can arrive while `check_saga` reads the state after its attempt."""

import asyncio
from collections import Counter
from unittest.mock import AsyncMock, Mock

from rescind.testing.saga._faults import ActivityKey, FaultInjector


async def test_cancelled_attempt_still_ends_and_owns_its_effect():
    is_reading, may_answer = asyncio.Event(), asyncio.Event()

    async def read_state():
        is_reading.set()
        await may_answer.wait()
        return Counter(["payment"])

    unused = dict.fromkeys(["stop", "is_busy", "keep_pending", "find_tool", "note_progress"], Mock())
    run = FaultInjector({}, {}, read_state, scope="", **unused)
    attempt = asyncio.create_task(run.run_attempt(ActivityKey("", "pay", 1), None, AsyncMock()))
    await is_reading.wait()
    attempt.cancel()
    await asyncio.wait([attempt])
    may_answer.set()

    await run.idle.wait()
    assert run.steps_by_change == {"payment": ("pay",)}
