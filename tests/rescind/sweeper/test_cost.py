"""A sweep asks a waiting saga nothing twice, and its questions delay no recovery."""

import asyncio
from collections import Counter
from datetime import timedelta

import pytest
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.ledger._waiters import Waiter, WaitingSagas
from rescind._core.protocol._keys import seal_digest
from rescind._core.sweeper._activity import Sweeper
from rescind._core.temporal_reads._workflow_status import is_workflow_open
from rescind._core.worker.coordination._start_recovery import request_recovery
from rescind.recovery import undo_id
from tests.rescind.recovery.staged import StagedSaga
from tests.rescind.sagas import until
from tests.rescind.sweeper.test_activity import summarize, sweep

pytestmark = pytest.mark.ci

DESCRIBE, QUERY = "describe_workflow_execution", "query_workflow"
NO_ANSWER = RPCError("no worker has answered", RPCStatusCode.DEADLINE_EXCEEDED, b"")


@pytest.fixture
def requests(stage, monkeypatch):
    """Counts the client's requests by name. Queries have enough time for a busy machine."""
    counts, service = Counter(), stage.client.service_client
    send = service._rpc_call

    async def count_and_send(rpc, **options):
        counts[rpc] += 1
        return await send(rpc, **options)

    monkeypatch.setattr(service, "_rpc_call", count_and_send)
    monkeypatch.setattr(TIMINGS, "open_saga_query_timeout", timedelta(seconds=60))
    monkeypatch.setattr(TIMINGS, "own_reconciliation_seconds", 0)
    return counts


async def add_past_pivot(stage, later_step, owner, key="", **options):
    saga = await stage.add("", owner=owner, key=key)
    await stage.ledger.declare_pivot(saga.at(1), seal_digest([]))
    await stage.add_step(saga, saga.at(1))
    await stage.add_step(saga, saga.at(2), later_step, **options)
    return saga


@pytest.mark.parametrize("limit", [500, 3])
async def test_unchanged_sagas_are_only_described(stage, requests, monkeypatch, limit):
    monkeypatch.setattr(TIMINGS, "max_undo_queue_seconds", 600)  # no worker runs the reconciliations
    await stage.add(owner="waiting", key="k")
    await stage.add(owner="waiting", quick=True)
    await add_past_pivot(stage, "in_doubt", "waiting")
    await add_past_pivot(stage, "in_doubt", "waiting", "k")
    await add_past_pivot(stage, "applied", "waiting forgetful", "k")
    await add_past_pivot(stage, "applied", "terminated")
    await add_past_pivot(stage, "intended", "terminated", ttl=3600)
    await stage.add("stuck", "unwinding", "waiting forgetful", key="k")
    await stage.add(owner="retrying")
    first = await sweep(stage, limit=limit)
    assert (first.running, len(first.reconciling), requests[QUERY]) == (5, 5, 5)

    requests.clear()
    second = await sweep(stage, limit=limit)
    assert (second.running, second.reconciling, list(requests)) == (5, [], [DESCRIBE])


@pytest.mark.parametrize("change", ["history", "ledger"])
async def test_workflow_is_asked_again_after_a_change(stage, requests, change):
    """A discarded workflow task can leave a quick step in the ledger, and no event in the history."""
    saga = await stage.add(owner="waiting", quick=True)
    await sweep(stage)
    await (saga.handle.signal("news") if change == "history" else stage.add_step(saga, saga.at(2)))
    await sweep(stage)
    assert requests[QUERY] == 2


@pytest.mark.usefixtures("requests")
async def test_saga_that_has_answered_is_undone_after_a_termination(stage):
    saga = await stage.add(owner="waiting", key="k")
    await sweep(stage)
    await saga.handle.terminate()
    assert summarize(await sweep(stage)) == "undoing"


async def test_sagas_of_one_workflow_share_its_description_and_its_children(stage, requests, monkeypatch):
    monkeypatch.setattr(TIMINGS, "max_undo_queue_seconds", 0)
    first = await stage.add(owner="waiting parent", state="sealed", key="k")
    for suffix in "abc":
        other = StagedSaga(first.name + suffix, first.id + suffix, first.handle)
        await stage.add_step(other, other.at(1))
        await stage.seal(other)

    async def is_one_request_enough():
        requests.clear()
        return (await sweep(stage)).running == 4 and requests == {DESCRIBE: 1}

    await until(is_one_request_enough)


@pytest.mark.usefixtures("requests")
async def test_missing_answer_is_not_remembered_and_clears_no_alert(stage, monkeypatch):
    unfinished = await add_past_pivot(stage, "applied", "waiting forgetful", "k")
    await stage.ledger.stop_saga(unfinished.id)
    forgotten = await stage.add(owner="waiting forgetful", key="k")

    async def fail(*_, **__):
        raise NO_ANSWER

    with monkeypatch.context() as patch:
        patch.setattr(stage.client.workflow_service, QUERY, fail)
        assert (await sweep(stage)).undoing == []
    assert (await stage.ledger.open_effects(unfinished.id)).has_stopped
    assert (await sweep(stage)).undoing == [forgotten.name]


@pytest.mark.usefixtures("requests")
async def test_queue_without_workers_delays_no_undo_on_its_page_or_a_later_one(stage, monkeypatch):
    await asyncio.gather(*(stage.add(owner="running", key="k", name=f"a{n}") for n in range(12)))
    victims = [await stage.add(name="b"), await stage.add(name="c")]
    victims += [await stage.add(owner="waiting forgetful", key="k", name="d")]
    query, unanswered, has_timed_out = stage.client.workflow_service.query_workflow, [], asyncio.Event()

    async def query_or_hang(request, **options):
        if request.execution.workflow_id == victims[-1].handle.id:
            return await query(request, **options)
        unanswered.append(request)
        await has_timed_out.wait()
        raise NO_ANSWER

    monkeypatch.setattr(stage.client.workflow_service, QUERY, query_or_hang)
    sweeping = asyncio.create_task(sweep(stage, limit=13))
    for victim in victims:
        await until(lambda victim=victim: is_workflow_open(stage.client, undo_id(victim.name)))
    monkeypatch.setattr(TIMINGS, "open_saga_query_timeout", timedelta(0))
    has_timed_out.set()
    assert ((await sweeping).running, len(unanswered) <= 10) == (12, True)


async def test_waiter_for_a_lock_asks_an_unchanged_holder_once(stage, requests):
    holder = await stage.add(owner="waiting", key="k")
    for _ in range(3):
        await request_recovery(stage.client, stage.runtime, holder.name)
    assert (summarize(await sweep(stage)), requests[QUERY]) == ("running", 1)


async def test_undo_on_a_later_page_precedes_the_checks_of_retrying_sagas(stage, requests, monkeypatch):
    starts_before_check = []

    async def note_check(check, *_):
        starts_before_check.append(requests["start_workflow_execution"])

    monkeypatch.setattr("rescind._core.sweeper._progress.ProgressCheck.find_stall", note_check)
    for name in "ab":
        await stage.add(owner="retrying", name=name)
    await stage.add(name="c")
    requests.clear()
    result = await sweep(stage, limit=2)
    assert (result.looked_at, result.running, len(result.undoing), result.next_after) == (3, 2, 1, "")
    assert set(starts_before_check) == {1}


async def test_sweep_that_runs_out_of_time_continues_at_its_first_unchecked_page(stage, monkeypatch):
    sagas = [await stage.add(owner="retrying", name=name) for name in "ab"]
    monkeypatch.setattr(Sweeper, "_has_used", lambda sweeper, _: sweeper.tally.running > 0)
    result = await sweep(stage, limit=1)
    assert (result.running, result.next_after) == (1, sagas[0].id)


@pytest.mark.usefixtures("requests")
@pytest.mark.parametrize("has_gone_on", [True, False])
async def test_reconciliation_is_woken_only_if_its_saga_has_become_resumable(stage, has_gone_on):
    saga = await add_past_pivot(stage, "applied", "waiting forgetful" if has_gone_on else "failed", "k")
    await (sweep(stage) if has_gone_on else stage.ledger.stop_saga(saga.id))
    waiting = WaitingSagas(stage.ledger)
    await waiting.register(Waiter(saga.id, "reconciliation"), 0)
    if has_gone_on:
        await saga.handle.terminate()
    await sweep(stage)
    taken = await waiting.take(stage.runtime.namespace_id, 100, 3600)
    assert any(each.due for each in taken if each.saga == saga.id) == has_gone_on
