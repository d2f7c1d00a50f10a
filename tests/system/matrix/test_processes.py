"""Workers that are killed during a call or an unwind, or suspended during a call until its saga has been undone."""

import asyncio
import os
import uuid
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from embedded.world import World, difference, snapshot
from rescind import RecordState, SagaState
from rescind._core.ledger._views import SagaView
from rescind.ledger import Ledger
from tests.rescind.sagas import Handle, until
from tests.rescind.tools.fake_providers import connect_fake_providers
from tests.support.faults import Fault
from tests.support.faults.http_proxy import Dialect, HttpFaults
from tests.support.faults.http_wire import Answer
from tests.system.harness import (
    STALL_SECONDS,
    connect,
    fetch_verified_saga,
    run_example_worker,
    wait_for_outcome,
)
from tests.system.matrix.cells import Cell, Step, Trouble
from tests.system.matrix.harness import Deployment, deploy
from tests.system.matrix.resources import places_of
from tests.workflows.business import new_order

pytestmark = pytest.mark.timeout(2 * STALL_SECONDS)

CRM = Dialect({"change": "^PATCH /crm/orders/"}, Answer(422), Answer(429), Answer(503))
SUSPENDED: list[tuple[str, Step | None]] = [("s3.create_bucket", Step.BUCKET)]
if os.environ.get("RESCIND_SOAK"):  # each case waits for more than a minute
    SUSPENDED += [
        ("git.create_branch", Step.BRANCH),
        ("crm.set_status", None),
        ("postgres.migrate", Step.SCHEMA),
    ]


@asynccontextmanager
async def deploy_alone(cell: Cell, stack: dict[str, str], folder: Path) -> AsyncGenerator[Deployment]:
    async with deploy(cell, places_of([cell], stack, folder, None), await connect(stack)) as deployment:
        yield deployment


async def take_snapshot(deployment: Deployment) -> World:
    return await asyncio.to_thread(snapshot, deployment.places.environment)


def list_undo_attempts(view: SagaView) -> list[str]:
    """Return the tool of each undo attempt, in order, except those that ended in a wait for the provider's delay."""
    tools, attempts = {effect.key: effect.tool for effect in view.effects}, []
    for line in view.journal:
        if line.event == "undo_begin" and "undo_try" in line.body["effect"]:
            attempts.append(tools[line.body["key"]])
        elif line.event == "undo_finish" and "undo_unmade" in line.body["effect"]:
            attempts.pop()
    return attempts


@pytest.mark.one_case
@pytest.mark.parametrize("fault", [Fault.HOLD, Fault.HANG_AFTER])
async def test_killed_in_mid_unwind(stack_environment: dict[str, str], tmp_path: Path, fault: Fault) -> None:
    """A worker with another hash seed continues in reverse order, and the repeated undo does no harm."""
    cell = Cell(Step.BUCKET, Trouble.NONE, doomed=True, run=f"unwind{fault.value.replace(' ', '')}")
    async with deploy_alone(cell, stack_environment, tmp_path) as deployment:
        before = await take_snapshot(deployment)
        await deployment.proxy.plan("delete bucket", [fault])
        handle = await deployment.start_saga()
        async with deployment.run_worker(PYTHONHASHSEED="1") as first:
            await deployment.proxy.held(STALL_SECONDS)
            await first.kill()
        async with deployment.run_worker(PYTHONHASHSEED="2"):
            assert (await wait_for_outcome(handle))[0] == "SagaUndone"
        view = await deployment.fetch_saga(handle)
        expected = ["ecs.deploy", "postgres.migrate", *["s3.create_bucket"] * 2, "git.create_branch"]
        assert (view.state, list_undo_attempts(view)) == (SagaState.CLOSED, expected)
        assert difference(before, await take_snapshot(deployment)) == []


@pytest.mark.trial
async def test_killed_during_each_call_of_an_order(stack_environment: dict[str, str], tmp_path: Path) -> None:
    """Each call has taken effect. Only the mail has no lookup, so its order is undone and the mail is in doubt."""
    client, queue = await connect(stack_environment), f"orders-{uuid.uuid4()}"
    async with (
        connect_fake_providers(stack_environment) as sandbox,
        Ledger(stack_environment["RESCIND_LEDGER_DSN"], connections=1) as ledger,
    ):
        orders = at_crm, at_stripe, at_mail = [await new_order(sandbox) for _ in range(3)]
        await sandbox.inject_fault("crm.change", "hang_after", contains=at_crm.order)
        await sandbox.inject_fault("stripe.create_invoice", "hang_after", contains=at_stripe.customer)
        await sandbox.inject_fault("mail.end", "hang_after", contains=at_mail.email)
        handles = [
            await client.start_workflow("FulfilOrder", order, id=order.order, task_queue=queue)
            for order in orders
        ]

        async def has_each_call_acted() -> bool:
            status = (await sandbox.order(at_crm.order))["status"]
            invoices, mails = await sandbox.invoices(at_stripe.customer), await sandbox.mails(at_mail.email)
            return status == "confirmed" and bool(invoices) and bool(mails)

        async with run_example_worker(stack_environment, queue, tmp_path / "first.log") as first:
            await until(has_each_call_acted, within=STALL_SECONDS)
            await first.kill()
        async with run_example_worker(stack_environment, queue, tmp_path / "second.log"):
            outcomes = [(await wait_for_outcome(handle))[0] for handle in handles]

        assert outcomes == ["COMPLETED", "COMPLETED", "UndoIncomplete"]
        done = ("confirmed", ["open"], 1, ["applied"] * 3)
        undone = ("on_hold", ["void"], 1, ["undone", "undone", "in_doubt"])
        for order, handle, expected in zip(orders, handles, (done, done, undone), strict=True):
            assert (
                (await sandbox.order(order.order))["status"],
                [invoice.status for invoice in await sandbox.invoices(order.customer)],
                len(await sandbox.mails(order.email)),
                [effect.state for effect in (await fetch_verified_saga(ledger, client, handle)).effects],
            ) == expected


@pytest.mark.trial
@pytest.mark.parametrize(("tool", "step"), SUSPENDED)
async def test_resumed_after_the_undo(
    tool: str, step: Step | None, stack_environment: dict[str, str], tmp_path: Path
) -> None:
    """The provider rejects the late call, except for a bucket, and the saga is no longer reported as clean."""
    cell = Cell(step or Step.BRANCH, Trouble.STOPPED, doomed=True, run="woken" if step else "woken-crm")
    async with deploy_alone(cell, stack_environment, tmp_path) as deployment, AsyncExitStack() as stack:
        handle = await (deployment.start_saga() if step else start_failing_order(deployment, stack))
        before = await take_snapshot(deployment)
        async with deployment.run_worker() as first:
            await deployment.proxy.held(STALL_SECONDS)
            first.stop()
            async with deployment.run_worker():
                assert (await wait_for_outcome(handle))[0] == "SagaUndone"
            assert difference(before, await take_snapshot(deployment)) == []
            await deployment.resume(first)
        remaining = difference(before, await take_snapshot(deployment))
        assert deployment.list_calls()[0].acted == bool(remaining) == (step is Step.BUCKET)
        assert all(cell.name in line for line in remaining)
        view = await deployment.fetch_saga(handle)
    in_doubt = [effect.tool for effect in view.effects if effect.state is RecordState.IN_DOUBT]
    assert (view.state, in_doubt) == (SagaState.UNWINDING, [tool])


async def start_failing_order(deployment: Deployment, stack: AsyncExitStack) -> Handle:
    """Move the deployment's gate to the CRM, and start an order whose customer Stripe does not know."""
    name, url = deployment.cell.name, urlsplit(deployment.environment["RESCIND_CRM_URL"])
    async with connect_fake_providers(deployment.environment) as sandbox:
        await sandbox.enter_order(name, "on_hold")
    crm = await stack.enter_async_context(HttpFaults(f"http://{url.netloc}", CRM))
    await crm.plan("change", [Fault.HOLD])
    deployment.proxy, deployment.operation = crm, "change"
    deployment.environment["RESCIND_CRM_URL"] = crm.url + url.path
    order = {
        "order": name,
        "customer": "cus_Nobody",
        "email": "nobody@example.com",
        "amount": 4200,
        "description": "A book",
    }
    return await deployment.client.start_workflow("FulfilOrder", order, id=name, task_queue=name)
