"""A worker serves the activities of plans and agents, but imports them only when one is used."""

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import RetryPolicy
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from rescind import Grade, Outcome, RecordState, RescindPlugin, Saga, ToolRefused, get_saga_report
from rescind._core.reconciliation._payloads import Answer
from rescind.agents._payloads import REDACT_ACTIVITY, RedactToolOutputInput
from rescind.plans import ExecutePlanInput, Plan, Step
from rescind.plans._payloads import VALIDATE_PLAN
from rescind.plans._replan_tool import REPLAN_TOOL, ReplanRequest
from rescind.reconciliation import reconciliation_id
from rescind.recovery import Sweeping, UndoSagaInput, start_undo
from tests.rescind.namespaces import new_namespace
from tests.rescind.plugin import plain_worker
from tests.rescind.plugin.plain_worker import CREATE, CreateItem, Item, ListLayers
from tests.rescind.recovery.conftest import look_once

pytestmark = pytest.mark.ci

OPTIONAL_LAYERS = {"agents", "cli", "console", "mcp", "parsing", "planner", "plans", "testing", "tools"}
STEP = Step(id="a", tool=CREATE.name)
REPLAN = ReplanRequest(after="b", error="refused", then="a", steps=[STEP])


@workflow.defn
class Replan:
    """Commits a saga with a replan step."""

    @workflow.run
    async def run(self) -> None:
        async with Saga() as saga:
            await saga.step(CREATE, Item())
            await saga.step(REPLAN_TOOL, REPLAN)
            await saga.commit()


@workflow.defn
class CallActivity:
    """Sends an activity to the plain worker, as the server may if several workers share a task queue."""

    @workflow.run
    async def run(self, name: str, params: Any) -> Any:
        return await workflow.execute_activity(
            name,
            params,
            task_queue="shop",
            start_to_close_timeout=timedelta(seconds=30),
            retry_policy=RetryPolicy(maximum_attempts=1),
        )


@pytest.fixture
async def client(stack_environment: dict[str, str], ledger_dsn: str) -> Client:
    """A client of a namespace in which only the plain worker's process runs the system worker."""
    address = stack_environment["TEMPORAL_ADDRESS"]
    plugin = RescindPlugin([CREATE], ledger=ledger_dsn, operations=False)
    return await Client.connect(address, namespace=await new_namespace(address, "layers"), plugins=[plugin])


@asynccontextmanager
async def run_plain_worker(client: Client, dsn: str) -> AsyncIterator[set[str]]:
    """Serve the queue `shop` from a new process, and yield the names of its activities."""
    arguments = (client.service_client.config.target_host, client.namespace, dsn, "shop")
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", plain_worker.__name__, *arguments, stdin=pipe, stdout=pipe
    )
    try:
        yield set((await process.stdout.readline()).decode().split())
    finally:
        process.kill()
        await process.communicate()


async def list_loaded_layers(client: Client) -> set[str]:
    return OPTIONAL_LAYERS & {*await client.execute_workflow(ListLayers.run, id="list", task_queue="shop")}


async def test_plain_worker_loads_no_optional_layer(client: Client, ledger_dsn: str) -> None:
    """Not for its start, a commit, a rollback, a sweep or a reconciliation."""
    async with run_plain_worker(client, ledger_dsn):
        reports = {}
        for end in ("commit", "fail", "stuck"):
            handle = await client.start_workflow(CreateItem.run, end, id=end, task_queue="shop")
            with suppress(WorkflowFailureError):
                await handle.result()
            reports[end] = await get_saga_report(handle)
        outcomes = [report.outcome for report in reports.values()]
        assert outcomes == [Outcome.COMPLETED, Outcome.UNDONE, Outcome.INCOMPLETE]
        assert (await look_once(client, "shop", Sweeping())).looked_at
        reconciliation = client.get_workflow_handle(reconciliation_id(reports["stuck"].saga))
        decision = {"step": "create#1", "who": "ada", "note": "still in use"}
        answer = await reconciliation.execute_update("waive", decision, result_type=Answer)
        assert answer.state is RecordState.RESOLVED
        await reconciliation.result()
        assert await list_loaded_layers(client) == set()


@pytest.mark.release
async def test_plain_worker_imports_a_layer_to_run_its_activities(client: Client, ledger_dsn: str) -> None:
    address = client.service_client.config.target_host
    caller = await Client.connect(address, namespace=client.namespace, data_converter=pydantic_data_converter)

    async def call(name: str, params: object) -> Any:
        return await caller.execute_workflow(
            CallActivity.run, args=[name, params], id=name, task_queue="call"
        )

    async with (
        run_plain_worker(client, ledger_dsn),
        Worker(
            caller, task_queue="call", workflows=[CallActivity], workflow_runner=UnsandboxedWorkflowRunner()
        ),
    ):
        step = {"saga": "plan/run", "epoch": 0, "step": "go_on#1", "seq": [1], "tool": REPLAN_TOOL.name}
        assert (await call("plan.go_on", step | {"request": REPLAN}))["state"] == RecordState.APPLIED
        assert await list_loaded_layers(client) & {"agents", "plans"} == {"plans"}
        assert (await call("plan.find_going_on", step))["state"] == RecordState.APPLIED
        assert (await call("plan.go_back", step | {"whole": False}))["grade"] == Grade.NOTHING
        assert (await call(VALIDATE_PLAN.name, ExecutePlanInput(plan=Plan(steps=[STEP]))))["stages"] == [
            ["a"]
        ]
        assert await call(REDACT_ACTIVITY, RedactToolOutputInput(said=[1, 2.5], longest=100)) == [1, 2.5]


@pytest.mark.release
async def test_plain_worker_has_every_activity_and_undoes_a_replanned_saga(
    client: Client, ledger_dsn: str
) -> None:
    options = {"activities": [plain_worker.list_layers], "workflow_runner": UnsandboxedWorkflowRunner()}
    async with Worker(client, task_queue="shop", workflows=[Replan], **options) as worker:
        functions = worker.config(active_config=True)["activities"]
        handle = await client.start_workflow(Replan.run, id="replan", task_queue="shop")
        await handle.result()
    async with run_plain_worker(client, ledger_dsn) as names:
        # Other tests have declared remote steps in this process.
        expected = {activity._Definition.must_from_callable(each).name for each in functions}
        assert names >= {name for name in expected if name.startswith(("rescind.", "plan."))}
        saga = f"replan/{handle.first_execution_run_id}"
        params = UndoSagaInput(saga=saga, who="ada", why="test", committed=True, task_queue="shop")
        report = await (await start_undo(client, params, join=False)).result()
    assert (report.outcome, {step.tool for step in report.steps}) == (
        Outcome.UNDONE,
        {CREATE.name, REPLAN_TOOL.name},
    )


async def test_tool_with_the_name_of_a_layers_tool_is_rejected(ledger_dsn: str) -> None:
    plugin = RescindPlugin([CREATE.model_copy(update={"name": REPLAN_TOOL.name})], ledger=ledger_dsn)
    with pytest.raises(ToolRefused, match="has this name"):
        plugin.configure_worker({"client": Client(None, plugins=[plugin])})
