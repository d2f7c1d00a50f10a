"""Compare serial sagas, declared locks and no locks under heavy contention: `python -m benchmarks.isolation`.

In each round, 16 sagas each set two of four records to one of three statuses, and 30% of them then fail. A record is
wrong unless it ends with the status of the last committed saga that set it. It is unreported if no step on it is stuck.
"""

import argparse
import asyncio
import logging
import os
import random
import tempfile
import time
import uuid
from collections import Counter

from temporalio.client import Client, WorkflowFailureError
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from benchmarks.shared_records import INITIAL, RECORDS, SET_STATUS, Change, ChangeRecords
from rescind import RescindPlugin
from rescind._core.protocol._states import OUTSTANDING_STATES
from rescind.ledger import Ledger, install
from rescind_dev import DevServers, settings

MODES = ("serial", "declared locks", "no locks")
COLUMNS = ("healthy", "committed", "escalated", "wrong records", "unreported", "milliseconds")
SAGAS_PER_ROUND = 16
TASK_QUEUE = "isolation"


def plan_round(number: int, *, lock: bool) -> list[Change]:
    """Return the same workload for each mode, on fresh records."""
    rng, prefix = random.Random(number), uuid.uuid4().hex
    records = [f"{prefix}-{letter}" for letter in "abcd"]
    first = number * SAGAS_PER_ROUND
    return [
        Change(
            saga=f"{prefix}-{index}",
            records=rng.sample(records, 2),
            status=rng.choice([INITIAL, "held", "paid"]),
            fails=index % 10 in (1, 4, 7),
            lock=lock,
        )
        for index in range(first, first + SAGAS_PER_ROUND)
    ]


async def run_round(client: Client, ledger: Ledger, mode: str, number: int) -> Counter[str]:
    """Run one round and count its outcomes by column."""
    changes = plan_round(number, lock=mode == "declared locks")
    slots = asyncio.Semaphore(1 if mode == "serial" else SAGAS_PER_ROUND)
    started = time.monotonic()
    outcomes = await asyncio.gather(*(_run_saga(client, change, slots) for change in changes))
    counts = Counter(outcomes)
    counts["milliseconds"] = round(1000 * (time.monotonic() - started))
    counts["healthy"] = sum(not change.fails for change in changes)
    by_saga = {change.saga: outcome for change, outcome in zip(changes, outcomes, strict=True)}
    reported = await _list_reported_records(
        ledger, [saga for saga in by_saga if by_saga[saga] == "escalated"]
    )
    for name in {name for change in changes for name in change.records}:
        committed = [status for saga, status in RECORDS[name].requests if by_saga[saga] == "committed"]
        if RECORDS[name].status != [INITIAL, *committed][-1]:
            counts["wrong records"] += 1
            counts["unreported"] += name not in reported
    return counts


async def _run_saga(client: Client, change: Change, slots: asyncio.Semaphore) -> str:
    async with slots:
        try:
            await client.execute_workflow(ChangeRecords.run, change, id=change.saga, task_queue=TASK_QUEUE)
        except WorkflowFailureError as error:
            is_undone = isinstance(error.cause, ApplicationError) and error.cause.type == "SagaUndone"
            return "undone" if is_undone else "escalated"
    return "committed"


async def _list_reported_records(ledger: Ledger, workflow_ids: list[str]) -> set[str]:
    views = [await ledger.show((await ledger.sagas_of(workflow_id))[0].id) for workflow_id in workflow_ids]
    requests = [
        step.request for view in views if view for step in view.effects if step.state in OUTSTANDING_STATES
    ]
    return {str(request["record"]) for request in requests if isinstance(request, dict)}


async def print_comparison(rounds: int) -> None:
    """Alternate the modes, so that a change in the machine's load affects all of them."""
    client = await Client.connect(
        os.environ["TEMPORAL_ADDRESS"], plugins=[RescindPlugin([SET_STATUS], sweeping=None)]
    )
    totals = {mode: Counter[str]() for mode in MODES}
    async with (
        Worker(client, task_queue=TASK_QUEUE, workflows=[ChangeRecords]),
        Ledger(os.environ["RESCIND_LEDGER_DSN"], connections=1) as ledger,
    ):
        await run_round(client, ledger, "serial", 0)  # warm up
        for number in range(rounds):
            for mode in MODES:
                totals[mode] += await run_round(client, ledger, mode, number)
    print(f"| mode | {' | '.join(COLUMNS)} | relative to serial |\n|---{'|---:' * (len(COLUMNS) + 1)}|")
    for mode, counts in totals.items():
        ratio = counts["milliseconds"] / totals["serial"]["milliseconds"]
        print(f"| {mode} | {' | '.join(str(counts[column]) for column in COLUMNS)} | {ratio:.2f} |")


def main() -> None:
    """Start temporary servers and print the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10, help="rounds per mode")
    rounds = parser.parse_args().rounds
    logging.disable(logging.CRITICAL)  # each planned failure and conflict is logged
    with tempfile.TemporaryDirectory(prefix="isolation-") as folder, DevServers(folder, ui_port=0) as stack:
        os.environ.update(settings(stack.description))
        install(os.environ["RESCIND_LEDGER_ADMIN_DSN"], workers=["rescind_ledger_worker"])
        asyncio.run(print_comparison(rounds))


if __name__ == "__main__":
    main()
