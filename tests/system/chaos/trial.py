"""Runs a schedule, waits for recovery, and collects the evidence about each order."""

import asyncio
import json
import math
import pprint
import random
import time
from collections import Counter, defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import ResetWorkflowExecutionRequest
from temporalio.client import Client
from temporalio.common import WorkflowIDReusePolicy
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.exceptions import WorkflowAlreadyStartedError
from temporalio.service import RPCError

from embedded.environment import only
from rescind import get_saga_report
from rescind.ledger import Ledger
from tests.support.postgres_cluster import WORKER
from tests.support.real_servers import PASSWORD, USER
from tests.system.chaos.cluster import Cluster
from tests.system.chaos.judge import Entry, Evidence, Verdict, judge
from tests.system.chaos.providers import Providers
from tests.system.chaos.schedule import ORDERS_PER_SECOND, Order, Schedule
from tests.system.chaos.servers import Servers, run_servers
from tests.system.field.proxy import Injection
from tests.system.harness import STALL_SECONDS

_POLL_SECONDS = 3
_SAGAS = """
    select split_part(s.id, '/', 2), saga_status(s), undo_grades(s.id),
        exists (select from history where saga = s.id and body #>> '{saga,state}' = 'sealed'),
        (select count(distinct body ->> 'key') from history where saga = s.id and recovered_by_lookup),
        (select count(distinct body ->> 'key') from history
         where saga = s.id and body #>> '{effect,state}' = 'in_doubt'),
        exists (select from effect as e where saga = s.id and is_unrepeated(e))
    from saga as s"""
_DOUBTED_ENTRIES = """
    select split_part(saga, '/', 2), at, event, body from history
    where body ->> 'key' in (select body ->> 'key' from history where body #>> '{effect,state}' = 'in_doubt')
    order by n"""
_UNCOMMITTED_SAGAS = """
    select split_part(s.id, '/', 2), saga_status(s) from saga as s where state not in ('committed', 'closed')"""


class Trial:
    """One run of a schedule. `start_trial` creates it."""

    def __init__(
        self,
        schedule: Schedule,
        servers: Servers,
        cluster: Cluster,
        providers: Providers,
        client: Client,
        logs: Path,
    ) -> None:
        self.providers, self.events = providers, cluster.events
        self._schedule, self._servers, self._cluster = schedule, servers, cluster
        self._client, self._logs = client, logs
        self._injections: dict[str, Injection] = {}
        self._statuses_at_reset: dict[str, str] = {}
        self._running = {order.name for order in schedule.orders}
        self._interruptions: dict[str, asyncio.Task[None]] = {}

    async def run(self) -> list[Evidence]:
        """Run the schedule, stop the workers once nothing is left for them to do, and return the evidence."""
        async with asyncio.TaskGroup() as group:
            for number, order in enumerate(self._schedule.orders):
                group.create_task(_call_after(number / ORDERS_PER_SECOND, self._place, order))
            for disruption in self._schedule.disruptions:
                group.create_task(_call_after(disruption.at, self._cluster.disrupt, disruption))
        healed_at = time.monotonic()
        await self._wait_for_recovery()
        await asyncio.gather(*self._interruptions.values())
        self.events["seconds to recover"] = round(time.monotonic() - healed_at)
        self._count_write_faults()
        evidence = [await self._read_workflow(order) for order in self._schedule.orders]
        await self._cluster.stop_workers()  # so that the ledger and the providers are read in the same state
        evidence = self.read_providers(await self._read_ledger(evidence))
        await self._save_unusual_orders(evidence)
        return evidence

    def read_providers(self, evidence: list[Evidence]) -> list[Evidence]:
        """Return the evidence with the providers' current records."""
        writes, lost = self.providers.read_writes(), self.providers.find_lost_addresses()
        return [
            replace(each, writes=writes.get(each.order.name, []), has_lost_address=each.order.name in lost)
            for each in evidence
        ]

    def read_alerts(self) -> dict[str, set[str]]:
        """Return the causes of the alerts about each order. Each alert of the sweeper is under a name of its own."""
        causes = defaultdict(set)
        for alert in map(json.loads, self._cluster.alerts_file.read_text().splitlines()):
            causes[alert["order"] or f"sweep at {alert['at']}"].update(alert["causes"])
        return causes

    async def _place(self, order: Order) -> None:
        async def on_arrival() -> None:
            if order.interruption:
                interruption = _call_after(order.delay, self._interrupt, order)
                self._interruptions[order.name] = asyncio.create_task(interruption)

        provider, fault = order.write_fault
        injection = self._injections[order.name] = Injection(fault, on_arrival)
        self._cluster.proxies[provider].injections[order.name] = injection
        with suppress(WorkflowAlreadyStartedError):  # Temporal crashed before it responded
            await _retry(
                lambda: self._client.start_workflow(
                    "Order",
                    args=[order.name, order.customer, order.ending, order.has_pivot],
                    id=order.name,
                    task_queue="orders",
                    id_reuse_policy=WorkflowIDReusePolicy.REJECT_DUPLICATE,
                )
            )

    async def _interrupt(self, order: Order) -> None:
        """Try once, as an operator would. The workflow may have closed, and Temporal may be down."""
        handle = self._client.get_workflow_handle(order.name)
        with suppress(RPCError):
            status = (await handle.describe()).status.name
            if order.interruption == "reset":
                await self._reset(order, status)
            elif status == "RUNNING":
                await (handle.cancel() if order.interruption == "cancel" else handle.terminate())
                self._cluster.record(order.interruption, order.name)

    async def _reset(self, order: Order, status: str) -> None:
        history = await self._client.get_workflow_handle(order.name).fetch_history()
        points = [
            e.event_id for e in history.events if e.HasField("workflow_task_completed_event_attributes")
        ]
        if not points:
            return
        request = ResetWorkflowExecutionRequest(
            namespace=self._client.namespace,
            workflow_execution=WorkflowExecution(workflow_id=order.name),
            workflow_task_finish_event_id=random.Random(order.name).choice(points),
            reason="chaos trial",
            request_id=f"reset-{order.name}",
        )
        self._statuses_at_reset[order.name] = status
        await self._client.workflow_service.reset_workflow_execution(request)
        self._running.add(order.name)
        self._cluster.record(
            "reset", f"{order.name}, {status}, to event {request.workflow_task_finish_event_id}"
        )

    async def _wait_for_recovery(self) -> None:
        """Wait for the backlog, and for the sweeper on its own schedule. What is left is judged as hung.

        A busy machine needs many minutes for the backlog of an outage, so the limit counts from the last progress.
        """
        fewest, progress_at = math.inf, time.monotonic()
        while pending := await self._find_pending_orders():
            if len(pending) < fewest:
                fewest, progress_at = len(pending), time.monotonic()
            if time.monotonic() > progress_at + STALL_SECONDS:
                return
            await asyncio.sleep(_POLL_SECONDS)

    async def _find_pending_orders(self) -> set[str]:
        """Return the orders that are still running or being recovered, or that have a fault still to come."""
        interrupting = {name for name, task in self._interruptions.items() if not task.done()}
        for name in sorted(self._running - interrupting):  # a reset can reopen a closed workflow
            if (await _retry(self._client.get_workflow_handle(name).describe)).close_time:
                self._running.remove(name)
        late = {
            name for name, each in self._injections.items() if each.has_arrived and not each.done.is_set()
        }
        alerts = self.read_alerts()
        recovering = {
            name
            for name, status in await self._query_ledger(_UNCOMMITTED_SAGAS)
            if status != "done" and not (status in ("stalled", "needs_a_person") and alerts[name])
        }
        interrupting |= {name for name, task in self._interruptions.items() if not task.done()}
        return self._running | interrupting | late | recovering

    def _count_write_faults(self) -> None:
        """Count a lost response or a late request only if the server answered, and so received the write."""
        for each in self._injections.values():
            self.events["lost request"] += each.fault.loses == "request" and each.has_arrived
            self.events["lost response"] += each.fault.loses == "response" and bool(each.response)
            self.events["late request"] += each.fault.late_seconds > 0 and bool(each.response)

    async def _read_workflow(self, order: Order) -> Evidence:
        handle = self._client.get_workflow_handle(order.name)
        description = await _retry(handle.describe)
        return Evidence(
            order,
            description.status.name,
            closed_at=description.close_time and description.close_time.timestamp(),
            status_at_reset=self._statuses_at_reset.get(order.name),
            report=await get_saga_report(handle) if self._cluster.saga == "rescind" else None,
        )

    async def _read_ledger(self, evidence: list[Evidence]) -> list[Evidence]:
        async with Ledger(self._servers.ledger.dsn(WORKER), connections=1) as ledger:
            assert not (await ledger.verify()).differences
        rows, alerts = await self._query_ledger(_SAGAS), self.read_alerts()
        assert max(Counter(name for name, *_ in rows).values(), default=1) == 1, "an order has several sagas"
        fields = ("status", "grades", "was_sealed", "recovered_steps", "doubted_steps", "has_unrepeated_undo")
        sagas = {name: dict(zip(fields, values, strict=True)) for name, *values in rows}
        for name, *entry in await self._query_ledger(_DOUBTED_ENTRIES):
            sagas[name].setdefault("doubted_entries", []).append(Entry(*entry))
        return [replace(e, alerts=alerts[e.order.name], **sagas.get(e.order.name, {})) for e in evidence]

    async def _query_ledger(self, query: str) -> list[Any]:
        return await asyncio.to_thread(self._servers.ledger.sql, "set search_path = rescind", query)

    async def _save_unusual_orders(self, evidence: list[Evidence]) -> None:
        """Keep the evidence, journal and history of each order that needs explaining. The servers' data is deleted."""
        for each in evidence:
            name, verdict = each.order.name, judge(each)
            is_ordinary = verdict in (Verdict.COMMITTED, Verdict.UNDONE) and not each.alerts
            if is_ordinary and not each.is_unverified and not each.doubted_steps:
                continue
            query = f"select at::text, event, body::text from journal where saga like '%/{name}/%' order by n"
            journal = map(" ".join, await self._query_ledger(query))
            (self._logs / f"{name}.txt").write_text("\n".join([verdict, pprint.pformat(each), *journal, ""]))
            history = await self._client.get_workflow_handle(name).fetch_history()
            (self._logs / f"{name}.history.json").write_text(history.to_json())


@asynccontextmanager
async def start_trial(schedule: Schedule, saga: str, logs: Path) -> AsyncGenerator[Trial]:
    """Start new servers, and workers for the saga `rescind` or `by-hand`."""
    async with AsyncExitStack() as stack:
        servers = stack.enter_context(run_servers(logs))
        stack.enter_context(only(servers.environment))  # for the checker's own clients
        providers = stack.enter_context(closing(Providers(servers.ports, USER, PASSWORD)))
        providers.create_schemas({order.customer for order in schedule.orders})
        cluster = await stack.enter_async_context(Cluster(servers, saga, logs))
        address = f"127.0.0.1:{servers.ports['temporal']}"
        client = await Client.connect(address, data_converter=pydantic_data_converter)
        yield Trial(schedule, servers, cluster, providers, client, logs)


async def _call_after(seconds: float, function: Callable[[Any], Awaitable[None]], argument: object) -> None:
    await asyncio.sleep(seconds)
    await function(argument)


async def _retry(call: Callable[[], Awaitable[Any]]) -> Any:
    """Repeat a call to Temporal until the server is back."""
    async with asyncio.timeout(STALL_SECONDS):
        while True:
            with suppress(RPCError):
                return await call()
            await asyncio.sleep(1)
