"""A program that cancels its worker, and interrupts it again at a stage of its start or shutdown.

Its arguments are a scenario's fields and the stages, or `all`. Each stage gets its own `asyncio.run`. A stage such
as `validate/2` is the second call of that method by any of the worker, its companion and its system workers.
"""

# ruff: noqa: T201  (the test shows the output if the program fails)
import asyncio
import functools
import gc
import os
import signal
import sys
import uuid
from collections import Counter
from dataclasses import dataclass, field

from psycopg_pool import AsyncConnectionPool
from temporalio.bridge.worker import Worker as BridgeWorker
from temporalio.client import Client
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind._core.ledger._pool import ConnectionPool
from rescind._core.worker.runtime._ledger import StepStore
from tests.rescind.sagas import eventually
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import TOOLS, WORLDS

METHODS = {
    Worker: ["run"],
    BridgeWorker: ["validate", "initiate_shutdown", "finalize_shutdown"],
    ConnectionPool: ["probe"],
    AsyncConnectionPool: ["open", "close"],
    StepStore: ["close"],
}
HANG_SECONDS = 60


@dataclass
class Scenario:
    """`style` is `block` or `run`, `ending` is `cancel` or `return`, and `load` is `idle` or `step`."""

    style: str
    ending: str
    load: str
    stage: str
    calls: Counter = field(default_factory=Counter)
    reached: asyncio.Event = field(default_factory=asyncio.Event)
    workers: list[Worker] = field(default_factory=list)
    pools: list[AsyncConnectionPool] = field(default_factory=list)

    def record(self, name: str, subject: object = None) -> None:
        self.calls[name] += 1
        {"run": self.workers, "open": self.pools}.get(name, []).append(subject)
        if self.stage == f"{name}/{self.calls[name]}":
            self.reached.set()

    async def serve(self, worker: Worker) -> None:
        if self.style == "run":
            await worker.run()
        else:
            async with worker:
                await asyncio.Event().wait()

    async def cancel_once_running(self, worker: Worker, serving: asyncio.Task) -> None:
        await eventually(lambda: sum(each.is_running for each in self.workers) >= 4)
        if self.load == "step":
            name = worker.task_queue
            WORLDS[name].plan["make a"] = ["held"]
            await worker.client.start_workflow(
                MakeThings.run, Plan(world=name, things=["a"]), id=name, task_queue=name
            )
            await eventually(lambda: "make a" in WORLDS[name].log)
        await worker.client.count_workflows()  # a round trip, during which the workers begin to poll
        self.record("running")
        if not self.reached.is_set():
            serving.cancel()

    async def main(self) -> None:
        client = await Client.connect(
            os.environ["TEMPORAL_ADDRESS"],
            namespace=os.environ["TEMPORAL_NAMESPACE"],
            plugins=[RescindPlugin(TOOLS, sweeping=None)],
        )
        worker = Worker(client, task_queue=str(uuid.uuid4()), workflows=[MakeThings])
        serving = asyncio.create_task(self.serve(worker))
        serving.add_done_callback(lambda _: self.reached.set())
        cancelling = asyncio.create_task(self.cancel_once_running(worker, serving))
        await self.reached.wait()
        cancelling.cancel()
        if self.ending == "cancel":
            for _ in range(2):
                serving.cancel()
                await asyncio.sleep(0)
            await asyncio.wait([serving])
            assert serving.cancelled()
            await worker.shutdown()
            await eventually(lambda: len(asyncio.all_tasks()) == 1)
            assert all(each.is_shutdown for each in self.workers)
            assert all(pool.closed for pool in self.pools)


SCENARIOS: list[Scenario] = []


def observe(method):
    @functools.wraps(method)
    def call(self, *args, **options):
        SCENARIOS[-1].record(method.__name__, self)
        return method(self, *args, **options)

    return call


def report_hang(*_) -> None:
    for task in asyncio.all_tasks():
        print(task.get_name())
        waiting = task.get_coro()
        while frame := getattr(waiting, "cr_frame", None):
            print(" ", frame, flush=True)
            waiting = waiting.cr_await
    os._exit(1)


def run_scenario(stage: str) -> Scenario:
    print(stage, flush=True)
    signal.alarm(HANG_SECONDS)
    SCENARIOS[:] = [Scenario(*sys.argv[1:4], stage)]
    asyncio.run(SCENARIOS[0].main())
    gc.collect()
    return SCENARIOS[0]


if __name__ == "__main__":
    gc.freeze()
    signal.signal(signal.SIGALRM, report_hang)
    for owner, names in METHODS.items():
        for name in names:
            setattr(owner, name, observe(getattr(owner, name)))
    stages = sys.argv[4:]
    if stages == ["all"]:
        calls = run_scenario("none").calls
        stages = [f"{name}/{number + 1}" for name, count in calls.items() for number in range(count)]
    for stage in stages:
        run_scenario(stage)
    os._exit(0)
