"""A worker that is stopped in mid-call for longer than the step's time, and wakes when all is undone."""

import asyncio
import os
import uuid
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from temporalio.client import Client, WorkflowHandle
from temporalio.contrib.pydantic import pydantic_data_converter

from embedded.world import World, difference, snapshot
from rescind import RecordState, SagaState
from rescind.ledger import Ledger, SagaView, install
from tests.rescind.tools.fake_providers import connect_fake_providers
from tests.support.faults import Fault
from tests.support.faults.http_proxy import Dialect, HttpFaults
from tests.support.faults.http_wire import Answer
from tests.system.matrix.cells import Cell, Step, Trouble
from tests.system.matrix.fault_points import Point, points_of
from tests.system.matrix.harness import closed, start, strike, wake, worker
from tests.system.matrix.resources import Places, places_of
from tests.system.matrix.run import saga_view

pytestmark = pytest.mark.timeout(400)

CRM = Dialect({"change": "^PATCH /crm/orders/"}, Answer(422), Answer(429), Answer(503))
ORDER = f"woken-{uuid.uuid4().hex[:8]}"

CASES: list[tuple[str, Step | None]] = [("s3.create_bucket", Step.BUCKET)]
if os.environ.get("RESCIND_SOAK"):  # each case waits for more than a minute
    CASES += [("git.create_branch", Step.BRANCH), ("crm.set_status", None), ("postgres.migrate", Step.SCHEMA)]


@pytest.mark.parametrize(("tool", "step"), CASES)
async def test_resumed_after_the_undo(
    tool: str, step: Step | None, stack_environment: dict[str, str], tmp_path: Path
) -> None:
    """The provider rejects the late call, except for a bucket, and the saga is no longer reported as clean.

    Each tool has its own worker: a held call would time out while a busy machine brings other calls to their gates.
    """
    install(stack_environment["RESCIND_LEDGER_ADMIN_DSN"], workers=["rescind_ledger_worker"])
    client = await Client.connect(
        stack_environment["TEMPORAL_ADDRESS"], data_converter=pydantic_data_converter
    )
    cell = Cell(step or Step.BRANCH, Trouble.STOPPED, doomed=True, run="woken" if step else "woken-crm")
    places = places_of([cell], stack_environment, tmp_path, None)
    queue = f"woken-{tool}"
    async with AsyncExitStack() as resources:
        environment, points = await resources.enter_async_context(points_of([cell], places))
        point = points[cell.name]
        if step is None:
            environment["RESCIND_CRM_URL"], point = await resources.enter_async_context(
                crm(stack_environment)
            )
        before = await asyncio.to_thread(snapshot, places.environment)
        async with worker(environment, queue, tmp_path / "first.log") as first:
            handle = await (start(cell, client, queue) if step else order(client, queue))
            assert await strike(first, {tool: point}, stop=True) == {tool: ""}
            async with worker(environment, queue, tmp_path / "second.log"):
                assert (await closed(handle))[0] == "SagaUndone"
            assert await left(before, places) == []
            await wake(first, [point])
        remaining = await left(before, places)
        assert point.calls()[0].acted == bool(remaining) == (step is Step.BUCKET)
        assert all(cell.name in line for line in remaining)
    async with Ledger(stack_environment["RESCIND_LEDGER_DSN"], connections=1) as ledger:
        view = await view_of(ledger, client, handle)
    assert (view.state, doubtful(view)) == (SagaState.UNWINDING, [tool])


async def left(before: World, places: Places) -> list[str]:
    """How the world differs from before, but for what operations are told."""
    after = await asyncio.to_thread(snapshot, places.environment)
    return difference(before.model_copy(update={"mails": after.mails}), after)


def doubtful(view: SagaView) -> list[str]:
    """The tools of the effects that do not count as undone."""
    return [effect.tool for effect in view.effects if effect.state is RecordState.IN_DOUBT]


async def order(client: Client, queue: str) -> WorkflowHandle[Any, Any]:
    """The saga of an order whose customer Stripe does not know, so that its status goes back."""
    asked = {
        "order": ORDER,
        "customer": "cus_Nobody",
        "email": "nobody@example.com",
        "amount": 4200,
        "description": "A book",
    }
    return await client.start_workflow("FulfilOrder", asked, id=ORDER, task_queue=queue)


@asynccontextmanager
async def crm(stack: dict[str, str]) -> AsyncGenerator[tuple[str, Point]]:
    """The CRM's address by a way on which the first change of the order's status stands at a gate."""
    server = urlsplit(stack["RESCIND_CRM_URL"])
    async with (
        connect_fake_providers(stack) as sandbox,
        HttpFaults(f"http://{server.netloc}", CRM) as faults,
    ):
        await sandbox.enter_order(ORDER, "on_hold")
        await faults.plan("change", [Fault.HOLD])
        yield f"{faults.url}{server.path}", Point(faults, "change")


async def view_of(ledger: Ledger, client: Client, handle: WorkflowHandle[Any, Any]) -> SagaView:
    """What is on record of a saga."""
    view = await saga_view(ledger, client, f"{handle.id}/{handle.first_execution_run_id}")
    assert view
    return view
