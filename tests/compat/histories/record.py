"""Record the missing histories: `python -m tests.compat.histories.record`.

Delete a history to record it again, but only if no running workflow can still have the old one.
"""

import asyncio
import json
import os
import tempfile
import uuid
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

from temporalio.client import Client
from temporalio.worker import Worker

from embedded import Stack, environment
from embedded.scripted_model import Calls, calls, scripted_model
from rescind import RescindPlugin
from rescind._core.ledger._install import install
from rescind.agents import RunAgent, RunAgentInput
from rescind.ledger import Ledger
from rescind.planner import PlanRequest, planner_worker
from rescind.plans import ExecutePlan, ExecutePlanInput, ReplanOptions
from rescind.plans import Plan as PlanOfSteps
from rescind.reconciliation import reconciliation_id
from rescind.recovery import UndoSagaInput, start_undo
from tests.compat.histories import BASIC_HISTORIES, FOLDER, OTHER_HISTORIES, strip_local_paths
from tests.rescind.approvals.conftest import People
from tests.rescind.approvals.gated_workflows import Asking, AskPeople
from tests.rescind.child_workflows import WORKFLOWS as FAMILY
from tests.rescind.child_workflows import ChildSagaInput, MakeFamily, ParentSagaInput
from tests.rescind.sagas import Handle, Sagas, eventually, until
from tests.rescind.toy_workflows import WORKFLOWS, MakeThings, Plan
from tests.rescind.toy_world import TOOLS, WORLDS


async def success(sagas: Sagas) -> Handle:
    """Three steps, committed."""
    handle = await sagas.start(MakeThings.run, Plan(world="success", things=["a", "b", "c"]))
    await handle.result()
    return handle


async def undone(sagas: Sagas) -> Handle:
    """The third step is rejected, and the first two are undone."""
    WORLDS["undone"].plan["make c"] = ["refuse"]
    handle = await sagas.start(MakeThings.run, Plan(world="undone", things=["a", "b", "c"]))
    await sagas.failure(handle)
    return handle


async def cancelled_in_mid_unwind(sagas: Sagas) -> Handle:
    """A cancellation arrives while the second step is undone."""
    world = WORLDS["cancelled"]
    world.plan["make c"], world.plan["unmake b"] = ["refuse"], ["held"]
    handle = await sagas.start(MakeThings.run, Plan(world="cancelled", things=["a", "b", "c"]))
    await eventually(lambda: "unmake b" in world.log)
    await handle.cancel()
    world.release("unmake b")
    await sagas.failure(handle)
    return handle


async def waiting(sagas: Sagas) -> Handle:
    """The workflow waits for a signal after its second step."""
    handle = await sagas.start(MakeThings.run, Plan(world="waiting", things=["a", "b", "c"], wait=2))
    await eventually(lambda: "make b" in WORLDS["waiting"].log)

    async def is_waiting() -> bool:
        return [step["state"] for step in (await handle.query("rescind_report"))["steps"]] == ["applied"] * 2

    await until(is_waiting)
    return handle


async def in_doubt(sagas: Sagas) -> Handle:
    """The second step's outcome is unknown, and the first step is undone."""
    WORLDS["in_doubt"].plan["make b"] = ["lose_reply"]
    plan = Plan(world="in_doubt", things=["a", "b"], tool="toy.make_blind")
    handle = await sagas.start(MakeThings.run, plan)
    await sagas.failure(handle)
    return handle


async def quick(sagas: Sagas) -> Handle:
    """Like `undone`, but the steps are local activities."""
    WORLDS["quick"].plan["make c"] = ["refuse"]
    dsn = os.environ["RESCIND_LEDGER_DSN"]
    plugin = RescindPlugin(TOOLS, ledger=dsn, sweeping=None, operations=False, quick_steps=True)
    address = sagas.client.service_client.config.target_host
    client = await Client.connect(address, plugins=[plugin], identity="recorder")
    async with Worker(client, task_queue="quick", workflows=WORKFLOWS):
        plan = Plan(world="quick", things=["a", "b", "c"])
        handle = await sagas.start(MakeThings.run, plan, task_queue="quick")
        await sagas.failure(handle)
    return handle


async def reconciled(sagas: Sagas) -> Handle:
    """An operator marks an in-doubt step as absent."""
    return await _reconcile_as_absent(sagas, "reconciled")


async def _reconcile_as_absent(sagas: Sagas, world: str) -> Handle:
    WORLDS[world].plan["make a"] = ["lose_reply"]
    saga = await sagas.start(MakeThings.run, Plan(world=world, things=["a"], tool="toy.make_blind"))
    await sagas.failure(saga)
    handle = sagas.client.get_workflow_handle(reconciliation_id(_saga_id(saga)))
    await handle.execute_update("absent", {"step": "make_blind#1", "who": "anna", "note": "it is not there"})
    await handle.result()
    return handle


async def taken_back(sagas: Sagas) -> Handle:
    """The undo of a committed saga."""
    saga = await sagas.start(MakeThings.run, Plan(world="taken_back", things=["a", "b"]))
    await saga.result()
    params = UndoSagaInput(
        saga=_saga_id(saga), who="anna", why="regretted", committed=True, task_queue=sagas.task_queue
    )
    handle = await start_undo(sagas.client, params, join=True)
    await handle.result()
    return handle


async def plan_undone(sagas: Sagas) -> Handle:
    """The second of two dependent plan steps is rejected, and the first is undone."""
    WORLDS["plan_undone"].plan["make b"] = ["refuse"]
    make = {"tool": "toy.make_thing"}
    steps = [
        {"id": "a", "arguments": {"world": "plan_undone", "name": "a"}, **make},
        {"id": "b", "arguments": {"world": "plan_undone", "name": "b"}, "needs": ["a"], **make},
    ]
    params = ExecutePlanInput(plan=PlanOfSteps.model_validate({"steps": steps}))
    handle = await sagas.client.start_workflow(
        ExecutePlan.run, params, id=f"plan-{uuid.uuid4()}", task_queue=sagas.task_queue
    )
    await sagas.failure(handle)
    return handle


async def plan_went_on(sagas: Sagas) -> Handle:
    """A plan's second step is rejected. The model proposes a replan, which is approved."""
    WORLDS["plan_went_on"].plan["make b"] = ["refuse"]
    a, b, c = (
        {"id": name, "tool": "toy.make_thing", "arguments": {"world": "plan_went_on", "name": name}}
        for name in "abc"
    )
    plan = PlanOfSteps.model_validate({"goal": "make it", "steps": [a, b | {"needs": ["a"]}]})
    ask = PlanRequest(goal="make it", model="openai-chat:scripted", tools=["toy.make_thing"])
    with scripted_model() as model:
        os.environ.update(model.environment())
        model.answers = [{"steps": [c]}]
        async with planner_worker(sagas.client, TOOLS) as queue:
            params = ExecutePlanInput(plan=plan, continuing=ReplanOptions(ask=ask, task_queue=queue))
            handle = await sagas.client.start_workflow(
                ExecutePlan.run, params, id=f"plan-{uuid.uuid4()}", task_queue=sagas.task_queue
            )
            await People(handle).asked("go_on#1")
            await handle.execute_update("approve", {"step": "go_on#1", "who": "anna"})
            await handle.result()
    return handle


async def approved(sagas: Sagas) -> Handle:
    """An irreversible step is approved, and another step follows."""
    handle = await sagas.start(AskPeople.run, Asking(world="approved", before=["a"], after=["b"]))
    await People(handle).asked("tell_world#1")
    await handle.execute_update("approve", {"step": "tell_world#1", "who": "anna"})
    await handle.result()
    return handle


async def family(sagas: Sagas) -> Handle:
    """A child saga that waits for a signal between two steps."""
    parts = [ChildSagaInput(things=["b"], wait=True)]
    handle = await sagas.start(
        MakeFamily.run, ParentSagaInput(world="family", before=["a"], parts=parts, after=["c"])
    )
    await eventually(lambda: "b" in WORLDS["family"].things)
    await sagas.child(handle).signal("go")
    await handle.result()
    return handle


async def rejected(sagas: Sagas) -> Handle:
    """An approver rejects a step, and the previous step is undone. Both update RescindState."""
    handle = await sagas.start(AskPeople.run, Asking(world="rejected", before=["a"]))
    await People(handle).asked("tell_world#1")
    await handle.execute_update("reject", {"step": "tell_world#1", "who": "anna", "note": "too early"})
    await sagas.failure(handle)
    return handle


async def listed(sagas: Sagas) -> Handle:
    """Like `reconciled`, but with the RescindState search attribute."""
    return await _reconcile_as_absent(sagas, "listed")


async def agent(sagas: Sagas) -> Handle:
    """An agent rolls back to a savepoint and finishes with a different step."""

    def make(name: str) -> Calls:
        return calls(("toy-make_thing", {"world": "agent", "name": name, "padding": None}))

    with scripted_model() as model:
        os.environ.update(model.environment())
        model.answers = [
            make("a"),
            calls(("savepoint", {})),
            make("b"),
            calls(("undo_to", {"savepoint": "savepoint-1"})),
            make("c"),
            calls(("finish", {"summary": "done", "success": True})),
        ]
        async with planner_worker(sagas.client, TOOLS) as queue:
            params = RunAgentInput(
                goal="make it", model="openai-chat:scripted", tools=["toy.make_thing"], task_queue=queue
            )
            handle = await sagas.start(RunAgent.run, params)
            await handle.result()
    return handle


RUNS = (success, undone, cancelled_in_mid_unwind, waiting, in_doubt, quick)
OTHER_RUNS = (reconciled, taken_back, plan_undone, plan_went_on, approved, family, rejected, listed, agent)


def _saga_id(handle: Handle) -> str:
    return f"{handle.id}/{handle.first_execution_run_id}"


async def record() -> None:
    """Run each scenario that has no history, and save the history."""
    assert tuple(run.__name__ for run in RUNS) == BASIC_HISTORIES
    assert tuple(run.__name__ for run in OTHER_RUNS) == OTHER_HISTORIES
    missing = [run for run in (*RUNS, *OTHER_RUNS) if not (FOLDER / f"{run.__name__}.json").exists()]
    async with _start_environment() as sagas:
        for run in missing:
            handle = await run(sagas)
            history = (await handle.fetch_history()).to_json_dict()
            text = strip_local_paths(json.dumps(history, indent=1, sort_keys=True))
            (FOLDER / f"{run.__name__}.json").write_text(text + "\n")
            print(f"{run.__name__}: {len(history['events'])} events")  # noqa: T201  (a script)
            if run is waiting:
                await handle.terminate()


@asynccontextmanager
async def _start_environment() -> AsyncGenerator[Sagas]:
    with tempfile.TemporaryDirectory() as directory, Stack(directory, ui_port=0) as stack:
        variables = environment(stack.description)
        install(variables["RESCIND_LEDGER_ADMIN_DSN"], workers=["rescind_ledger_worker"])
        os.environ["RESCIND_LEDGER_DSN"] = variables["RESCIND_LEDGER_DSN"]
        plugin = RescindPlugin(TOOLS, sweeping=None)
        client = await Client.connect(variables["TEMPORAL_ADDRESS"], plugins=[plugin], identity="recorder")
        queue = str(uuid.uuid4())
        async with (
            Ledger(variables["RESCIND_LEDGER_DSN"], connections=2) as ledger,
            Worker(
                client, task_queue=queue, workflows=[*WORKFLOWS, *FAMILY, ExecutePlan, RunAgent, AskPeople]
            ),
        ):
            yield Sagas(client, ledger, queue)


if __name__ == "__main__":
    asyncio.run(record())
