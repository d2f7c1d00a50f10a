"""Two supervised workers, their network to the servers, and the disruptions of all three."""

import asyncio
import itertools
import json
import sys
import time
from collections import Counter, defaultdict
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Self

from tests.support.faults.process import Process, ProcessError
from tests.support.postgres_cluster import WORKER
from tests.support.real_servers import PASSWORD, USER
from tests.system.chaos.link import Link
from tests.system.chaos.schedule import LINK_FAULTS, PROVIDERS, SERVERS, WORKERS, Disruption
from tests.system.chaos.servers import Servers
from tests.system.field.proxy import FaultyProxy

_PROTOCOLS = dict(zip(PROVIDERS, ("postgres", "mongodb", "mysql", "s3"), strict=True))
_START_SECONDS = 120
_CALL_WAIT_SECONDS = 5
_SHUTDOWN_SECONDS = 60
"""How long the process manager waits between SIGTERM and SIGKILL."""


class Cluster:
    """A worker reaches each server through its own `Link`, and a provider also through one of the shared `proxies`.

    Use it as an async context manager. `events` counts what really happened, and `events.log` has the times.
    """

    def __init__(self, servers: Servers, saga: str, logs: Path) -> None:
        self.saga = saga
        self.events = Counter[str]()
        self.alerts_file = logs / "alerts.jsonl"
        self.proxies = {name: FaultyProxy(_PROTOCOLS[name], servers.ports[name]) for name in PROVIDERS}
        self._servers, self._logs = servers, logs
        self._links: dict[tuple[str, str], Link] = {}
        self._workers: dict[str, Process] = {}
        self._is_in_call = {worker: asyncio.Event() for worker in WORKERS}
        self._supervisors: list[asyncio.Task[None]] = []
        self._targets = defaultdict[object, asyncio.Lock](asyncio.Lock)
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        self.alerts_file.touch()
        async with AsyncExitStack() as stack:
            ports = self._servers.ports
            for name, proxy in self.proxies.items():
                ports[name] = (await stack.enter_async_context(proxy)).port
            for worker, server in itertools.product(WORKERS, SERVERS):
                link = Link(
                    ports[server], self._is_in_call[worker] if server in PROVIDERS else asyncio.Event()
                )
                self._links[worker, server] = await stack.enter_async_context(link)
            stack.push_async_callback(self.stop_workers)
            started = {worker: asyncio.Event() for worker in WORKERS}
            self._supervisors = [asyncio.create_task(self._supervise(*each)) for each in started.items()]
            for worker, is_started in started.items():
                await is_started.wait()
                await self._workers[worker].line("worker started", within=_START_SECONDS)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    def record(self, event: str, detail: object = "") -> None:
        self.events[event] += 1
        with (self._logs / "events.log").open("a") as log:
            log.write(f"{time.strftime('%X')} {event} {detail}\n")

    async def stop_workers(self) -> None:
        for supervisor in self._supervisors:
            supervisor.cancel()
        await asyncio.gather(*self._supervisors, return_exceptions=True)

    async def disrupt(self, disruption: Disruption) -> None:
        """Return once the disruption has healed. It overlaps with all others, except those of the same target."""
        if disruption.kind in LINK_FAULTS:
            target, apply = ("links", disruption.server), self._disrupt_links
        elif disruption.server:
            target, apply = disruption.server, self._crash_server
        else:
            target, apply = disruption.workers, self._disrupt_worker
        async with self._targets[target]:
            self.record(disruption.kind, disruption)
            await apply(disruption)
            self.record("healed", disruption)

    async def _disrupt_links(self, disruption: Disruption) -> None:
        links = [self._links[worker, disruption.server] for worker in disruption.workers]
        for link in links:
            link.set_fault(disruption.kind)
        await asyncio.sleep(disruption.seconds)
        for link in links:
            link.set_fault(None)

    async def _crash_server(self, disruption: Disruption) -> None:
        server = self._servers.by_name[disruption.server]
        await asyncio.to_thread(server.kill)
        await asyncio.sleep(disruption.seconds)
        await asyncio.to_thread(server.start)

    async def _disrupt_worker(self, disruption: Disruption) -> None:
        (name,) = disruption.workers
        worker = await self._wait_for_worker(name)
        self._is_in_call[name].clear()
        # A provider's response means that an effect may exist, but is not recorded yet.
        with suppress(TimeoutError):
            await asyncio.wait_for(self._is_in_call[name].wait(), _CALL_WAIT_SECONDS)
        if disruption.kind == "pause":
            worker.stop()
            await asyncio.sleep(disruption.seconds)
            worker.resume()
            return
        if disruption.kind == "restart":
            worker.terminate()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._wait_for_worker(name, other_than=worker), _SHUTDOWN_SECONDS)
        await worker.kill()
        await self._wait_for_worker(name, other_than=worker)

    async def _wait_for_worker(self, name: str, other_than: Process | None = None) -> Process:
        """Wait for a process that has started polling."""
        while (worker := self._workers[name]) is other_than or "worker started" not in worker.log:  # noqa: ASYNC110  (another process)
            await asyncio.sleep(0.5)
        return worker

    async def _supervise(self, name: str, is_started: asyncio.Event) -> None:
        """Restart a worker whenever it exits, as a process manager does. It exits if it starts without Temporal."""
        # An interpreter of its own has none of the tests' declarations or shortened waits.
        command = [sys.executable, "-m", "tests.system.chaos.worker", self.saga]
        for number in itertools.count(1):
            async with Process(
                command, self._build_environment(name), self._logs / f"{name}.{number}.log"
            ) as worker:
                self._workers[name] = worker
                is_started.set()
                while True:
                    with suppress(ProcessError):
                        self.record(
                            "worker exit", f"{name}.{number} with code {await worker.ended(within=0)}"
                        )
                        break
                    await asyncio.sleep(0.5)

    def _build_environment(self, worker: str) -> dict[str, str]:
        ports = {server: self._links[worker, server].port for server in SERVERS}
        return {
            **self._servers.environment,
            "TEMPORAL_ADDRESS": f"127.0.0.1:{ports['temporal']}",
            "RESCIND_LEDGER_DSN": f"postgresql://{WORKER}@127.0.0.1:{ports['ledger']}/postgres",
            "CHAOS_PROVIDERS": json.dumps({"ports": ports, "s3_user": USER, "s3_password": PASSWORD}),
            "CHAOS_ALERTS": str(self.alerts_file),
        }
