"""Runs scenarios concurrently, with a namespace, a ledger and a worker process of their own."""

import asyncio
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from temporalio.client import Client, WorkflowFailureError
from temporalio.contrib.pydantic import pydantic_data_converter

from rescind.protocol._system_workflows import UNDO_SAGA_WORKFLOW
from rescind.recovery import Sweeping
from tests.faults.process import Process
from tests.rescind.namespaces import new_namespace
from tests.rescind.recovery.conftest import look_once
from tests.rescind.sagas import until
from tests.support.postgres_cluster import ReplicatedLedger, run_replicated_ledger
from tests.system.model.dimensions.driver import STALL_SECONDS, Driver
from tests.system.model.dimensions.provider import serve_providers
from tests.system.model.dimensions.scenarios import Outage, Scenario
from tests.system.model.dimensions.service import Service

_CONCURRENT_SCENARIOS = 20
_IDLE_SWEEP_SECONDS = 30


@dataclass(frozen=True)
class Mutation:
    """Reverts a safeguard: SQL to run on the installed ledger, or a Python function that then returns False."""

    sql: str = ""
    disabled_predicate: str = ""


async def run_scenarios(
    scenarios: Sequence[Scenario], environment: dict[str, str], logs: Path, mutation: Mutation | None = None
) -> list[Driver]:
    """Play the scenarios and let recovery finish. `logs` receives the workers' logs, and violations as they occur."""
    address, mutation = environment["TEMPORAL_ADDRESS"], mutation or Mutation()
    namespace = await new_namespace(address, "dimensions")
    client = await Client.connect(address, namespace=namespace, data_converter=pydantic_data_converter)
    with run_replicated_ledger(synchronous=True) as ledger:
        if mutation.sql:
            ledger.primary.sql(mutation.sql)
        settings = {
            "TEMPORAL_NAMESPACE": namespace,
            "RESCIND_LEDGER_DSN": ledger.dsn,
            "MODEL_DISABLED_PREDICATE": mutation.disabled_predicate,
        }
        return await _Deployment(client, ledger, environment | settings, logs).run(scenarios)


def count_events(drivers: Sequence[Driver]) -> Counter[str]:
    """Count what really happened in a run."""
    effects = [effect for driver in drivers for effect in driver.provider.effects]
    counts = Counter[str](seen.outcome for driver in drivers for seen in driver.observations.values())
    counts["sagas"] = counts.total()
    counts["effects"] = len(effects)
    counts["compensations"] = sum(effect.removed_at is not None for effect in effects)
    counts["by a later release"] = sum(effect.removed_by_release > effect.call.release for effect in effects)
    counts["alerted sagas"] = sum(len(driver.provider.alerts) for driver in drivers)
    return counts


class _Deployment:
    def __init__(
        self, client: Client, ledger: ReplicatedLedger, environment: dict[str, str], logs: Path
    ) -> None:
        self._client, self._ledger, self._environment, self._logs = client, ledger, environment, logs
        self._database = ledger.primary
        self._release = 1
        self._process = AsyncExitStack()
        self._outage_lock = asyncio.Lock()
        self._slots = asyncio.Semaphore(_CONCURRENT_SCENARIOS)
        self._running: set[Driver] = set()

    async def run(self, scenarios: Sequence[Scenario]) -> list[Driver]:
        drivers = {each.name: Driver(self._client, each, self._cause_outage) for each in scenarios}
        providers = {name: driver.provider for name, driver in drivers.items()}
        async with (
            serve_providers(providers) as port,
            Service(drivers).build_worker(self._client),
            self._process,
        ):
            self._environment["MODEL_PROVIDER_PORT"] = str(port)
            await self._replace_workers()
            async with asyncio.TaskGroup() as group:
                await self._sweep_during([group.create_task(self._play(each)) for each in drivers.values()])
            # A scenario that looks correct could still be damaged by a recovery that has not run yet.
            async with self._outage_lock:
                await until(self._is_recovery_idle, within=STALL_SECONDS)
            async with asyncio.TaskGroup() as group:
                await self._sweep_during(
                    [group.create_task(each.wait_for_recovery()) for each in drivers.values()]
                )
        return list(drivers.values())

    async def _play(self, driver: Driver) -> None:
        async with self._slots:
            self._running.add(driver)
            await driver.run()
            self._running.remove(driver)
        with (self._logs / "scenarios.log").open("a") as log:
            log.write(f"{driver.describe()}\n\n" if driver.judge() else f"{driver.scenario.name} passed\n")

    async def _sweep_during(self, tasks: Sequence[asyncio.Task[None]]) -> None:
        """Sweep often only while a scenario waits for it, so that a restart can come before the sweeper."""
        last, pause = time.monotonic(), 0.0
        while (await asyncio.wait(tasks, timeout=2))[1]:
            is_awaited = any(driver.is_awaiting_recovery for driver in self._running)
            if time.monotonic() > last + (pause if is_awaited else _IDLE_SWEEP_SECONDS):
                started = time.monotonic()
                with suppress(WorkflowFailureError):  # a sweep fails during an outage
                    await look_once(self._client, "model", Sweeping())
                last = time.monotonic()
                pause = min(2 * (last - started), _IDLE_SWEEP_SECONDS)  # leaves a busy machine to the sagas

    async def _is_recovery_idle(self) -> bool:
        await asyncio.sleep(1)
        with suppress(WorkflowFailureError):
            swept = await look_once(self._client, "model", Sweeping())
            query = f"WorkflowType = '{UNDO_SAGA_WORKFLOW}' and ExecutionStatus = 'Running'"
            return not swept.undoing and not (await self._client.count_workflows(query)).count
        return False

    async def _replace_workers(self) -> None:
        await self._process.aclose()  # sends SIGKILL
        environment = self._environment | {"MODEL_RELEASE": str(self._release)}
        log = self._logs / f"worker-{time.time_ns()}.log"
        process = Process(["-m", "tests.system.model.dimensions.worker"], environment, log)
        await self._process.enter_async_context(process)
        await process.line("^workers started", within=STALL_SECONDS)

    async def _cause_outage(self, outage: Outage) -> None:
        async with self._outage_lock:
            for driver in self._running:
                driver.provider.append_log(outage)
            if outage == "database crash":
                await asyncio.to_thread(self._database.kill)
                await asyncio.to_thread(self._database.start)
            elif outage == "database failover":
                await asyncio.to_thread(self._ledger.fail_over)
                self._database = self._ledger.standby
            else:
                self._release += outage == "deploy"
                await self._replace_workers()
