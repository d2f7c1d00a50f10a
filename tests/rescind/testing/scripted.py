"""A workflow that runs a script of activities, and activities with one mistake each. The shop is a dictionary."""

import asyncio
import uuid
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from temporalio import activity, workflow
from temporalio.common import RawValue, RetryPolicy
from temporalio.exceptions import ActivityError

from rescind import NON_RETRYABLE, Restoration, Saga, idempotency_key, undoable

ROWS = defaultdict(dict)
"""Each order's rows, by key."""

ACTIVITIES = []


def read_order(arguments):
    """An order's rows, with the debits as a balance."""
    rows = list(ROWS[arguments[0]].values())
    return {"rows": [row for row in rows if row != "debit"], "balance": 1000 - 100 * rows.count("debit")}


def define(name, function):
    async def run(order: str):
        return function(ROWS[order])

    ACTIVITIES.append(activity.defn(name=f"s_{name}")(run))
    return ACTIVITIES[-1]


def put(*rows):
    return lambda table: table.update({row: row for row in rows}) or "ok"


def append(row, key=lambda: uuid.uuid4().hex):
    return lambda table: table.update({key(): row}) or "ok"


def drop(*rows, result=None):
    def remove(table):
        for key in [key for key, row in table.items() if row.startswith(rows)]:
            del table[key]
        return result

    return remove


def find(row):
    return lambda order: "ok" if row in ROWS[order].values() else None


def declare(name, forward, undo, **options):
    """Declare a step that claims to be safe to repeat, which is the mistake of `debit` and `double_refund`."""
    claims = {"idempotent": True, "undo_idempotent": True, "creates": True}
    options = claims | {"refused": ["Declined"], "late_for": timedelta(0)} | options
    undoable(define(name, forward), undo=define(f"undo_{name}", undo), **options)


def write_receipt(table):
    table.setdefault("receipt", f"receipt {uuid.uuid4()} at {datetime.now(UTC)}")


def refund_by_credit(table):
    append("credit")(table) if "payment" not in table else table.pop("payment")


async def fail_slowly(order):
    """Fail within the timeout, but leave no time for a retry in the same attempt."""
    if idempotency_key() and ROWS[order]:
        await asyncio.sleep(3.5)
        raise ConnectionError("the search is down")


for row in ("stock", "payment", "parcel", "flight", "transfer", "train", "bus"):
    declare(row, put(row), drop(row), undo_if_unsure=True)
declare("receipt", write_receipt, drop("receipt"), undo_if_unsure=True)
declare("unclassified", put("payment"), drop("payment"), refused=())
declare("declines", put("payment"), drop("payment"), refused=(), rejected=NON_RETRYABLE)
declare("empty_undo", put("payment"), drop())
declare("wrong_row", put("payment"), drop("stock"))
declare("partial_undo", put("payment", "fee"), drop("payment"), lookup=find("payment"), lookup_by_key=False)
declare("claims_exact", put("payment"), drop(result=Restoration.exact()))
declare("residue", put("payment"), drop(result=Restoration.residue("kept")))
declare("debit", append("debit"), drop("debit"))
declare("blind_lookup", put("payment"), drop("payment"), lookup=lambda _: None, lookup_by_key=False)
declare("refuses_too_much", put("payment"), drop("payment"), refused=["ConnectionError"])
declare("double_refund", put("payment"), refund_by_credit)
declare("single_refund", put("payment"), refund_by_credit, undo_idempotent=False)
declare("unsafe_if_unsure", put("payment"), refund_by_credit, refused=(), undo_if_unsure=True)
declare("label", lambda table: put(f"label paid={'payment' in table}")(table), drop("label"))
declare("greedy_undo", put("payment"), drop("payment", "stock"))
declare(
    "slow_lookup",
    put("payment"),
    drop("payment"),
    lookup=fail_slowly,
    lookup_by_key=True,
    undo_timeout=timedelta(seconds=6),
)
define("untracked", put("payment"))
define("mail", put("mail"))
define("keyed", append("payment", idempotency_key))


async def call(order, name):
    name, _, queue = name.partition("@")
    await workflow.execute_activity(
        f"s_{name}",
        order,
        task_queue=queue or None,
        start_to_close_timeout=timedelta(seconds=20),
        retry_policy=RetryPolicy(maximum_attempts=2),
    )


async def run_steps(order, steps, saga):
    """Run names in order. `a&b` is concurrent, `a?` ignores a failure, and `a+b|c` falls back to `c`.

    With `||`, the fallback has no savepoint.
    """
    for step in steps:
        first, _, fallback = step.partition("|")
        if fallback:
            try:
                if fallback.startswith("|"):
                    await run_steps(order, first.split("+"), saga)
                else:
                    async with saga.savepoint():
                        await run_steps(order, first.split("+"), saga)
            except ActivityError:
                await run_steps(order, [fallback.lstrip("|")], saga)
        else:
            with suppress(*([ActivityError] if step.endswith("?") else [])):
                await asyncio.gather(*(call(order, name) for name in step.rstrip("?").split("&")))


async def run_script(order, script):
    """Run a script such as `a [b c] d`, with a saga in brackets. `[! ...]` commits finally, `[k: ...]` has a key."""
    for number, part in enumerate(script.replace("]", "[").split("[")):
        if number % 2 == 0:
            await run_steps(order, part.split(), None)
            continue
        key, _, steps = part.lstrip("!").rpartition(":")
        async with Saga(**({"key": key} if key else {})) as saga:
            await run_steps(order, steps.split(), saga)
            await saga.commit(final=part.startswith("!"))


@workflow.defn(sandboxed=False)
class Scripted:
    """Runs a script."""

    @workflow.run
    async def run(self, order: str, script: str) -> None:
        await run_script(order, script)


@workflow.defn(dynamic=True, sandboxed=False)
class DynamicScripted:
    """Runs its workflow type as a script."""

    @workflow.run
    async def run(self, args: Sequence[RawValue]) -> None:
        order = workflow.payload_converter().from_payload(args[0].payload, str)
        await run_script(order, workflow.info().workflow_type)
