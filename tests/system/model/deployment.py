"""Runs scenarios concurrently, with a namespace, a ledger and worker processes of their own."""

import asyncio
import os
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

from temporalio.client import Client, WorkflowFailureError
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.service import RetryConfig

from embedded import Description
from rescind._core.ledger._views import SagaView
from rescind._operator._connection import Server
from rescind._operator._resume import ResumePreview, preview_resume
from rescind.encryption import EncryptionConfig
from rescind.ledger import Ledger, LedgerUnavailable
from rescind.recovery import Sweeping
from rescind_dev.stack import DevServers
from tests.rescind.namespaces import new_namespace
from tests.rescind.recovery.conftest import look_once
from tests.rescind.sagas import until
from tests.support.exemptions import count_exemptions
from tests.support.faults.process import Process
from tests.support.postgres_cluster import ReplicatedLedger, run_replicated_ledger
from tests.system.harness import fetch_namespace_id
from tests.system.model.driver import STALL_SECONDS, Driver, Servers
from tests.system.model.oracle import Rule
from tests.system.model.pivots.driver import PivotDriver
from tests.system.model.pivots.series_driver import SeriesDriver
from tests.system.model.provider import serve_providers
from tests.system.model.scenarios import Outage, Scenario
from tests.system.model.service import Service

_CONCURRENT_SCENARIOS, _CONCURRENT_SERIES = 20, 10
_IDLE_SWEEP_SECONDS = 30
_CACHE_SIZES = (1000, 2)
"""Of each worker process. The small one forces replays; with none, the SDK drops local activities under load."""

_SAGA_COLUMNS = {"saga": "id", "effect": "saga", "journal": "saga", "gate": "saga", "stall": "saga"}
_RETRY_FOREVER = RetryConfig(max_interval_millis=1000, max_elapsed_time_millis=None, max_retries=0)


@dataclass(frozen=True)
class Mutation:
    """Breaks the engine: SQL to run on the installed ledger, or a Python function that then returns False."""

    sql: str = ""
    disabled_predicate: str = ""


def _build_driver(client: Client, scenario: Scenario, servers: Servers) -> Driver:
    if not scenario.first.sagas[0].pivot:
        return Driver(client, scenario, servers)
    return (PivotDriver if scenario.first.shape == "one saga" else SeriesDriver)(client, scenario, servers)


async def run_scenarios(
    scenarios: Sequence[Scenario],
    servers: Description | DevServers,
    logs: Path,
    mutations: Sequence[Mutation] = (),
    *,
    processes: int = 1,
    keys: str = "",
    build_driver: Callable[[Client, Scenario, Servers], Driver] = _build_driver,
    inspect: Callable[[Client, ReplicatedLedger], Awaitable[None]] | None = None,
) -> list[Driver]:
    """Play the scenarios and let recovery finish.

    Args:
        scenarios: What to play.
        servers: The shared servers, or the test's own if a scenario crashes Temporal.
        logs: Receives the workers' logs, and violations as they occur.
        mutations: The faults to build into the engine.
        processes: How many worker processes serve every queue: one or two.
        keys: The encryption keys of all workers and clients.
        build_driver: Creates the caller and operator of a scenario.
        inspect: Awaited once the workers have stopped, while the ledger still runs.
    """
    own_servers = servers if isinstance(servers, DevServers) else None
    description = servers.description if isinstance(servers, DevServers) else servers
    address = description.services["temporal"].address
    namespace = "default" if own_servers else await new_namespace(address, "model")
    converter = EncryptionConfig.load(keys).configure_converter(pydantic_data_converter)
    client = await Client.connect(
        address, namespace=namespace, data_converter=converter, retry_config=_RETRY_FOREVER
    )
    with run_replicated_ledger(synchronous=True) as ledger:
        for mutation in (each for each in mutations if each.sql):
            ledger.primary.sql(mutation.sql)
        environment = {
            "PATH": os.environ["PATH"],
            "TEMPORAL_ADDRESS": address,
            "TEMPORAL_NAMESPACE": namespace,
            "RESCIND_LEDGER_DSN": ledger.dsn,
            "RESCIND_KEYS": keys,
            "MODEL_DISABLED_PREDICATES": " ".join(mutation.disabled_predicate for mutation in mutations),
        }
        deployment = _Deployment(client, own_servers, ledger, environment, logs)
        drivers = {each.name: build_driver(client, each, deployment) for each in scenarios}
        with count_exemptions(None if mutations else "scenarios"):
            await deployment.run(drivers, processes)
        if inspect:
            await inspect(client, ledger)
        return list(drivers.values())


def count_events(drivers: Sequence[Driver]) -> Counter[str]:
    """Count what really happened in a run."""
    effects = [effect for driver in drivers for effect in driver.provider.effects]
    counts = Counter[str](seen.outcome for driver in drivers for seen in driver.observations.values())
    counts["sagas"] = counts.total()
    counts["effects"] = len(effects)
    counts["compensations"] = sum(effect.removed_at is not None for effect in effects)
    counts["declined effects"] = sum(len(driver.provider.declined) for driver in drivers)
    counts["by a later release"] = sum(effect.removed_by_release > effect.call.release for effect in effects)
    counts["alerted sagas"] = sum(len(driver.provider.alerts) for driver in drivers)
    counts["unrepeated undos"] = sum(len(driver.provider.unrepeated) for driver in drivers)
    for driver in drivers:
        counts += driver.operator.accepted + driver.disruptions
    return counts


class _Deployment:
    def __init__(
        self,
        client: Client,
        servers: DevServers | None,
        ledger: ReplicatedLedger,
        environment: dict[str, str],
        logs: Path,
    ) -> None:
        self._client, self._ledger, self._environment, self._logs = client, ledger, environment, logs
        self._servers, self._database = servers, ledger.primary
        self._namespace_id = ""
        self._reader = Ledger(ledger.dsn, connections=1, keys=environment["RESCIND_KEYS"])
        self._release = 1
        self._all_processes = AsyncExitStack()
        self._workers: list[Process] = []
        self._outage_lock = asyncio.Lock()
        self._slots = asyncio.Semaphore(_CONCURRENT_SCENARIOS)
        self._series_slots = asyncio.Semaphore(_CONCURRENT_SERIES)
        self._running: set[Driver] = set()

    async def run(self, drivers: dict[str, Driver], processes: int) -> None:
        self._namespace_id = await fetch_namespace_id(self._client)
        providers = {name: driver.provider for name, driver in drivers.items()}
        async with (
            serve_providers(providers) as port,
            Service(drivers).build_worker(self._client),
            self._reader,
            self._all_processes,
        ):
            self._environment["MODEL_PROVIDER_PORT"] = str(port)
            await self._replace_workers(processes)
            async with asyncio.TaskGroup() as group:
                await self._sweep_during([group.create_task(self._play(each)) for each in drivers.values()])
            # A scenario that looks correct could still be damaged by a recovery that has not run yet.
            async with self._outage_lock:
                await until(lambda: self._is_recovery_idle(list(drivers.values())), within=STALL_SECONDS)
            async with asyncio.TaskGroup() as group:
                await self._sweep_during(
                    [group.create_task(each.wait_for_alerts()) for each in drivers.values()]
                )
            for driver in drivers.values():
                await driver.audit_ledger()

    async def fetch_saga(self, saga_id: str) -> SagaView | None:
        async with self._outage_lock, asyncio.timeout(STALL_SECONDS):
            while True:
                with suppress(LedgerUnavailable):  # the connection can predate an outage
                    return await self._reader.show(f"{self._namespace_id}/{saga_id}")
                await asyncio.sleep(0.2)

    async def list_sagas(self, prefix: str) -> list[str]:
        sagas = await self._reader.sagas(f"{self._namespace_id}/{prefix}", 100)
        return [saga.id.partition("/")[2] for saga in sagas]

    async def dump_rows(self, prefix: str) -> str:
        query = " union all ".join(
            f"select t::text from rescind.{table} as t where starts_with({column}, '{self._namespace_id}/{prefix}')"
            for table, column in _SAGA_COLUMNS.items()
        )
        return str(await asyncio.to_thread(self._database.sql, query))

    async def preview_resume(self, saga_id: str) -> ResumePreview:
        return await preview_resume(
            Server(self._client, "model"), self._reader, f"{self._namespace_id}/{saga_id}"
        )

    async def verify_journals(self, prefix: str) -> list[str]:
        verified = await self._reader.verify(f"{self._namespace_id}/{prefix}")
        return [difference.what for difference in verified.differences]

    async def _play(self, driver: Driver) -> None:
        async with self._series_slots if isinstance(driver, SeriesDriver) else self._slots:
            self._running.add(driver)
            await driver.run()
            self._running.remove(driver)
        with (self._logs / "scenarios.log").open("a") as log:
            # An alert that is missing now can still come with a later sweep.
            has_failed = any(violation.rule is not Rule.UNREPORTED for violation in driver.judge())
            log.write(f"{driver.describe()}\n\n" if has_failed else f"{driver.scenario.name} passed\n")

    async def _sweep_during(self, tasks: Sequence[asyncio.Task[None]]) -> None:
        """Sweep often only while a scenario waits for it, so that a restart can come before the sweeper.

        A scenario with an operator is swept from its start, so that sweeps race with its commit.
        """
        last, pause = time.monotonic(), 0.0
        while (await asyncio.wait(tasks, timeout=0.5))[1]:
            is_awaited = not self._running or any(
                driver.is_awaiting_recovery or driver.scenario.decisions for driver in self._running
            )
            if time.monotonic() > last + (pause if is_awaited else _IDLE_SWEEP_SECONDS):
                started = time.monotonic()
                with suppress(WorkflowFailureError):  # a sweep fails during an outage
                    await look_once(self._client, "model", Sweeping())
                last = time.monotonic()
                pause = min(2 * (last - started), _IDLE_SWEEP_SECONDS)  # leaves a busy machine to the sagas

    async def _is_recovery_idle(self, drivers: Sequence[Driver]) -> bool:
        with suppress(WorkflowFailureError):
            swept = await look_once(self._client, "model", Sweeping())
            return not swept.undoing and not any([await driver.has_running_undo() for driver in drivers])
        return False

    async def _start_worker(self, number: int) -> Process:
        settings = {"MODEL_RELEASE": str(self._release), "MODEL_CACHED_WORKFLOWS": str(_CACHE_SIZES[number])}
        log = self._logs / f"worker-{time.time_ns()}.log"
        process = Process(["-m", "tests.system.model.worker"], self._environment | settings, log)
        await self._all_processes.enter_async_context(process)
        await process.line("^workers started", within=STALL_SECONDS)
        return process

    async def _replace_workers(self, processes: int) -> None:
        await self._all_processes.aclose()  # sends SIGKILL
        self._workers = list(await asyncio.gather(*map(self._start_worker, range(processes))))

    async def cause_outage(self, outage: Outage) -> None:
        async with self._outage_lock:
            for driver in self._running:
                driver.provider.append_log(outage)
            match outage:
                case "deploy":
                    self._release += 1
                    await self._replace_workers(len(self._workers))
                case "worker kill":
                    for number, process in enumerate(self._workers):
                        await process.kill()
                        self._workers[number] = await self._start_worker(number)
                case "worker restart":
                    # Do not wait for the exit, which can need the call that is being held.
                    for number, process in enumerate(self._workers):
                        process.terminate()
                        self._workers[number] = await self._start_worker(number)
                case "database failover":
                    await asyncio.to_thread(self._ledger.fail_over)
                    self._database = self._ledger.standby
                case _:
                    await asyncio.to_thread(self._crash_servers, outage)

    def _crash_servers(self, outage: Outage) -> None:
        if outage != "temporal crash":
            self._database.kill()
        if outage != "database crash":
            assert self._servers, "the shared Temporal server must not be killed"
            temporal = self._servers.description.services["temporal"]
            process = temporal.process.process()
            assert process, f"Temporal exited by itself: {temporal.log.read_text()[-2000:]}"
            process.kill()
            self._servers.stop()
            self._servers.start()
        if outage != "temporal crash":
            self._database.start()
