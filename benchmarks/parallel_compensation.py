"""Time a rollback with and without `parallel_undo`: `python -m benchmarks.parallel_compensation`.

A rollback lasts from the scheduling of its first activity to the workflow's completion, by the server's clock.
"""

import argparse
import asyncio
import logging
import os
import statistics
import tempfile
import uuid

from temporalio import workflow
from temporalio.client import Client
from temporalio.worker import Worker

from benchmarks.workloads import WORK_TOOL, WorkRequest
from rescind import RescindPlugin, Saga
from rescind._core.protocol._saga_activities import BEGIN_UNWIND_ACTIVITY
from rescind.ledger import install
from rescind_dev import DevServers, settings

_QUEUE = "parallel-compensation"


@workflow.defn(sandboxed=False)
class RollBackFanOut:
    """Runs steps concurrently and rolls them back."""

    @workflow.run
    async def run(self, steps: int, seconds: float, parallel_undo: bool) -> int:  # noqa: FBT001  (workflow arguments are positional)
        """Return the number of undone steps."""
        async with Saga(parallel_undo=parallel_undo) as saga:
            await asyncio.gather(*(saga.step(WORK_TOOL, WorkRequest(seconds=seconds)) for _ in range(steps)))
            report = await saga.rollback()
        return report.tally.undone


async def time_rollback(client: Client, steps: int, seconds: float, *, parallel_undo: bool) -> float:
    """Run one saga and return the seconds that its rollback took."""
    handle = await client.start_workflow(
        RollBackFanOut.run,
        args=[steps, seconds, parallel_undo],
        id=f"fan-out-{uuid.uuid4()}",
        task_queue=_QUEUE,
    )
    if (undone := await handle.result()) != steps:
        raise RuntimeError(f"only {undone} of {steps} steps were undone; see the workflow {handle.id}")
    events = (await handle.fetch_history()).events
    first = next(
        event
        for event in events
        if event.activity_task_scheduled_event_attributes.activity_type.name == BEGIN_UNWIND_ACTIVITY.name
    )
    return (events[-1].event_time.ToDatetime() - first.event_time.ToDatetime()).total_seconds()


async def print_comparison(steps: int, seconds: float, rounds: int) -> None:
    """Alternate the two variants, after a warm-up, and print the medians."""
    plugin = RescindPlugin([WORK_TOOL], sweeping=None)
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[plugin])
    async with Worker(client, task_queue=_QUEUE, workflows=[RollBackFanOut]):
        await time_rollback(client, steps, seconds, parallel_undo=True)
        samples = [
            [await time_rollback(client, steps, seconds, parallel_undo=option) for option in (False, True)]
            for _ in range(rounds)
        ]
    serial, parallel = (statistics.median(column) for column in zip(*samples, strict=True))
    ratios = sorted(slow / fast for slow, fast in samples)
    print(f"{steps} steps of {seconds * 1000:g} ms: serial {serial:.2f} s, parallel {parallel:.2f} s")
    print(
        f"{statistics.median(ratios):.1f} times faster ({ratios[0]:.1f} to {ratios[-1]:.1f} in {rounds} rounds)"
    )


def main() -> None:
    """Start temporary servers and run the comparison."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--steps", type=int, default=20)
    parser.add_argument("--seconds", type=float, default=0.2, help="latency of each call")
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    logging.disable(logging.WARNING)  # each undone step is logged
    with tempfile.TemporaryDirectory(prefix="parallel-") as folder, DevServers(folder, ui_port=0) as stack:
        os.environ.update(settings(stack.description))
        install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["rescind_ledger_worker"])
        asyncio.run(print_comparison(args.steps, args.seconds, args.rounds))


if __name__ == "__main__":
    main()
