"""The sweeper takes back what no workflow takes back any more, each once, and leaves everything else alone."""

import asyncio
import logging
import uuid
from collections.abc import AsyncIterator
from datetime import timedelta
from typing import Any

import pytest
from temporalio import workflow
from temporalio.api.common.v1 import WorkflowExecution
from temporalio.api.workflowservice.v1 import DeleteWorkflowExecutionRequest, DescribeNamespaceRequest
from temporalio.client import (
    Client,
    DescribeWorkflowInput,
    Interceptor,
    OutboundInterceptor,
    WorkflowExecutionDescription,
    WorkflowExecutionStatus,
    WorkflowHandle,
)
from temporalio.service import RPCError, RPCStatusCode
from temporalio.worker import Worker

from rescind import Catalogue, Saga, SagaState
from rescind._core.contract._models import Repeat
from rescind._core.reconciliation._alerts import AlertConfig
from rescind._core.recovery._sweep_activity import Sweeper
from rescind._core.recovery._sweep_workflow import SweepInput, SweepResult
from rescind._core.worker._runtime import WorkerRuntime
from rescind.ledger import EffectAddress, Ledger
from rescind.recovery import Sweeping
from tests.rescind.recovery.bank import Account
from tests.rescind.recovery.conftest import Look as LookOnce
from tests.rescind.recovery.conftest import Undo
from tests.rescind.recovery.deployment import Deployment, list_charges
from tests.rescind.sagas import Handle, Sagas, eventually, until
from tests.rescind.toy_workflows import BROKEN, MakeThings, MakeWithBug, Plan
from tests.rescind.toy_world import MAKE_THING, TOOLS, MakeThing, World

pytestmark = pytest.mark.usefixtures("toy_worker")


def name(handle: Handle) -> str:
    """The saga's workflow id and first run id."""
    return f"{handle.id}/{handle.first_execution_run_id}"


async def started(sagas: Sagas, world: World) -> Handle:
    """A saga that has made two of three things, and waits."""
    plan = Plan(world=world.name, things=["a", "b", "c"], wait=2)
    handle = await sagas.start(MakeThings.run, plan)
    await eventually(lambda: len(world.things) == 2)
    return handle


async def ended(sagas: Sagas, handle: Handle) -> SagaState:
    """Wait for the undo that was started for a saga, and answer with the saga's state."""
    await sagas.client.get_workflow_handle(f"rescind-undo/{name(handle)}").result()
    return (await sagas.view(handle)).state


async def forgotten(sagas: Sagas, handle: Handle) -> None:
    """Delete a workflow, and wait until the server does not know it any more."""
    await sagas.client.workflow_service.delete_workflow_execution(
        DeleteWorkflowExecutionRequest(
            namespace=sagas.client.namespace, workflow_execution=WorkflowExecution(workflow_id=handle.id)
        )
    )

    async def unknown() -> bool:
        try:
            await handle.describe()
        except RPCError as error:
            if error.status is RPCStatusCode.NOT_FOUND:
                return True
            raise
        return False

    await until(unknown)


async def test_sweeper_undoes_terminated_saga_and_journals_reason(
    sagas: Sagas, world: World, look: LookOnce
) -> None:
    """It is undone, and the journal says by whom and why."""
    handle = await started(sagas, world)
    await handle.terminate()
    swept = await look()
    assert name(handle) in swept.undoing
    assert await ended(sagas, handle) is SagaState.CLOSED
    assert world.things == {}
    claims = [line.body for line in (await sagas.view(handle)).journal if line.event == "claim"]
    assert [isinstance(claim, dict) and claim["why"] for claim in claims] == [
        "the sweeper: its workflow is terminated"
    ]


@workflow.defn(sandboxed=False)
class MakeAndTimeOut:
    """Continues as new with a timeout, so that it starts only after the steps, however long they take."""

    @workflow.run
    async def run(self, plan: Plan) -> None:
        async with Saga() as saga:
            if workflow.info().continued_run_id:
                await workflow.wait_condition(lambda: False)
            for thing in plan.things:
                await saga.step(MAKE_THING, MakeThing(world=plan.world, name=thing))
            workflow.continue_as_new(plan, run_timeout=timedelta(seconds=1))


async def test_sweeper_undoes_timed_out_saga(sagas: Sagas, world: World, look: LookOnce) -> None:
    """A workflow's time-out is the same."""
    queue, plan = f"{sagas.task_queue}-timed", Plan(world=world.name, things=["a", "b"])

    async def timed_out() -> bool:
        return await sagas.status(handle) is WorkflowExecutionStatus.TIMED_OUT

    async with Worker(sagas.client, task_queue=queue, workflows=[MakeAndTimeOut], max_cached_workflows=0):
        handle = await sagas.start(MakeAndTimeOut.run, plan, task_queue=queue)
        await until(timed_out)
        assert sorted(world.things) == ["a", "b"]
        await look()
        assert await ended(sagas, handle) is SagaState.CLOSED
    assert world.things == {}


async def test_bug_after_the_seal_and_a_terminate(sagas: Sagas, world: World, look: LookOnce) -> None:
    """A saga that is sealed and whose workflow did not complete is undone."""
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a", "b"], bug_after=True))

    async def is_sealed() -> bool:
        saga = await sagas.ledger.show(await sagas.saga_id(handle))
        return saga is not None and saga.state is SagaState.SEALED

    await until(is_sealed)
    await look()
    assert sorted(world.things) == ["a", "b"]
    await handle.terminate()
    await look()
    assert await ended(sagas, handle) is SagaState.CLOSED
    assert world.things == {}


async def test_sweeper_commits_completed_saga_without_undoing(
    sagas: Sagas, world: World, look: LookOnce
) -> None:
    """Its seal becomes final, and nothing is undone, however often it is looked at."""
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"]))
    await handle.result()
    swept = await look()
    assert swept.promoted >= 1
    assert (await sagas.view(handle)).state is SagaState.COMMITTED
    await look()
    assert list(world.things) == ["a"]


async def test_sweeper_leaves_running_saga_untouched(sagas: Sagas, world: World, look: LookOnce) -> None:
    """It is never touched, also not when the ledger has not heard of it for long."""
    handle = await started(sagas, world)
    swept = await look(grace=timedelta(0))
    assert swept.running >= 1
    assert (await sagas.view(handle)).epoch == 0
    await handle.signal(MakeThings.go)
    assert await handle.result() == ["a", "b", "c"]


async def test_terminated_saga_that_was_begun_anew(sagas: Sagas, world: World, look: LookOnce) -> None:
    """The earlier run of the workflow id is undone, and the one that runs now is left alone."""
    first = await started(sagas, world)
    await first.terminate()
    world.things.clear()
    second = await sagas.start(MakeThings.run, Plan(world=world.name, things=["x", "y"], wait=0), id=first.id)
    assert name(first) in (await look()).undoing
    assert await ended(sagas, first) is SagaState.CLOSED
    await second.signal(MakeThings.go)
    assert await second.result() == ["x", "y"]
    assert (await sagas.view(second)).epoch == 0


@pytest.mark.release
async def test_sweeper_undoes_missing_workflow_only_after_grace_period(
    sagas: Sagas, world: World, look: LookOnce
) -> None:
    """A workflow that Temporal does not know counts as gone only after the grace period; then its saga is undone."""
    handle = await started(sagas, world)
    await handle.terminate()
    await forgotten(sagas, handle)
    assert name(handle) not in (await look(many_gone=10_000)).undoing
    assert len(world.things) == 2
    assert name(handle) in (await look(grace=timedelta(0), many_gone=10_000)).undoing
    assert await ended(sagas, handle) is SagaState.CLOSED
    assert world.things == {}


@pytest.mark.release
async def test_sealed_and_gone(sagas: Sagas, world: World, look: LookOnce) -> None:
    """Most likely it completed: it is a question, and not undone."""
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"]))
    await handle.result()
    await forgotten(sagas, handle)
    swept = await look(grace=timedelta(0), many_gone=10_000)
    assert any(name(handle) in question for question in swept.questions), swept
    assert list(world.things) == ["a"]
    await sagas.ledger.promote(await sagas.saga_id(handle))


async def test_undo_that_has_died(stack_environment: dict[str, str], ledger_dsn: str) -> None:
    """A saga whose undo was terminated half-way is undone by a new one; while one runs, no other is started."""
    bank, refund = await Deployment.create(stack_environment, ledger_dsn), asyncio.Event()
    async with bank.run_worker():
        order = await bank.start_and_wait("charge", "charge", "wait", account=Account(refund=refund))
        await order.terminate()
        [saga] = (await bank.sweep()).undoing
        await bank.wait_for_states(order, "unwinding", "applied", "undoing")
        assert (await bank.sweep()).undoing == []
        await bank.client.get_workflow_handle(f"rescind-undo/{saga}").terminate()
        assert (await bank.sweep()).undoing == [saga]
        refund.set()
        await bank.wait_for_states(order, "closed", "undone", "undone")
    assert list_charges(order) == []


async def test_sweeper_skips_stuck_step_and_opens_reconciliation_once(
    sagas: Sagas, world: World, look: LookOnce
) -> None:
    """What needs a person is not undone again at every look; a reconciliation that is missing is opened, once."""
    handle = await started(sagas, world)
    world.things["b"] = "somebody else"
    await handle.terminate()
    await look()
    failed = sagas.client.get_workflow_handle(f"rescind-undo/{name(handle)}")
    await sagas.failure(failed)
    calls = len(world.log)
    swept = await look()
    assert name(handle) not in [*swept.undoing, *swept.reconciling]
    reconciliation = sagas.client.get_workflow_handle(f"rescind-reconcile/{name(handle)}")
    await reconciliation.terminate()
    assert name(handle) in (await look()).reconciling
    assert name(handle) not in (await look()).reconciling
    assert world.log[calls:] == []
    await reconciliation.terminate()


async def test_sweeper_silently_closes_saga_without_applied_effects(
    sagas: Sagas, world: World, look: LookOnce, ledger: Ledger
) -> None:
    """A saga without an effect that stands is closed in silence."""
    world.plan["make a"] = ["refuse"] * 9
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"], catch=True, wait=1))
    while not (view := await ledger.show(await sagas.saga_id(handle))) or not view.effects:
        await handle.describe()
    await handle.terminate()
    assert (await look()).closed >= 1
    view = await sagas.view(handle)
    assert view.state is SagaState.CLOSED
    assert world.log == ["make a"]


@pytest.mark.release
async def test_sweeper_reports_stalled_workflow_without_undoing(
    sagas: Sagas, world: World, look: LookOnce, caplog: pytest.LogCaptureFixture
) -> None:
    """A running workflow whose own code fails is told of, and nothing of it is undone."""
    BROKEN["broken"] = True
    try:
        handle = await sagas.start(MakeWithBug.run, Plan(world=world.name, things=["a", "b", "c"]))
        swept = SweepResult()
        with caplog.at_level(logging.ERROR):
            while name(handle) not in swept.stalled:
                swept = await look(stalled_after=1)
        assert any(f"{name(handle)} is stalled" in line for line in caplog.messages)
        assert sorted(world.things) == ["a", "b"]
    finally:
        BROKEN["broken"] = False
    await handle.result()
    assert sorted(world.things) == ["a", "b", "c"]


@pytest.fixture
async def toolbox(client: Client, ledger_dsn: str) -> AsyncIterator[WorkerRuntime]:
    """What the sweeper's activity works with."""
    made = WorkerRuntime(Catalogue(TOOLS), ledger_dsn, connections=2, threads=1)
    described = await client.workflow_service.describe_namespace(
        DescribeNamespaceRequest(namespace=client.namespace)
    )
    async with made.open_for_worker(described.namespace_info.id) as opened:
        yield opened


async def left_behind(ledger: Ledger, toolbox: WorkerRuntime, *names: str) -> list[str]:
    """Sagas of workflows that Temporal does not know, with a step each; answer with their ids in the ledger."""
    sagas = [f"{toolbox.namespace_id}/{name}/run" for name in names]
    for saga in sagas:
        await ledger.begin(
            EffectAddress(saga, 0, f"{saga.partition('/')[2]}/a#1", (1,)),
            tool="toy.make_thing",
            version=1,
            repeat=Repeat.LOOKED_UP,
            digest="digest",
            request={"world": saga, "name": "a"},
            ttl=0,
            owner="run",
        )
    return sagas


async def test_many_gone_at_once(toolbox: WorkerRuntime, client: Client, ledger: Ledger) -> None:
    """None is undone, on whichever page of the look it is, and a person is asked once."""
    batch = f"~{uuid.uuid4()}"
    sagas = await left_behind(ledger, toolbox, *(f"{batch}-{number}" for number in range(6)))
    after = f"{toolbox.namespace_id}/{batch}"

    async def look_at(**settings: Any) -> SweepResult:
        order = SweepInput(sweeping=Sweeping(grace=timedelta(0), **settings), after=after)
        return await Sweeper(toolbox, client, order, AlertConfig()).run()

    swept = await look_at(many_gone=2, limit=4)
    assert (swept.undoing, swept.next_after) == ([], "")
    assert (
        f"6 of {swept.looked_at} unfinished sagas have a workflow that is unknown to Temporal"
        in swept.questions[0]
    )
    for saga in (await look_at(many_gone=10, limit=4)).undoing:
        undo: WorkflowHandle[object, object] = client.get_workflow_handle(f"rescind-undo/{saga}")
        await undo.result()
    assert {view.state for saga in sagas if (view := await ledger.show(saga))} == {SagaState.CLOSED}


async def test_look_without_time(toolbox: WorkerRuntime, client: Client, ledger: Ledger) -> None:
    """It ends behind a page, and says where the next one begins."""
    sagas = await left_behind(ledger, toolbox, *(f"~~{uuid.uuid4()}" for _ in range(3)))
    order = SweepInput(sweeping=Sweeping(limit=2), after=f"{toolbox.namespace_id}/~~")
    swept = await Sweeper(toolbox, client, order, AlertConfig(), time_budget=timedelta(0)).run()
    assert (swept.looked_at, swept.next_after) == (2, sorted(sagas)[1])


class Refuses(Interceptor):
    """A server that does not tell of the workflows with a word in their ids."""

    def __init__(self, word: str) -> None:
        self.word = word

    def intercept_client(self, next: OutboundInterceptor) -> OutboundInterceptor:  # noqa: A002
        return _Refusing(next, self.word)


class _Refusing(OutboundInterceptor):
    def __init__(self, inner: OutboundInterceptor, word: str) -> None:
        super().__init__(inner)
        self.word = word

    async def describe_workflow(self, input: DescribeWorkflowInput) -> WorkflowExecutionDescription:  # noqa: A002
        if self.word in input.id:
            raise RPCError("that one is secret", RPCStatusCode.PERMISSION_DENIED, b"")
        return await super().describe_workflow(input)


async def test_sagas_that_cannot_be_looked_at(toolbox: WorkerRuntime, client: Client, ledger: Ledger) -> None:
    """The others are undone all the same, also behind a page of nothing else, and a person hears of each."""
    batch = f"~~~{uuid.uuid4()}"
    await left_behind(ledger, toolbox, *(f"{batch}-{name}" for name in ("secret-1", "secret-2", "y", "z")))
    order = SweepInput(
        sweeping=Sweeping(grace=timedelta(0), limit=2), after=f"{toolbox.namespace_id}/{batch}"
    )
    config = client.config() | {"interceptors": [Refuses("secret")]}
    swept = await Sweeper(toolbox, Client(**config), order, AlertConfig()).run()
    assert sorted(swept.undoing) == [f"{batch}-y/run", f"{batch}-z/run"]
    for number, question in enumerate(swept.questions[:2], 1):
        assert f"cannot process {batch}-secret-{number}/run: that one is secret" in question


async def test_reset_of_a_saga_that_was_swept(sagas: Sagas, world: World, look: LookOnce) -> None:
    """The reset run fails with an error that names the way out, and its effects stay undone."""
    handle = await started(sagas, world)
    await handle.terminate()
    await look()
    await ended(sagas, handle)
    again = await sagas.reset(handle, before_activity=2)
    await again.signal(MakeThings.go)
    cause = await sagas.failure(again)
    assert cause.type == "SagaTakenOver"
    assert "start a new workflow" in cause.message
    assert world.things == {}


async def test_reset_of_a_terminated_saga(sagas: Sagas, world: World, look: LookOnce) -> None:
    """While the reset run is running the sweeper leaves its saga alone."""
    handle = await started(sagas, world)
    await handle.terminate()
    again = await sagas.reset(handle, before_activity=2)
    assert name(handle) not in (await look()).undoing
    await again.signal(MakeThings.go)
    assert await again.result() == ["a", "b", "c"]
    assert world.makes == {"a": 1, "b": 1, "c": 1}
    await look()
    assert (await sagas.view(handle)).state is SagaState.COMMITTED


async def test_partly_undone_saga(sagas: Sagas, world: World, look: LookOnce, undo: Undo) -> None:
    """The sweeper leaves a committed saga alone of which a part was undone."""
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a", "b"]))
    await handle.result()
    await (await undo(handle, "make_thing#2")).result()
    swept = await look(grace=timedelta(0))
    assert name(handle) not in swept.undoing
    assert list(world.things) == ["a"]
