"""Runs and scores all tasks for one contestant."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass
from importlib import import_module

from benchmarks.undo.contestant import Contestant, Servers
from benchmarks.undo.faults import Fault, FaultInjector, Scenario
from benchmarks.undo.scoring import Judgement, ReportedOutcome, score_run
from benchmarks.undo.steps import load_tasks
from benchmarks.undo.vendor_server import VendorServer

MAX_CONCURRENT_RUNS = 12

KILL_BATCH_SIZE = 30
"""Runs that share one worker kill. In a larger batch, the first calls would time out before the kill."""

THREADS_PER_CONTESTANT = MAX_CONCURRENT_RUNS + KILL_BATCH_SIZE
"""Each run blocks one thread while it waits."""

RUN_TIMEOUT_SECONDS = 180.0
"""Seconds after which a run counts as hanging. A busy machine may need a minute."""


@dataclass(frozen=True)
class RunResult:
    """A run and its score."""

    run: Scenario
    judgement: Judgement


def load_contestant(module: str) -> type[Contestant]:
    """Import a module's contestant class.

    Raises:
        ModuleNotFoundError: The module, one of its dependencies or its `Saga` class is missing.
    """
    saga_class = getattr(import_module(module), "Saga", None)
    if not (isinstance(saga_class, type) and issubclass(saga_class, Contestant)):
        raise ModuleNotFoundError(
            f"{module} has no class Saga that is a benchmarks.undo.contestant.Contestant"
        )
    return saga_class


class WorkerProcess:
    """A contestant's worker process."""

    def __init__(self, module: str, servers: Servers) -> None:
        self._command = [sys.executable, "-m", "benchmarks.undo.worker", module, json.dumps(asdict(servers))]
        self._log = servers.path / "worker.log"
        self._process = self._spawn()

    def _spawn(self) -> subprocess.Popen[bytes]:
        with self._log.open("ab") as log:
            # The worker exits when its stdin closes, so it cannot outlive this process.
            return subprocess.Popen(self._command, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        with self._process:
            self._process.kill()

    def restart(self) -> None:
        """Restart the process after a kill."""
        self._process = self._spawn()


@dataclass
class ContestantRunner:
    """A connected contestant with its worker process and vendor server."""

    contestant: Contestant
    worker: WorkerProcess
    vendors: VendorServer

    async def run_all(self, runs: Sequence[Scenario]) -> list[RunResult]:
        """Execute all runs. Those that kill the worker come last, in batches."""
        slots = asyncio.Semaphore(MAX_CONCURRENT_RUNS)
        by_name = {f"{self._name}-{number}": run for number, run in enumerate(runs)}

        async def run_limited(name: str, run: Scenario) -> RunResult:
            async with slots:
                return await self._run_task(name, run)

        await self._wait_for_worker("first")
        without_kill = [
            run_limited(name, run) for name, run in by_name.items() if run.fault is not Fault.KILLED
        ]
        results = list(await asyncio.gather(*without_kill))
        killed = [(name, run) for name, run in by_name.items() if run.fault is Fault.KILLED]
        for start in range(0, len(killed), KILL_BATCH_SIZE):
            results += await self._run_kill_batch(dict(killed[start : start + KILL_BATCH_SIZE]))
        return results

    @property
    def _name(self) -> str:
        return type(self.contestant).__module__.rpartition(".")[2].replace("_", "-")

    async def _run_task(self, name: str, run: Scenario) -> RunResult:
        injector = await self._start_run(name, run)
        if run.fault in (Fault.CANCELLED, Fault.TERMINATED):
            await _wait_for_held_responses([injector])
            stop = self.contestant.cancel if run.fault is Fault.CANCELLED else self.contestant.terminate
            await stop(name)
            injector.release_response()
        return await self._wait_and_score(name, injector)

    async def _run_kill_batch(self, runs: dict[str, Scenario]) -> list[RunResult]:
        """Kill the worker once every run has a call that took effect and awaits its response."""
        injectors = {name: await self._start_run(name, run) for name, run in runs.items()}
        await _wait_for_held_responses(injectors.values())
        self.worker.kill()
        for injector in injectors.values():
            injector.release_response()
        self.worker.restart()
        await self._wait_for_worker(f"after-{next(iter(runs))}")
        return list(
            await asyncio.gather(
                *(self._wait_and_score(name, run_injector) for name, run_injector in injectors.items())
            )
        )

    async def _wait_for_worker(self, label: str) -> None:
        """Run a warm-up task, so that slow worker startup does not count against the contestant."""
        name = f"{self._name}-{label}"
        await self._start_run(name, Scenario(load_tasks()[0], Fault.NOTHING, 0, len(load_tasks()[0].steps)))
        await self.contestant.ended(name)

    async def _start_run(self, name: str, run: Scenario) -> FaultInjector:
        injector = FaultInjector(run)
        world = self.vendors.register_run(name, injector)
        await self.contestant.begin(name, [step.with_base_url(world) for step in run.task.steps])
        return injector

    async def _wait_and_score(self, name: str, injector: FaultInjector) -> RunResult:
        reported: ReportedOutcome | None = None
        try:
            async with asyncio.timeout(RUN_TIMEOUT_SECONDS):
                reported = await self.contestant.ended(name)
        except TimeoutError:
            await self.contestant.terminate(name)
        after = await asyncio.to_thread(injector.snapshot_when_idle, 10.0)
        return RunResult(injector.run, score_run(injector.build_expectation(), after, reported))


async def _wait_for_held_responses(injectors: Iterable[FaultInjector]) -> None:
    """Wait until each injector is holding back a response, or until the timeout."""
    waits = [asyncio.to_thread(injector.is_waiting.wait, RUN_TIMEOUT_SECONDS) for injector in injectors]
    await asyncio.gather(*waits)


@asynccontextmanager
async def start_contestant(module: str, servers: Servers) -> AsyncGenerator[ContestantRunner]:
    """Run a module's contestant inside the block."""
    servers.path.mkdir(parents=True, exist_ok=True)
    with VendorServer() as vendors:
        async with load_contestant(module)(servers) as connected:
            worker = WorkerProcess(module, servers)
            try:
                yield ContestantRunner(connected, worker, vendors)
            finally:
                worker.kill()
