"""Measure steps per second behind a slow ledger: `python -m benchmarks.overload`.

All sagas start at once on a worker with default settings, while a loopback proxy delays each response of the ledger.
A step needs two statements, which gives the rate that the connections allow. After the measurement the delay ends and
the sagas finish. Exits with 1 if the rate misses the target, or any saga was rolled back or escalated.
"""

import argparse
import asyncio
import os
import sys
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from temporalio.client import Client, WorkflowFailureError
from temporalio.worker import Worker

from benchmarks.variants import run_durable_servers
from benchmarks.workloads import (
    PROVIDER_CALLS,
    STEP_COUNT,
    WORK_TOOL,
    WithTools,
    WorkloadInput,
    bare_unwork,
    bare_work,
)
from rescind import RescindPlugin

TARGET_RATIO = 0.8

_CONNECTIONS = 8
_STATEMENTS_PER_STEP = 2
_WARM_UP_SECONDS = 10
_CONCURRENT_STARTS = 50
_TASK_QUEUE = "overload"

_COUNT_FAULTS_SQL = """
select count(distinct saga) filter (where event in ('undo_begin', 'unwind')),
       (select count(*) from rescind.effect where stage = 'unresolved')
from rescind.journal
"""


@dataclass
class SlowLedger:
    """A proxy of the ledger that holds back each response for `delay` seconds."""

    dsn: str = ""
    delay: float = 0


@asynccontextmanager
async def run_proxy(dsn: str) -> AsyncGenerator[SlowLedger]:
    """Run a proxy of the local database at `dsn`, at first without a delay."""
    proxy, port = SlowLedger(), str(conninfo_to_dict(dsn)["port"])

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, is_response: bool) -> None:
        with closing(writer), suppress(OSError):
            while data := await reader.read(1 << 16):
                await asyncio.sleep(proxy.delay if is_response else 0)
                writer.write(data)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        responses, requests = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(
            relay(reader, requests, is_response=False), relay(responses, writer, is_response=True)
        )

    with closing(await asyncio.start_server(serve, "127.0.0.1", 0)) as server:
        proxy.dsn = make_conninfo(dsn, port=server.sockets[0].getsockname()[1])
        yield proxy


async def run_sagas(client: Client, name: str, count: int, steps: int, started: asyncio.Event) -> int:
    """Start `count` sagas, set `started`, and return the number of workflows that failed."""
    params, limit = WorkloadInput(seconds=0.05, steps=steps), asyncio.Semaphore(_CONCURRENT_STARTS)

    async def start(number: int) -> str:
        async with limit:
            await client.start_workflow(WithTools.run, params, id=f"{name}-{number}", task_queue=_TASK_QUEUE)
        return f"{name}-{number}"

    workflow_ids, failures = await asyncio.gather(*map(start, range(count))), 0
    started.set()
    for workflow_id in workflow_ids:
        try:
            await client.get_workflow_handle(workflow_id).result()
        except WorkflowFailureError:
            failures += 1
    return failures


async def measure_rate(seconds: float) -> float:
    """Return the provider calls per second. The final count shows whether each call was one step."""
    await asyncio.sleep(_WARM_UP_SECONDS)
    started, earlier = time.monotonic(), PROVIDER_CALLS["forward"]
    await asyncio.sleep(seconds)
    return (PROVIDER_CALLS["forward"] - earlier) / (time.monotonic() - started)


async def run_benchmark(sagas: int, steps: int, delay: float, seconds: float) -> bool:
    """Print the results, and return whether they meet the targets."""
    possible, started = _CONNECTIONS / (_STATEMENTS_PER_STEP * delay), asyncio.Event()
    async with run_proxy(os.environ["RESCIND_LEDGER_DSN"]) as proxy:
        plugin = RescindPlugin([WORK_TOOL], ledger=proxy.dsn, ledger_connections=_CONNECTIONS)
        client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[plugin])
        activities = [bare_work, bare_unwork]
        async with Worker(client, task_queue=_TASK_QUEUE, workflows=[WithTools], activities=activities):
            await run_sagas(client, "warm-up", _CONNECTIONS, 1, asyncio.Event())
            PROVIDER_CALLS.clear()
            proxy.delay = delay
            running = asyncio.create_task(run_sagas(client, "saga", sagas, steps, started))
            await started.wait()
            rate = await measure_rate(seconds)
            print(
                f"Steps per second: {rate:.1f} of {possible:.1f}, a ratio of {rate / possible:.2f}",
                flush=True,
            )
            proxy.delay = 0
            failures = await running
    with psycopg.connect(os.environ["RESCIND_LEDGER_ADMIN_DSN"]) as database:
        [(rollbacks, escalations)] = database.execute(_COUNT_FAULTS_SQL).fetchall()
    repeats = PROVIDER_CALLS["forward"] - sagas * steps
    print(
        f"Failed: {failures}, rolled back: {rollbacks}, escalated: {escalations}, repeated calls: {repeats}"
    )
    return rate >= TARGET_RATIO * possible and not any((failures, rollbacks, escalations, repeats))


def main() -> None:
    """Run the benchmark on new servers."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sagas", type=int, default=1_000)
    parser.add_argument("--steps", type=int, default=STEP_COUNT, help="steps of each saga")
    parser.add_argument("--delay", type=float, default=0.3, help="seconds added to each statement")
    parser.add_argument("--seconds", type=float, default=40, help="length of the measurement")
    options = parser.parse_args()
    with run_durable_servers():
        is_met = asyncio.run(run_benchmark(options.sagas, options.steps, options.delay, options.seconds))
    sys.exit(0 if is_met else 1)


if __name__ == "__main__":
    main()
