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
from benchmarks.undo.faults import Fault, Run, Trouble
from benchmarks.undo.scoring import Judgement, Said, judge
from benchmarks.undo.steps import tasks
from benchmarks.undo.vendor_server import Vendors

AT_A_TIME = 12

KILLED_AT_A_TIME = 30
"""Runs that share one worker kill. In a larger batch, the first calls would time out before the kill."""

WAITING = AT_A_TIME + KILLED_AT_A_TIME
"""Each run blocks one thread while it waits."""

PATIENCE = 180.0
"""Seconds after which a run counts as hanging. A busy machine may need a minute."""


@dataclass(frozen=True)
class Result:
    """A run and its score."""

    run: Run
    judgement: Judgement


def contestant(module: str) -> type[Contestant]:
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


class Worker:
    """A contestant's worker process."""

    def __init__(self, module: str, servers: Servers) -> None:
        self._command = [sys.executable, "-m", "benchmarks.undo.worker", module, json.dumps(asdict(servers))]
        self._log = servers.path / "worker.log"
        self._process = self._started()

    def _started(self) -> subprocess.Popen[bytes]:
        with self._log.open("ab") as log:
            # The worker exits when its stdin closes, so it cannot outlive this process.
            return subprocess.Popen(self._command, stdin=subprocess.PIPE, stdout=log, stderr=log)

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        with self._process:
            self._process.kill()

    def start_again(self) -> None:
        """Restart the process after a kill."""
        self._process = self._started()


@dataclass
class Trial:
    """A connected contestant with its worker process and vendor server."""

    contestant: Contestant
    worker: Worker
    vendors: Vendors

    async def all(self, runs: Sequence[Run]) -> list[Result]:
        """Execute all runs. Those that kill the worker come last, in batches."""
        slots = asyncio.Semaphore(AT_A_TIME)
        by_name = {f"{self._name}-{number}": run for number, run in enumerate(runs)}

        async def run_limited(name: str, run: Run) -> Result:
            async with slots:
                return await self._one(name, run)

        await self._ready("first")
        without_kill = [
            run_limited(name, run) for name, run in by_name.items() if run.fault is not Fault.KILLED
        ]
        results = list(await asyncio.gather(*without_kill))
        killed = [(name, run) for name, run in by_name.items() if run.fault is Fault.KILLED]
        for start in range(0, len(killed), KILLED_AT_A_TIME):
            results += await self._killed(dict(killed[start : start + KILLED_AT_A_TIME]))
        return results

    @property
    def _name(self) -> str:
        return type(self.contestant).__module__.rpartition(".")[2].replace("_", "-")

    async def _one(self, name: str, run: Run) -> Result:
        injector = await self._begun(name, run)
        if run.fault in (Fault.CANCELLED, Fault.TERMINATED):
            await _until_waiting([injector])
            stop = self.contestant.cancel if run.fault is Fault.CANCELLED else self.contestant.terminate
            await stop(name)
            injector.let_go()
        return await self._judged(name, injector)

    async def _killed(self, runs: dict[str, Run]) -> list[Result]:
        """Kill the worker once every run has a call that took effect and awaits its response."""
        injectors = {name: await self._begun(name, run) for name, run in runs.items()}
        await _until_waiting(injectors.values())
        self.worker.kill()
        for injector in injectors.values():
            injector.let_go()
        self.worker.start_again()
        await self._ready(f"after-{next(iter(runs))}")
        return list(
            await asyncio.gather(
                *(self._judged(name, run_injector) for name, run_injector in injectors.items())
            )
        )

    async def _ready(self, label: str) -> None:
        """Run a warm-up task, so that slow worker startup does not count against the contestant."""
        name = f"{self._name}-{label}"
        await self._begun(name, Run(tasks()[0], Fault.NOTHING, 0, len(tasks()[0].steps)))
        await self.contestant.ended(name)

    async def _begun(self, name: str, run: Run) -> Trouble:
        injector = Trouble(run)
        world = self.vendors.open(name, injector)
        await self.contestant.begin(name, [step.at(world) for step in run.task.steps])
        return injector

    async def _judged(self, name: str, injector: Trouble) -> Result:
        reported: Said | None = None
        try:
            async with asyncio.timeout(PATIENCE):
                reported = await self.contestant.ended(name)
        except TimeoutError:
            await self.contestant.terminate(name)
        after = await asyncio.to_thread(injector.settled, 10.0)
        return Result(injector.run, judge(injector.case(), after, reported))


async def _until_waiting(injectors: Iterable[Trouble]) -> None:
    """Wait until each injector is holding back a response, or until the timeout."""
    waits = [asyncio.to_thread(injector.is_waiting.wait, PATIENCE) for injector in injectors]
    await asyncio.gather(*waits)


@asynccontextmanager
async def trial(module: str, servers: Servers) -> AsyncGenerator[Trial]:
    """Run a module's contestant inside the block."""
    servers.path.mkdir(parents=True, exist_ok=True)
    with Vendors() as vendors:
        async with contestant(module)(servers) as connected:
            worker = Worker(module, servers)
            try:
                yield Trial(connected, worker, vendors)
            finally:
                worker.kill()
