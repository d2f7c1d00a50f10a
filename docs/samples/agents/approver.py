"""Stands in for the approver in a test. Pass `approve_steps` to `check_saga` as `people`."""

import asyncio
from contextlib import suppress

from temporalio.client import WorkflowQueryFailedError

from rescind import SagaReport


async def approve_steps(handle) -> None:
    """Approve every step that waits. The check cancels this function when the run ends."""
    while True:
        await asyncio.sleep(1)
        with suppress(WorkflowQueryFailedError):  # the saga has not begun
            for step in (await handle.query("rescind_report", result_type=SagaReport)).steps:
                if step.waits:
                    await handle.execute_update("approve", {"step": step.step, "who": "test"})
