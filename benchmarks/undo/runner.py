"""Runs and scores all tasks for one contestant."""

import asyncio
import json
import subprocess
import sys
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass, field
from importlib import import_module
from itertools import count
from typing import Any

from benchmarks.undo.contestant import CALL_TIMEOUT_SECONDS, Contestant, Servers
from benchmarks.undo.faults import HOLDING_FAULTS, FaultInjector
from benchmarks.undo.scenarios import KILL_FAULTS, SECOND_EXECUTION_FAULTS, STOP_FAULTS, Fault, Scenario
from benchmarks.undo.scoring import Judgement, ReportedOutcome
from benchmarks.undo.steps import Job, load_tasks
from benchmarks.undo.vendor_server import RequestHandler, VendorServer

MAX_CONCURRENT_RUNS = 16

KILL_BATCH_SIZE = 24
"""Runs that share one worker kill. In a larger batch, the first calls could time out before the kill."""

THREADS_PER_CONTESTANT = 2 * KILL_BATCH_SIZE
"""Each execution blocks at most one thread while it waits."""

RUN_TIMEOUT_SECONDS = 18 * CALL_TIMEOUT_SECONDS
"""Seconds after which a run counts as hanging."""

REACTION_SECONDS = CALL_TIMEOUT_SECONDS / 3
"""How long a response stays held for a stop request to arrive, or for a concurrent saga to overtake."""


@dataclass(frozen=True)
class RunResult:
    """A run and its score. `was_held_too_long` means that the machine was too slow to inject the fault in time."""

    run: Scenario
    judgement: Judgement
    was_held_too_long: bool = False


def load_contestant(module: str) -> type[Contestant[Any]]:
    """Import a module's contestant class.

    Raises:
        ModuleNotFoundError: The module, one of its dependencies or its `Saga` class is missing.
    """
    saga_class = getattr(import_module(module), "Saga", None)
    if not (isinstance(saga_class, type) and issubclass(saga_class, Contestant)):
        raise ModuleNotFoundError(
            f"{module} has no class Saga that is a benchmarks.undo.contestant.Contestant"
        )
    return saga_class  # pyright: ignore[reportUnknownVariableType]  (issubclass cannot narrow HandleT)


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
class _Run:
    """A started scenario, with the handles of its executions."""

    name: str
    injector: FaultInjector
    handles: list[Any] = field(default_factory=list[Any])

    async def wait_until_reached(self) -> None:
        await asyncio.to_thread(self.injector.is_reached.wait, RUN_TIMEOUT_SECONDS)


class ContestantRunner:
    """A connected contestant with its worker process and vendor server."""

    def __init__(self, contestant: Contestant[Any], worker: WorkerProcess, vendors: VendorServer) -> None:
        self._contestant, self._worker, self._vendors = contestant, worker, vendors
        self._numbers = count()

    async def run_all(self, scenarios: Sequence[Scenario]) -> list[RunResult]:
        """Execute all scenarios. Those that kill the worker come first, in batches."""
        slots = asyncio.Semaphore(MAX_CONCURRENT_RUNS)

        async def run_limited(scenario: Scenario) -> RunResult:
            async with slots:
                return await self._run_scenario(scenario)

        await self._wait_for_worker()
        results, recovering = list[RunResult](), list[_Run]()
        killed = [scenario for scenario in scenarios if scenario.fault in KILL_FAULTS]
        for start in range(0, len(killed), KILL_BATCH_SIZE):
            results += await asyncio.gather(*map(self._wait_and_score, recovering))
            recovering = await self._start_and_kill(killed[start : start + KILL_BATCH_SIZE])
        others = (run_limited(scenario) for scenario in scenarios if scenario.fault not in KILL_FAULTS)
        return results + await asyncio.gather(*map(self._wait_and_score, recovering), *others)

    async def _run_scenario(self, scenario: Scenario) -> RunResult:
        run, fault = await self._start_run(scenario), scenario.fault
        if fault in (*HOLDING_FAULTS, Fault.RESTARTED):
            await run.wait_until_reached()
        if fault in STOP_FAULTS:
            stop = self._contestant.cancel if fault is Fault.CANCELLED else self._contestant.terminate
            await stop(run.handles[0])
        if fault in SECOND_EXECUTION_FAULTS:
            name = f"{run.name}-rival" if fault is Fault.CONCURRENT else run.name
            await self._start_execution(run, name, run.injector.handle_second_request)
        if fault in HOLDING_FAULTS:
            await asyncio.to_thread(run.injector.is_overtaken.wait, REACTION_SECONDS)
            run.injector.release_response()
        return await self._wait_and_score(run)

    async def _start_and_kill(self, scenarios: Sequence[Scenario]) -> list[_Run]:
        """Kill the worker once every run has a call that took effect and awaits its response."""
        runs = await asyncio.gather(*map(self._start_run, scenarios))
        await asyncio.gather(*(run.wait_until_reached() for run in runs))
        self._worker.kill()
        for run in runs:
            run.injector.release_response()
        self._worker.restart()
        await self._wait_for_worker()
        return runs

    async def _wait_for_worker(self) -> None:
        """Run a warm-up task, so that slow worker startup does not count against the contestant."""
        task = load_tasks()[0]
        run = await self._start_run(Scenario(task, Fault.NOTHING, 0, len(task.steps)))
        async with asyncio.timeout(RUN_TIMEOUT_SECONDS):
            await self._contestant.ended(run.handles[0])

    async def _start_run(self, scenario: Scenario) -> _Run:
        run = _Run(f"task-{next(self._numbers):05}", FaultInjector(scenario))
        await self._start_execution(run, run.name, run.injector.handle_request)
        return run

    async def _start_execution(self, run: _Run, name: str, handler: RequestHandler) -> None:
        url = self._vendors.register_run(f"{run.name}-{len(run.handles)}", handler)
        steps = [step.with_base_url(url) for step in run.injector.run.task.steps]
        run.handles.append(await self._contestant.begin(Job(name, f"data-of-{run.name}", steps)))

    async def _wait_and_score(self, run: _Run) -> RunResult:
        injector = run.injector
        reported = await asyncio.gather(*map(self._wait_for_outcome, run.handles))
        after = await asyncio.to_thread(injector.snapshot_when_idle, 10.0)
        return RunResult(injector.run, injector.score(after, *reported), injector.was_held_too_long)

    async def _wait_for_outcome(self, handle: Any) -> ReportedOutcome | None:
        try:
            async with asyncio.timeout(RUN_TIMEOUT_SECONDS):
                return await self._contestant.ended(handle)
        except TimeoutError:
            return None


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
