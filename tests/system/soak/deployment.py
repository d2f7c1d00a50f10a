"""Runs the soak: starts orders at a steady rate, disrupts the deployment, and collects violations."""

import asyncio
import itertools
import os
import random
import time
from collections import Counter
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path

from temporalio.client import Client

from rescind.ledger import Ledger
from tests.support.faults.process import Process
from tests.support.postgres_cluster import ReplicatedLedger
from tests.system.harness import ignore_closed_workflow, wait_for_outcome
from tests.system.model.provider import serve_messages
from tests.system.soak import memory
from tests.system.soak.provider import Message, Provider
from tests.system.soak.steps import Order, Step
from tests.system.soak.worker import TASK_QUEUE
from tests.system.soak.workflows import RunOrder

WORKERS = 4
STALL_SECONDS = 300
_CYCLE_SECONDS = 150
"""Each cycle has two kills and a rolling restart."""

_MAX_OPEN_SAGAS = 20
"""On a machine that cannot keep up, the queues for the locks would otherwise grow until `lock_timeout`."""

_ACCOUNTS = [f"account-{number}" for number in range(8)]
_ENDINGS = {"commit": 60, "refusal": 10, "error": 10, "terminate": 15, "cancel": 5}
_ALLOWED_OUTCOMES = {
    "commit": {"COMPLETED"},
    "refusal": {"SagaUndone"},
    "error": {"SagaUndone"},
    "terminate": {"TERMINATED", "COMPLETED"},
    "cancel": {"CANCELED", "COMPLETED"},
}


def draw_order(name: str, rng: random.Random) -> Order:
    """Return an order of three to five steps. One in five declares two locks, and one in five locks in a step."""
    (ending,) = rng.choices(list(_ENDINGS), list(_ENDINGS.values()))
    kinds = rng.choice([[], [], [], ["write", "write"], ["locking_write"]])
    kinds += rng.choices(["ordinary", "quick", "undoable"], k=rng.randint(2, 4) - len(kinds))
    rng.shuffle(kinds)
    kinds.append(rng.choice(["ordinary", "quick"]))
    accounts = rng.sample(_ACCOUNTS, 2)
    steps = [
        Step(
            saga=name,
            step=number,
            kind=kind,
            account=accounts.pop() if kind.endswith("write") else "",
            is_refused=ending == "refusal" and number == len(kinds) - 1,
        )
        for number, kind in enumerate(kinds)
    ]
    return Order(name=name, steps=steps, ending=ending, interrupt_at=rng.randrange(len(steps)))


class Soak:
    """One run. The first worker is never restarted, so that its memory can be judged."""

    def __init__(self, client: Client, ledger: ReplicatedLedger, logs: Path) -> None:
        self.counts = Counter[str]()
        self.violations: list[str] = []
        self.samples: list[memory.Sample] = []
        self.slowest_seconds = 0.0
        self._client, self._ledger, self._logs = client, ledger, logs
        self._provider = Provider(self._observe_call)
        self._orders: dict[str, Order] = {}
        self._is_committed: dict[str, bool] = {}
        self._interruptions: dict[str, asyncio.Event] = {}
        self._on_next_call: dict[int, Callable[[], object]] = {}
        self._workers: dict[int, Process] = {}
        self._processes = AsyncExitStack()
        self._environment = {
            "PATH": os.environ["PATH"],
            "TEMPORAL_ADDRESS": client.service_client.config.target_host,
            "RESCIND_LEDGER_DSN": ledger.dsn,
        }

    async def run(self, seconds: float, rate: float, seed: int) -> None:
        """Start `rate` sagas per second for `seconds`, wait for recovery, and judge the result."""
        async with serve_messages(self._provider.respond) as port, self._processes:
            self._environment["SOAK_PROVIDER_PORT"] = str(port)
            await asyncio.gather(*map(self._start_worker, range(WORKERS)))
            async with asyncio.TaskGroup() as group:
                disruptions = [
                    group.create_task(self._disrupt_workers(seconds)),
                    group.create_task(self._switch_over(after=seconds / 4)),
                ]
                rng, numbers, end = random.Random(seed), itertools.count(), time.monotonic() + seconds
                slots = asyncio.Semaphore(_MAX_OPEN_SAGAS)
                while time.monotonic() < end or not all(task.done() for task in disruptions):
                    self.counts["delayed starts"] += slots.locked()
                    await slots.acquire()
                    order = draw_order(f"order-{next(numbers)}", rng)
                    group.create_task(self._run_order(order)).add_done_callback(lambda _: slots.release())
                    await asyncio.sleep(1 / rate)
                self.samples = memory.parse_samples(self._workers[0].log)
            await self._wait_for_recovery()
            await asyncio.gather(*map(self._stop_worker, range(WORKERS)))
        await self._judge_final_state()
        if memory.is_long_enough(seconds):
            self._report(*memory.judge_memory(self.samples))

    def _report(self, *violations: str) -> None:
        for violation in violations:
            self._log(violation)
        self.violations += violations

    def _log(self, event: str) -> None:
        with (self._logs / "soak.log").open("a") as log:
            log.write(f"{time.strftime('%X')} {event}\n")

    def _count(self, event: str) -> None:
        self.counts[event] += 1
        self._log(event)

    async def _observe_call(self, call: Message) -> None:
        if action := self._on_next_call.pop(call.pid, None):
            action()
        if call.step == self._orders[call.saga].interrupt_at and call.saga in self._interruptions:
            self._interruptions[call.saga].set()

    async def _run_order(self, order: Order) -> None:
        name, started = order.name, time.monotonic()
        self._orders[name] = order
        try:
            async with asyncio.timeout(STALL_SECONDS):
                outcome = await self._execute(order)
        except TimeoutError:
            self._report(f"stall: {order!r} has not closed after {STALL_SECONDS} s")
            return
        self.slowest_seconds = max(self.slowest_seconds, time.monotonic() - started)
        self.counts[outcome] += 1
        self._is_committed[name] = outcome == "COMPLETED"
        if outcome not in _ALLOWED_OUTCOMES[order.ending]:
            if outcome == "SagaUndone" and await self._was_retry_stopped(name):
                self._count("undone by the repair")
            else:
                self._report(f"wrong outcome: {outcome} for {order!r}")
        if outcome != "TERMINATED":  # the result must be true already, and not only after recovery
            self._report(*self._judge_saga(name))

    async def _was_retry_stopped(self, name: str) -> bool:
        """Whether the switchover met a killed worker's attempt, whose lock another saga held: see docs/backup.md."""
        query = f"select 1 from rescind.effect where starts_with(key, '{name}/') and repeat = 'never'"
        return bool(await asyncio.to_thread(self._ledger.standby.sql, query))

    async def _execute(self, order: Order) -> str:
        if order.ending in ("terminate", "cancel"):
            self._interruptions[order.name] = asyncio.Event()
        handle = await self._client.start_workflow(RunOrder.run, order, id=order.name, task_queue=TASK_QUEUE)
        if order.name in self._interruptions:
            await self._interruptions[order.name].wait()
            with ignore_closed_workflow():
                await (handle.terminate() if order.ending == "terminate" else handle.cancel())
        outcome, _ = await wait_for_outcome(handle, within=None)
        return outcome

    async def _start_worker(self, number: int) -> None:
        environment = self._environment | ({} if number else {"SOAK_SAMPLES_MEMORY": "1"})
        log = self._logs / f"worker-{number}-{time.time_ns()}.log"
        process = Process(["-m", "tests.system.soak.worker"], environment, log)
        self._workers[number] = await self._processes.enter_async_context(process)
        await process.line("^worker started", within=STALL_SECONDS)

    async def _stop_worker(self, number: int) -> None:
        self._workers[number].terminate()
        if code := await self._workers[number].ended(within=STALL_SECONDS):
            self._report(f"crash: worker {number} exited with {code}")

    async def _signal_during_call(self, number: int, *, kills: bool) -> None:
        """Signal a worker when one of its calls has taken effect and is waiting for the response."""
        worker, is_called = self._workers[number], asyncio.Event()
        self._on_next_call[worker.pid] = is_called.set
        await asyncio.wait_for(is_called.wait(), STALL_SECONDS)
        self._count("kills" if kills else "restarts")
        await (worker.kill() if kills else self._stop_worker(number))
        await self._start_worker(number)

    async def _disrupt_workers(self, seconds: float) -> None:
        cycles, started = max(1, round(seconds / _CYCLE_SECONDS)), time.monotonic()
        victims = itertools.cycle(range(1, WORKERS))
        for number in range(3 * cycles):
            await asyncio.sleep(started + (number + 0.4) * seconds / (3 * cycles) - time.monotonic())
            if number % 3 == 1:
                for worker in range(1, WORKERS):
                    await self._signal_during_call(worker, kills=False)
            else:
                await self._signal_during_call(next(victims), kills=True)

    async def _switch_over(self, after: float) -> None:
        await asyncio.sleep(after)
        is_called = asyncio.Event()
        self._on_next_call[self._workers[0].pid] = is_called.set
        await asyncio.wait_for(is_called.wait(), STALL_SECONDS)
        self._count("switchovers")
        await asyncio.to_thread(self._ledger.primary.stop)
        assert await asyncio.to_thread(self._ledger.standby.sql, "select pg_promote()") == [(True,)]

    async def _wait_for_recovery(self) -> None:
        """Wait for the sweeper's own schedule. What it leaves unfinished is judged afterwards."""
        query = "select 1 from rescind.saga where state not in ('committed', 'closed') limit 1"
        with suppress(TimeoutError):
            async with asyncio.timeout(STALL_SECONDS):
                while await asyncio.to_thread(self._ledger.standby.sql, query):  # noqa: ASYNC110  (another process)
                    await asyncio.sleep(2)

    def _judge_saga(self, name: str) -> list[str]:
        return self._provider.judge_saga(name, len(self._orders[name].steps) * self._is_committed[name])

    async def _judge_final_state(self) -> None:
        rows = await asyncio.to_thread(
            self._ledger.standby.sql,
            "set search_path = rescind",
            """select split_part(s.id, '/', 2), s.state::text, saga_status(s),
                   (select count(*) from effect as e where e.saga = s.id and e.state = 'applied')
               from saga as s""",
        )
        recorded = {name: tuple(rest) for name, *rest in rows}
        for name, is_committed in self._is_committed.items():
            self._report(*(each for each in self._judge_saga(name) if each not in self.violations))
            steps = len(self._orders[name].steps)
            expected = ("committed", "done", steps) if is_committed else ("closed", "undone", 0)
            if recorded.get(name) != expected:
                self._report(f"disagreement: the ledger has {recorded.get(name)} for {name}, not {expected}")
        self._report(*self._provider.judge_accounts(self._is_committed))
        self._report(*(f"alert: {alert.value}" for alert in self._provider.alerts))
        async with Ledger(self._ledger.dsn, connections=1) as ledger:
            self._report(*(f"journal: {difference}" for difference in (await ledger.verify()).differences))
            self._report(*(f"lock left: {lock}" for lock in await ledger.locks()))
        self.counts["effects"] = sum(map(len, self._provider.effects.values()))
