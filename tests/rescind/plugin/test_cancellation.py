"""A worker exits whenever it is cancelled, and a cancellation does not interrupt its steps."""

import asyncio

import pytest
from psycopg.conninfo import make_conninfo
from temporalio.worker import Worker

from rescind._core.worker.runtime._background import run_in_background
from tests.rescind.namespaces import new_namespace
from tests.rescind.plugin.test_plugin import greet
from tests.rescind.sagas import Sagas, eventually, until_called
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import TOOLS
from tests.support import forked

pytestmark = pytest.mark.ci


@pytest.fixture
async def interrupt(stack_environment, ledger_dsn, tmp_path):
    namespace = await new_namespace(stack_environment["TEMPORAL_ADDRESS"], "interrupted")

    def run(*arguments: str, is_reachable: bool = True) -> None:
        dsn = ledger_dsn if is_reachable else make_conninfo(ledger_dsn, host=str(tmp_path))
        environment = stack_environment | {"TEMPORAL_NAMESPACE": namespace, "RESCIND_LEDGER_DSN": dsn}
        result = forked.run(["-m", "tests.rescind.plugin.interrupted_worker", *arguments], environment)
        assert result.code == 0, result.out + result.err
        assert "Task was destroyed" not in result.err

    return run


def test_program_exits_if_it_returns_during_the_shutdown(interrupt):
    """`asyncio.run` cancels the tasks in a random order, so the stage is repeated."""
    interrupt("block", "return", "idle", *["initiate_shutdown/1"] * 4, is_reachable=False)


@pytest.mark.release
@pytest.mark.parametrize("is_reachable", [True, False], ids=["reachable", "unreachable"])
@pytest.mark.parametrize("ending", ["cancel", "return"])
@pytest.mark.parametrize("style", ["block", "run"])
@pytest.mark.one_case
def test_program_exits_at_every_stage(interrupt, style, ending, is_reachable):
    interrupt(style, ending, "idle", "all", is_reachable=is_reachable)


@pytest.mark.release
@pytest.mark.parametrize("style", ["block", "run"])
def test_program_exits_during_a_step(interrupt, style):
    interrupt(style, "return", "step", "running/1", "initiate_shutdown/1", "initiate_shutdown/2")


@pytest.mark.parametrize("activities", [[greet], []], ids=["own queue", "companion"])
@pytest.mark.parametrize("first", ["cancel", "shutdown"])
async def test_cancelled_shutdown_still_waits_for_a_step_and_closes_the_pool(
    connect_app, ledger, task_queue, world, caplog, activities, first
):
    caplog.set_level("INFO", "temporalio.worker")
    client, earlier = await connect_app(TOOLS, operations=False), asyncio.all_tasks()
    sagas, world.plan["make a"] = Sagas(client, ledger, task_queue), ["held"]
    worker = Worker(client, task_queue=task_queue, workflows=[MakeThings], activities=activities)
    running = asyncio.create_task(worker.run())
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"]))
    await until_called(world, "make a")
    pool = [task for task in asyncio.all_tasks() - earlier if task.get_name().startswith("rescind-ledger")]

    _stopping = running.cancel() if first == "cancel" else asyncio.create_task(worker.shutdown())
    await eventually(lambda: "Beginning worker shutdown" in caplog.text)
    running.cancel()
    await eventually(running.cancelled)
    assert {task.done() for task in pool} == {False}

    world.release("make a")
    await worker.shutdown()
    assert (await sagas.states(handle), world.log) == (["applied"], ["make a"])
    await asyncio.wait(pool)
    await handle.terminate()


async def test_background_work_that_loses_its_cancellation_ends_after_its_owner():
    async def work() -> None:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            owner.cancel()
            await asyncio.Event().wait()
        finally:
            ended.set()

    async def own() -> None:
        async with run_in_background(work()):
            await asyncio.sleep(0)

    ended, owner = asyncio.Event(), asyncio.create_task(own())
    await eventually(ended.is_set)
    assert owner.cancelled()
