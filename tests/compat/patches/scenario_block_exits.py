"""Reaches the patches for sealing a saga and for leaving its block."""

import asyncio
from contextlib import suppress
from datetime import timedelta

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga
from tests.compat.patches.scenarios import WRITE, Write


@activity.defn
async def signal_own_workflow(name: str) -> None:
    await activity.client().get_workflow_handle(activity.info().workflow_id).signal(name)


async def send_signal(name: str) -> None:
    await workflow.execute_activity(signal_own_workflow, name, start_to_close_timeout=timedelta(seconds=10))


@workflow.defn
class LeaveBlock:
    """Run one step, then do what leads to the patch."""

    is_released = False

    @workflow.run
    async def run(self, patch: str) -> None:
        if patch == "rescind-ends-sagas-with-workflow":
            await Saga().__aenter__()
            return
        if patch == "rescind-numbers-further-sagas":
            for _ in range(2):
                async with Saga() as saga:
                    await saga.commit(final=True)
            return
        with suppress(KeyError):
            async with Saga() as saga:
                mark = saga.mark()
                await saga.step(WRITE, Write())
                match patch:
                    case "rescind-undoes-after-caught-exception":
                        raise KeyError(patch)
                    case "rescind-records-before-quick-undo":
                        await saga._context.local_activities.yield_workflow_task(force=True)
                        await saga.undo_to(mark)
                    case "rescind-rejects-unawaited-steps":
                        self.task = asyncio.create_task(saga.step(WRITE, Write()))
                        self.task.add_done_callback(asyncio.Task.exception)
                    case "rescind-undoes-unclaimed-quick-steps":
                        saga._context.steps.records.clear()  # as if the step had run in a discarded workflow task
                    case "rescind-scopes-calls-to-block" | "rescind-signal-failure-fails-workflow":
                        await send_signal("fail" if "failure" in patch else "call")
                        await workflow.wait_condition(lambda: self.is_released)
                await saga.commit()

    @workflow.signal
    def fail(self) -> None:
        raise ApplicationError("fraud detected")

    @workflow.signal
    async def call(self) -> None:
        await send_signal("ignored")
        self.is_released = True


ACTIVITIES = [signal_own_workflow]
SCENARIOS = dict.fromkeys(
    (
        "rescind-ends-sagas-with-workflow",
        "rescind-numbers-further-sagas",
        "rescind-records-before-quick-undo",
        "rescind-records-before-seal",
        "rescind-rejects-unawaited-steps",
        "rescind-scopes-calls-to-block",
        "rescind-signal-failure-fails-workflow",
        "rescind-undoes-after-caught-exception",
        "rescind-undoes-unclaimed-quick-steps",
    ),
    LeaveBlock,
)
