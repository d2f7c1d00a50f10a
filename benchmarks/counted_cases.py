"""Counts what one saga costs in each case. `saga_counts` runs this module in a process for each version of Rescind."""

import asyncio
import json
import logging
import os
import statistics
import sys
from collections import Counter
from collections.abc import Callable, Generator, Sequence
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Literal, TypeAlias
from unittest.mock import patch

import psycopg
from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import Client, WorkflowHandle
from temporalio.runtime import MetricBuffer, Runtime, TelemetryConfig

from benchmarks.bytecodes import BytecodeCounter
from benchmarks.order_workflows import OrdersByHand, OrdersWithUndoable
from benchmarks.payments import Payments, PaymentsByHand, PaymentsWithPivot
from benchmarks.sql_instructions import Recording, Statement, count_instructions, has_valgrind
from benchmarks.variants import (
    TemporalVariant,
    Workload,
    connect_with_defaults,
    connect_with_plugin,
    connect_without_plugin,
)
from benchmarks.workloads import (
    PROVIDER_CALLS,
    STEP_COUNT,
    ByHand,
    WithHandler,
    WithTools,
    WithUndoable,
    WorkloadInput,
)
from rescind._core._timings import TIMINGS
from rescind.ledger import install

Counts: TypeAlias = dict[str, int]
"""What one saga cost, by the name of the measure."""

MEASURES = ("Bytecodes", "RPCs", "Actions", "History bytes", "Ledger calls", "SQL instructions")

_SAMPLES = 3
_REPLAYS = 2
_EVICTION_SECONDS = 0.1
"""A worker removes a finished run from its cache after the client has the result."""

_PERIODS = (
    "client_poll_seconds",
    "failover_poll_seconds",
    "gauge_interval_seconds",
    "max_workflow_task_seconds",
    "min_stranded_check_seconds",
    "route_refresh_seconds",
)
"""A worker's periodic work depends on the time that passes, so a busy machine would add more of it to each saga."""


@dataclass(frozen=True)
class Case:
    """A workflow and the way in which it is run. `converter` is the plugin's payload converter alone."""

    workflow: Workload
    client: Literal["defaults", "converter", "plugin", "quick"] = "plugin"
    local: bool = False
    lock: bool = False
    final: bool = False
    fails: bool = False

    async def connect(self) -> Client:
        """Return the case's client."""
        if self.client == "defaults":
            return await connect_with_defaults()
        if self.client == "converter":
            return await connect_without_plugin()
        return await connect_with_plugin(quick=self.client == "quick")


_WITH_BOTH_OUTCOMES = {
    "Hand-written": Case(ByHand, "converter"),
    "`Tool`": Case(WithTools),
    "`undoable`": Case(WithUndoable),
    "Quick `Tool`": Case(WithTools, "quick"),
    "Local `undoable`": Case(WithUndoable, "quick", local=True),
    "4 kB, hand-written": Case(OrdersByHand, "defaults"),
    "4 kB, hand-written with the plugin": Case(OrdersByHand),
    "4 kB, `undoable`": Case(OrdersWithUndoable),
    "Payments, hand-written": Case(PaymentsByHand, "converter"),
    "Payments": Case(Payments),
    "Quick payments": Case(Payments, "quick", local=True),
}
CASES = {
    f"{title}, {outcome}": replace(case, fails=fails)
    for title, case in _WITH_BOTH_OUTCOMES.items()
    for outcome, fails in (("committed", False), ("rolled back", True))
} | {
    "Signal handler, committed": Case(WithHandler),
    "`final=True`, committed": Case(WithUndoable, final=True),
    "Payments with a pivot, committed": Case(PaymentsWithPivot),
    "Payments with a lock, committed": Case(Payments, lock=True),
}


def count_actions(history: Sequence[HistoryEvent]) -> int:
    """Return what Temporal Cloud bills for the kinds of event that these workflows have.

    The rules are at https://docs.temporal.io/cloud/actions. The local activities of a workflow task are one Action,
    and the search attribute that `workflow.patched` sets is free.
    """
    billed = ("workflow_execution_started", "activity_task_scheduled", "timer_started")
    actions, tasks_with_local_activities = 0, set[int]()
    for event in history:
        actions += any(event.HasField(f"{kind}_event_attributes") for kind in billed)  # type: ignore[arg-type]  # the stubs list every name
        attributes = event.upsert_workflow_search_attributes_event_attributes.search_attributes
        actions += any(name != "TemporalChangeVersion" for name in attributes.indexed_fields)
        marker = event.marker_recorded_event_attributes
        if marker.marker_name == "core_local_activity":
            tasks_with_local_activities.add(marker.workflow_task_completed_event_id)
    return actions + len(tasks_with_local_activities)


def count_bytes(history: Sequence[HistoryEvent], identity: str) -> int:
    """Return a history's size without what differs between machines: the worker's name, and folders in tracebacks."""
    data = b"".join(event.SerializeToString() for event in history)
    for text in (identity, *sorted(sys.path, key=len, reverse=True)):
        data = data.replace(text.encode(), b"")
    return len(data)


@contextmanager
def _record_statements() -> Generator[list[Statement]]:
    """Yield the statements that this process sends to PostgreSQL during the block."""
    statements: list[Statement] = []
    execute: Callable[..., Any] = psycopg.AsyncConnection[Any].execute

    def record(connection: object, query: object, params: object = None, **options: object) -> Any:
        statements.append((query, params))
        return execute(connection, query, params, **options)

    with patch.object(psycopg.AsyncConnection, "execute", record):
        yield statements


class Meter:
    """Counts the work of this process, which runs the worker and its client. Create it before any client."""

    def __init__(self) -> None:
        self._bytecodes, self._metrics = BytecodeCounter(), MetricBuffer(100_000)
        self.recordings: dict[str, Recording] = {}
        Runtime.set_default(Runtime(telemetry=TelemetryConfig(metrics=self._metrics)))

    async def count_case(self, title: str) -> tuple[Counts, Counter[str]]:
        """Return the counts of one saga, and its bytecodes by call stack."""
        case = CASES[title]
        queue = f"count-{os.getpid():07}-{list(CASES).index(title):02}"  # its length shows in the history
        variant = TemporalVariant(
            queue, await case.connect(), case.workflow, local=case.local, lock=case.lock, final=case.final
        )
        async with AsyncExitStack() as stack:
            with _record_statements() as warm_up:  # opens the connections and fills the caches
                await stack.enter_async_context(variant.run_worker())
                await _run_saga(variant, case)
            counted = [await self._count_calls(variant, case) for _ in range(_SAMPLES)]
            traces = [await self._count_bytecodes(variant, case) for _ in range(_SAMPLES)]
        samples = [counts for counts, _ in counted]
        self.recordings[title] = Recording(warm_up, [statements for _, statements in counted[:_REPLAYS]])
        stacks = min(traces, key=Counter[str].total)  # a wait that is split in two only adds work
        medians = {name: statistics.median_low(each[name] for each in samples) for name in samples[0]}
        return {"Bytecodes": stacks.total(), **medians}, stacks

    async def _count_bytecodes(self, variant: TemporalVariant, case: Case) -> Counter[str]:
        with self._bytecodes.count() as stacks:
            await _run_saga(variant, case)
        return stacks

    async def _count_calls(self, variant: TemporalVariant, case: Case) -> tuple[Counts, list[Statement]]:
        self._metrics.retrieve_updates()
        with _record_statements() as statements:
            handle = await _run_saga(variant, case)
        names = [update.metric.name for update in self._metrics.retrieve_updates()]
        history = (await handle.fetch_history()).events
        return {
            "RPCs": names.count("temporal_request") + names.count("temporal_long_request"),
            "Actions": count_actions(history),
            "History bytes": count_bytes(history, variant.client.identity),
            "Ledger calls": len(statements),
        }, statements


async def _run_saga(variant: TemporalVariant, case: Case) -> WorkflowHandle[Any, None]:
    """Run one saga, and raise unless the provider received exactly the planned calls."""
    PROVIDER_CALLS.clear()
    handle = await variant.execute(WorkloadInput(seconds=0, fails=case.fails))
    await asyncio.sleep(_EVICTION_SECONDS)
    if (PROVIDER_CALLS["forward"], PROVIDER_CALLS["undo"]) != (STEP_COUNT, (STEP_COUNT - 1) * case.fails):
        raise RuntimeError(f"{case} made the calls {PROVIDER_CALLS}, so nothing was counted")
    return handle


async def main(output: str, *titles: str) -> None:
    """Install this version's ledger, and write each case's counts and stacks to the file `output`."""
    logging.disable(logging.ERROR)
    install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["rescind_ledger_worker"])
    for name in _PERIODS:
        if hasattr(TIMINGS, name):  # an earlier release lacks some
            setattr(TIMINGS, name, 3600)
    meter = Meter()
    results = {title: await meter.count_case(title) for title in titles}
    if has_valgrind():
        for title, count in count_instructions(
            meter.recordings, os.environ["RESCIND_LEDGER_ADMIN_DSN"]
        ).items():
            results[title][0]["SQL instructions"] = count
    await asyncio.to_thread(Path(output).write_text, json.dumps(results))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
