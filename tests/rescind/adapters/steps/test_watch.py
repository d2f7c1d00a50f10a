"""What `watch` and `show` say about a workflow without a saga, and about a block without a step."""

import asyncio
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from typing import Any

import pytest
from temporalio import workflow
from temporalio.api.common.v1 import Payload
from temporalio.client import WorkflowContinuedAsNewError
from temporalio.common import RawValue
from temporalio.exceptions import ApplicationError, ChildWorkflowError

from rescind import Outcome, Saga, SagaReport
from rescind._core.protocol._status import SagaStatus
from rescind._core.saga._registry import QUERY
from rescind._operator._open_block import OpenBlock
from rescind.cli._app import app as rescind
from tests.rescind.adapters.steps.app import (
    BODIES,
    SECOND,
    App,
    Body,
    RunBody,
    call_locally,
    get_outcome,
    in_saga,
    pause,
    then_pause,
)
from tests.rescind.adapters.steps.bank import Bank, charge
from tests.rescind.sagas import Handle, eventually, until
from tests.support.commands import invoke_async, long_deadlines, point_at

__all__ = ["long_deadlines"]


@pytest.fixture(autouse=True)
def settings(app: App, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr("rescind.cli._watch.POLL_SCHEDULE", ((15.0, 0.1),))
    with point_at(app.address, app.namespace, app.dsn):
        yield


@pytest.fixture
def bank() -> Bank:
    bank = Bank()
    bank.declare()
    return bank


async def watch(name: str) -> tuple[int, SagaReport]:
    ran = await invoke_async(rescind, "watch", name, "--json")
    assert ran.out, ran
    return ran.code, SagaReport.model_validate_json(ran.out)


async def assert_calls_remain(handle: Handle, calls: list[str], code: int = 1) -> None:
    watched = await invoke_async(rescind, "watch", handle.id, "--json")
    report = SagaReport.model_validate_json(watched.out)
    assert (report.outcome, report.status, report.beside) == (Outcome.INCOMPLETE, SagaStatus.NOT_CLEAN, calls)
    assert watched.code == code
    assert report.note in watched.err
    assert report.note in (await invoke_async(rescind, "show", handle.id)).err


async def do_nothing() -> None:
    pass


async def charge_locally() -> None:
    await call_locally("charge", "ada")


async def charge_in_earlier_run() -> None:
    if not workflow.info().continued_run_id:
        await charge()
        workflow.continue_as_new()


async def run_child(body: Body) -> None:
    BODIES[name := f"{workflow.info().workflow_id}-child"] = body
    with suppress(ChildWorkflowError):
        await workflow.execute_child_workflow(RunBody.run, id=name)


def then_fail(body: Body) -> Body:
    async def run() -> None:
        await body()
        raise ApplicationError("out of stock")

    return run


@pytest.mark.parametrize(
    ("body", "call"),
    [
        (charge, "charge"),
        (charge_locally, "charge"),
        (charge_in_earlier_run, "charge"),
        (lambda: run_child(charge), "RunBody"),
    ],
)
async def test_failed_workflow_without_saga_is_not_undone(
    app: App, bank: Bank, body: Body, call: str
) -> None:
    async with app.serve(*bank.activities, cache=10):
        await assert_calls_remain(await app.start(then_fail(body)), [call])
    assert len(bank.payments) == 1


@pytest.mark.parametrize("is_handled", [False, True])
async def test_undone_child_saga_keeps_its_outcome_and_lists_the_calls_of_its_parent(
    app: App, bank: Bank, *, is_handled: bool
) -> None:
    async def parent() -> None:
        await charge()
        BODIES[name := f"{workflow.info().workflow_id}-child"] = in_saga(charge, fail=True)
        with suppress(ChildWorkflowError) if is_handled else nullcontext():
            await workflow.execute_child_workflow(RunBody.run, id=name)

    async with app.serve(*bank.activities, cache=10):
        handle = await app.start(then_fail(parent))
        code, report = await watch(handle.id)
        text = (await invoke_async(rescind, "watch", handle.id)).out
    assert (code, report.outcome, report.beside) == (1, Outcome.UNDONE, ["charge"])
    assert not report.is_fully_undone
    assert "Undeclared calls (not undone):\n  charge" in text


@pytest.mark.parametrize("end", ["cancel", "terminate"])
async def test_stopped_workflow_without_saga_is_not_undone(app: App, bank: Bank, end: str) -> None:
    async with app.serve(*bank.activities, cache=10):
        handle = await app.start_paused(then_pause(charge))
        await getattr(handle, end)()
        await assert_calls_remain(handle, ["charge"])


@pytest.mark.ci
async def test_timed_out_workflow_without_saga_is_not_undone(app: App, bank: Bank) -> None:
    async with app.serve(*bank.activities, cache=10):
        handle = await app.start(then_pause(charge), execution_timeout=5 * SECOND)
        await assert_calls_remain(handle, ["charge"])


@pytest.mark.ci
async def test_terminated_workflow_without_saga_or_worker_is_not_left_to_the_sweeper(
    app: App, bank: Bank
) -> None:
    async with app.serve(*bank.activities):
        handle = await app.start_paused(then_pause(charge))
    await handle.terminate()
    await assert_calls_remain(handle, ["charge"], code=3)


@pytest.mark.parametrize(
    "body",
    [
        do_nothing,
        in_saga(do_nothing, fail=True),
        lambda: run_child(do_nothing),
        lambda: run_child(in_saga(charge, fail=True)),
    ],
)
async def test_failed_workflow_that_left_nothing_is_undone(app: App, bank: Bank, body: Body) -> None:
    async with app.serve(*bank.activities, cache=10):
        code, report = await watch((await app.start(then_fail(body))).id)
    assert (code, report.outcome, report.status, bank.payments) == (1, Outcome.UNDONE, SagaStatus.UNDONE, {})


def in_keyed_saga(body: Body, key: str = "jan") -> Body:
    async def run() -> None:
        async with Saga(key=key) as saga:
            await pause()
            await body()
            await saga.commit()

    return run


@pytest.fixture
def start_watch(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Starts `watch --json`, and returns its task once the command waits for a first step."""
    polls: list[OpenBlock] = []
    describe_if_open = OpenBlock.describe_if_open

    async def count_poll(block: OpenBlock, server: Any) -> Any:
        run = await describe_if_open(block, server)
        polls.append(block)
        return run

    async def start(name: str) -> asyncio.Task[tuple[int, SagaReport]]:
        watching = asyncio.create_task(watch(name))
        await eventually(lambda: bool(polls) or watching.done())
        assert not watching.done(), watching.result()
        return watching

    monkeypatch.setattr(OpenBlock, "describe_if_open", count_poll)
    return start


@pytest.mark.parametrize(
    ("key", "name", "body", "expected"),
    [
        ("jan", "{id}~jan", charge, (0, Outcome.COMPLETED, 1)),
        ("jan", "{id}/{run}~jan", then_fail(charge), (1, Outcome.UNDONE, 1)),
        ("a b~c", "{id}~a b~c", do_nothing, (0, Outcome.COMPLETED, 0)),
        ("a b", "{id}~a=20b", then_fail(do_nothing), (1, Outcome.UNDONE, 0)),
    ],
)
async def test_watch_waits_for_open_block_without_step(
    app: App, bank: Bank, start_watch: Any, key: str, name: str, body: Body, expected: tuple[Any, ...]
) -> None:
    async with app.serve(*bank.activities, cache=10):
        handle = await app.start_paused(in_keyed_saga(body, key))
        watching = await start_watch(name.format(id=handle.id, run=handle.result_run_id))
        await handle.signal(RunBody.resume)
        code, report = await watching
    assert (code, report.outcome, len(report.steps)) == expected


async def test_watch_follows_open_block_and_not_earlier_saga_of_that_name(
    app: App, bank: Bank, start_watch: Any
) -> None:
    async with app.serve(*bank.activities, cache=10):
        earlier = await app.start_paused(in_keyed_saga(then_fail(charge)))
        await earlier.signal(RunBody.resume)
        await get_outcome(earlier)
        BODIES[earlier.id] = in_keyed_saga(charge)
        handle = await app.client.start_workflow(RunBody.run, id=earlier.id, task_queue=app.queue)
        watching = await start_watch(f"{handle.id}~jan")
        await handle.signal(RunBody.resume)
        code, report = await watching
    assert (code, report.saga) == (0, f"{handle.id}/{handle.result_run_id}~jan")


async def test_watch_reads_the_ledger_if_it_cannot_decode_the_workflows_answer(app: App, bank: Bank) -> None:
    """The application has a codec that the command lacks."""

    async def body() -> None:
        async with Saga(key="jan") as saga:
            await charge()
            await saga.commit(final=True)
        unreadable = Payload(metadata={"encoding": b"binary/own"})
        workflow.set_query_handler(QUERY, lambda *_: RawValue(unreadable))
        await pause()

    async with app.serve(*bank.activities, cache=10):
        handle = await app.start_paused(body)
        code, report = await watch(f"{handle.id}~jan")
        await handle.terminate()
    assert (code, report.outcome) == (0, Outcome.COMPLETED)


async def test_watch_follows_open_block_into_next_run(app: App, bank: Bank, start_watch: Any) -> None:
    async def body() -> None:
        if is_continued := workflow.info().continued_run_id:
            await pause()
        async with Saga(key="jan") as saga:
            if not is_continued:
                workflow.continue_as_new()
            await charge()
            await saga.commit()

    async with app.serve(*bank.activities, cache=10):
        handle = await app.start(body)
        with pytest.raises(WorkflowContinuedAsNewError):
            await handle.result(follow_runs=False)
        watching = await start_watch(f"{handle.id}~jan")
        await handle.signal(RunBody.resume)
        assert (await watching)[0] == 0


async def test_watch_of_open_block_ends_when_workflow_is_terminated(app: App, start_watch: Any) -> None:
    async with app.serve(cache=10):
        handle = await app.start_paused(in_keyed_saga(do_nothing))
        watching = await start_watch(f"{handle.id}~jan")
        await handle.terminate()
        code, report = await watching
        assert (code, report.outcome) == (3, Outcome.INCOMPLETE)


@pytest.mark.parametrize("body", [pause, in_saga(pause), in_keyed_saga(do_nothing)])
async def test_watch_of_mistyped_key_exits_2(app: App, body: Body) -> None:
    async with app.serve(cache=10):
        handle = await app.start_paused(body)
        assert (await invoke_async(rescind, "watch", f"{handle.id}~jna")).code == 2
        await handle.terminate()


@pytest.mark.ci
async def test_watch_without_worker_exits_2_for_unknown_key_but_keeps_waiting_for_known_one(
    app: App, bank: Bank, start_watch: Any
) -> None:
    async with app.serve(*bank.activities):
        handle = await app.start_paused(in_keyed_saga(charge))
        watching = await start_watch(f"{handle.id}~jan")
    assert (await invoke_async(rescind, "watch", f"{handle.id}~jna")).code == 2
    await handle.signal(RunBody.resume)
    async with app.serve(*bank.activities):
        assert (await watching)[0] == 0


@pytest.mark.ci
async def test_watch_without_worker_waits_for_step_that_the_history_shows(
    app: App, bank: Bank, start_watch: Any
) -> None:
    async def has_pending_step() -> bool:
        return bool((await handle.describe()).raw_description.pending_activities)

    async with app.serve(*bank.activities):
        handle = await app.start_paused(in_keyed_saga(lambda: charge(task_queue=f"{app.queue}-unpolled")))
        await handle.signal(RunBody.resume)
        await until(has_pending_step)
    watching = await start_watch(f"{handle.id}~jan")
    await handle.terminate()
    assert (await watching)[0] == 3
