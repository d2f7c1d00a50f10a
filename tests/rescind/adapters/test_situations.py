"""The same trouble for a saga by hand and for its calls in a saga's block, and what stands afterwards."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from temporalio.client import Client, WorkflowFailureError, WorkflowHandle

from tests.rescind.adapters import providers
from tests.rescind.adapters.congress import Guest
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import eventually

ALL = ["seat", "payment", "room", "badge", "mail"]
ALWAYS = 1000
REFUNDS = 5
"""Tries after which a refund is given up with Rescind; by hand it is tried for ever."""

SITUATIONS: dict[str, tuple[list[tuple[Any, ...]], tuple[list[str], str], tuple[list[str], str]]] = {
    "all goes well": ([], (ALL, "COMPLETED"), (ALL, "COMPLETED")),
    "the last call is declined": ([("mail", "decline")], ([], "ActivityError"), ([], "ActivityError")),
    "the printer declines": ([("badge", "decline")], ([], "ActivityError"), ([], "ActivityError")),
    "the charge's reply is lost once": ([("payment", "lose")], (ALL, "COMPLETED"), (ALL, "COMPLETED")),
    "the charge's reply is lost for ever": (
        [("payment", "lose", ALWAYS)],
        ([], "ActivityError"),
        ([], "ActivityError"),
    ),
    "the printer's reply is lost for ever": (
        [("badge", "lose", ALWAYS)],
        (["badge"], "ActivityError"),
        (["badge"], "UndoIncomplete"),
    ),
    "a charge is given up and acts late": (
        [("payment", "late"), ("payment", "decline")],
        (["payment"], "ActivityError"),
        ([], "ActivityError"),
    ),
    "a charge is given up and acts later than declared": (
        [("payment", "very late"), ("payment", "decline")],
        (["payment"], "ActivityError"),
        ([], "ActivityError"),  # the activity's thread shows that the call is still running
    ),
    "the refund fails three times": (
        [("mail", "decline"), ("undo payment", "away", 3)],
        ([], "ActivityError"),
        ([], "ActivityError"),
    ),
    "the refund fails for ever": (
        [("mail", "decline"), ("undo payment", "away", ALWAYS)],
        (["seat", "payment"], "RUNNING"),
        (["payment"], "UndoIncomplete"),
    ),
    "cancelled while the badge is printed": (
        [("badge", "slow")],
        (["badge"], "CancelledError"),
        ([], "CancelledError"),
    ),
    "terminated while the badge is printed": (
        [("badge", "slow")],
        (["seat", "payment", "room", "badge"], "TerminatedError"),
        ([], "TerminatedError"),
    ),
    "the worker is killed after the charge": ([("payment", "kill")], (ALL, "COMPLETED"), (ALL, "COMPLETED")),
}
"""What is planned, then what stands and how the workflow ends: by hand, and with Rescind."""

LATE = [each for each in SITUATIONS if "acts late" in each]


@asynccontextmanager
async def kept_alive(settings: dict[str, str]) -> AsyncIterator[None]:
    """A worker's process, started again whenever it dies."""

    async def keep() -> None:
        while True:
            process = await asyncio.create_subprocess_exec(
                sys.executable, "-m", "tests.rescind.adapters.worker", env=settings
            )
            try:
                await process.wait()
            finally:
                if process.returncode is None:
                    process.kill()
                    await process.wait()

    keeping = asyncio.create_task(keep())
    try:
        yield
    finally:
        keeping.cancel()
        await asyncio.gather(keeping, return_exceptions=True)


async def ended(handle: WorkflowHandle[Any, Any]) -> str:
    """How a workflow ends, by its outermost error."""
    try:
        await handle.result()
    except WorkflowFailureError as failed:
        return str(getattr(failed.cause, "type", None) or type(failed.cause).__name__)
    return "COMPLETED"


async def does_not_end(guest: str) -> str:
    """Wait until a refund has failed more often than any that is given up."""
    await eventually(lambda: providers.calls(guest, "undo payment") > REFUNDS, within=120)
    return "RUNNING"


async def in_trouble(client: Client, flow: str, situation: str) -> tuple[str, str]:
    """Run a workflow in a situation. Return its guest and how it ended."""
    guest = f"{flow}-{'-'.join(situation.split())}"
    for each in SITUATIONS[situation][0]:
        providers.plan(guest, *each)
    with providers.delay_slow_calls(guest):
        handle = await client.start_workflow(flow, Guest(guest, 2), id=guest, task_queue="congress")
        if situation.startswith(("cancelled", "terminated")):
            await eventually(lambda: providers.calls(guest, "badge") > 0, within=90)
            await (handle.cancel() if situation.startswith("cancelled") else handle.terminate())
        elif flow == "InviteByHand" and situation in LATE:
            await ended(handle)
    ends = [asyncio.ensure_future(each) for each in (ended(handle), does_not_end(guest))]
    (end, *_), others = await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
    for each in others:
        each.cancel()
    return guest, await end


@pytest.mark.release
@pytest.mark.timeout(600)
async def test_faults_are_undone_or_reported_unlike_in_hand_written_saga(
    stack_environment: dict[str, str], ledger_dsn: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With Rescind nothing is left where it can be told, and a person is told of the rest; by hand nobody is."""
    monkeypatch.setenv("PROVIDERS", str(tmp_path / "world.sqlite"))
    providers.build()
    address = stack_environment["TEMPORAL_ADDRESS"]
    namespace = await new_namespace(address, "congress")
    settings = stack_environment | {
        "PROVIDERS": os.environ["PROVIDERS"],
        "TEMPORAL_NAMESPACE": namespace,
        "RESCIND_LEDGER_DSN": ledger_dsn,
    }
    client = await Client.connect(address, namespace=namespace)
    flows = ("InviteByHand", "Invite")
    found: dict[tuple[str, str], tuple[str, str]] = {}

    async def run_situations(flow: str, situations: list[str]) -> None:
        for each in situations:
            found[flow, each] = await in_trouble(client, flow, each)

    calm = [each for each in SITUATIONS if "killed" not in each and each not in LATE]
    async with kept_alive(settings):
        # Few run at a time, so that a busy machine does not push healthy calls past their timeout.
        for flow in flows:
            await run_situations(flow, calm[:1])
        groups = (calm[1::2], calm[2::2], *([each] for each in LATE))
        await asyncio.gather(*(run_situations(flow, group) for flow in flows for group in groups))
        # Slow calls run in the worker's process, so they must have finished before it is killed.
        await eventually(
            lambda: all(
                providers.stands(guest) == SITUATIONS[each][1 + flows.index(flow)][0]
                for (flow, each), (guest, _) in found.items()
            ),
            within=90,
        )
        for flow in flows:
            await run_situations(flow, ["the worker is killed after the charge"])
    for number, flow in enumerate(flows):
        seen = {each: (providers.stands(found[flow, each][0]), found[flow, each][1]) for each in SITUATIONS}
        assert seen == {each: expected[1 + number] for each, expected in SITUATIONS.items()}
