"""The activities with which a workflow enters, seals and unwinds a saga, called on staged sagas."""

from datetime import UTC, datetime
from unittest.mock import AsyncMock

import pytest
from temporalio.exceptions import ApplicationError

from rescind._core.ledger._errors import LedgerUnavailable
from rescind._core.ledger._results import Sealed, StepIsolation
from rescind._core.protocol import _locks, _payloads
from rescind._core.protocol import _saga_activities as specs
from rescind._core.protocol._checkpoint import BeginUnwindInput, SagaCheckpoint
from rescind._core.protocol._keys import seal_digest
from rescind._core.protocol._system_workflows import UndoSagaInput
from rescind.recovery import start_undo, undo_id
from tests.rescind.recovery.staged import INSTANT, LONG, QUEUE, UNSERVED_QUEUE, shared_stage, stage
from tests.rescind.toy_world import MAKE_THING, TELL_WORLD

__all__ = ["shared_stage", "stage"]


def first_step(saga, tool=MAKE_THING.name):
    return _payloads.StepRef(saga=saga.name, epoch=0, step="step#1", seq=(1,), tool=tool)


def unwind_input(saga, applied, **fields):
    return BeginUnwindInput(
        saga=saga.name, epoch=0, expected=SagaCheckpoint(numbers={"step": applied}), **fields
    )


async def enter(stage, saga, *resources):
    """Request admission without waiting, and return the type of the failure, if any."""
    request = _locks.LockRequest(
        saga=saga.name, epoch=0, requester="locks", resources=resources, take=True, timeout=0
    )
    try:
        return await stage.call(_locks.WAIT_FOR_LOCKS_ACTIVITY, request)
    except ApplicationError as error:
        return error.type


@pytest.mark.parametrize(
    ("state", "owner", "failure", "is_undone"),
    [
        ("open", "running", "LockUnavailable", False),
        ("sealed", "running", "LockUnavailable", False),
        ("sealed", "completed", None, False),
        ("sealed", "terminated", "LockUnavailable", True),
    ],
)
async def test_lock_is_free_only_once_its_holder_is_committed(stage, state, owner, failure, is_undone):
    holder, waiter = await stage.add(owner=owner), await stage.add("", owner="running")
    await stage.ledger.acquire(holder.at(2), [stage.prefix])
    if state == "sealed":
        await stage.seal(holder)
    assert await enter(stage, waiter, stage.prefix) == failure
    assert bool(await stage.read_input(undo_id(holder.name))) is is_undone
    [lock] = await stage.ledger.locks(stage.runtime.namespace_id, stage.prefix)
    assert lock.saga == (holder if failure else waiter).id


@pytest.mark.parametrize(
    ("state", "owner", "restart", "failure"),
    [
        ("sealed", "completed", "running", None),
        ("sealed", "gone", "running", None),
        ("open", "gone", "running", "LockUnavailable"),
        ("sealed", "terminated", "running", "LockUnavailable"),
        ("committed", "completed", "terminated", "SagaTakenOver"),
    ],
)
async def test_restart_is_admitted_once_its_predecessor_is_decided(stage, state, owner, restart, failure):
    await stage.add("applied", state, owner, name="order", isolation=StepIsolation())
    assert await enter(stage, await stage.add("", owner=restart, name="order")) == failure


@pytest.mark.parametrize(
    ("steps", "state", "is_undoing", "expected"),
    [
        ("undone", "unwinding", False, (False, False)),
        ("applied", "committed", False, (True, False)),
        ("applied", "committed", True, (True, True)),
        ("applied", "open", False, (True, True)),
        ("stuck", "unwinding", False, (True, True)),
    ],
)
async def test_once_rejects_a_restart_while_effects_may_remain(stage, steps, state, is_undoing, expected):
    """The result is whether the restart is rejected, and whether that is for another reason than a completion."""
    earlier = await stage.add(steps, state, name="order", isolation=StepIsolation())
    if is_undoing:
        await start_undo(stage.client, UndoSagaInput(saga=earlier.name, who="anna", why="test"), join=False)
    saga = await stage.add("", owner="running", name="order")
    result = await stage.call(
        _locks.CHECK_ONCE_ACTIVITY, _locks.OnceInput(saga=saga.name, epoch=0, timeout=0)
    )
    assert (result.sagas == [earlier.name], bool(result.reason)) == expected


@pytest.mark.parametrize(
    ("state", "steps", "final", "expected"),
    [
        ("open", [1], False, "sealed"),
        ("open", [1], True, "committed"),
        ("open", [1, 2], True, "SealRefused"),
        ("sealed", None, True, "committed"),
        ("unwinding", None, True, "SagaTakenOver"),
    ],
)
async def test_seal_succeeds_only_if_the_ledger_agrees(stage, state, steps, final, expected):
    saga = await stage.add("applied", state, "gone")
    digest = seal_digest(saga.at(number).key for number in steps) if steps else ""
    params = _payloads.SealInput(saga=saga.name, epoch=0, digest=digest, table=[], final=final)
    if expected.islower():
        await stage.call(specs.SEAL_ACTIVITY, params)
        assert await stage.read(saga) == f"{expected} 0: applied"
    else:
        assert (await stage.get_rejection(specs.SEAL_ACTIVITY, params)).startswith(expected)


@pytest.mark.parametrize("state", ["open", None])
async def test_commit_is_retried_if_a_failover_loses_its_seal(stage, monkeypatch, state):
    """The first seal is acknowledged and not kept. Without a state, the saga's earlier writes are lost too."""
    saga = await stage.add("applied" if state else "", owner="gone")
    digest = seal_digest([saga.at(1).key] if state else [])
    params = _payloads.SealInput(saga=saga.name, epoch=0, digest=digest, table=[], final=True)
    with monkeypatch.context() as patch:
        patch.setattr(stage.runtime.ledger, "seal", AsyncMock(return_value=Sealed()))
        with pytest.raises(LedgerUnavailable):
            await stage.call(specs.SEAL_ACTIVITY, params)
    await stage.call(specs.SEAL_ACTIVITY, params)
    assert (await stage.read(saga)).startswith("committed")


@pytest.mark.parametrize(("page", "steps", "more"), [(3, [4, 2, 1], False), (2, [4, 2], True)])
async def test_unwind_lists_outstanding_cleared_and_lost_steps(stage, page, steps, more):
    saga, stage.runtime.undo_page_size = await stage.add("applied stuck undone intended", owner="gone"), page
    result = await stage.call(
        specs.BEGIN_UNWIND_ACTIVITY, unwind_input(saga, 5, unresolved=["step#2", "step#3"])
    )
    assert ([effect.seq[0] for effect in result.standing], result.more) == (steps, more)
    assert ([*result.cleared], result.lost) == (["step#3"], ["step#5"])
    assert await stage.read(saga) == "unwinding 0: in_doubt applied stuck undone intended"


@pytest.mark.parametrize(
    ("steps", "tool", "expected"),
    [
        ("applied", MAKE_THING, ["step#1"]),
        ("applied", TELL_WORLD, []),
        ("applied applied", MAKE_THING, []),
    ],
)
async def test_discarded_quick_step_is_undone_alone_unless_a_later_one_equals_it(
    stage, steps, tool, expected
):
    saga = await stage.add(steps, owner="gone", tool=tool)
    known = SagaCheckpoint(numbers={"step": 2}, gone={"step": ((1, 1),)})
    params = BeginUnwindInput(saga=saga.name, epoch=0, expected=known)
    result = await stage.call(specs.FIND_UNCLAIMED_STEPS_ACTIVITY, params)
    assert [effect.step for effect in result.standing] == expected


@pytest.mark.parametrize(
    ("child", "has_completed", "state"),
    [
        ("failed", False, "absent"),
        ("seal local failed", False, "in_doubt"),
        ("gone", False, "in_doubt"),
        ("completed", True, "in_doubt"),
    ],
)
async def test_child_that_may_have_acted_without_the_plugin_is_in_doubt(stage, child, has_completed, state):
    saga, handle = await stage.add("", owner="gone"), (await stage.add("", owner=child)).handle
    params = specs.CheckChildInput(
        step=first_step(saga), workflow_id=handle.id, run_id=None, has_completed=has_completed
    )
    assert (await stage.call(specs.CHECK_CHILD_ACTIVITY, params)).state == state
    assert bool(await stage.ledger.fetch_step(saga.at(1))) is (state == "in_doubt")


@pytest.mark.parametrize(
    ("tool", "window", "is_requested"),
    [(MAKE_THING, LONG, True), (MAKE_THING, INSTANT, False), (TELL_WORLD, None, False)],
)
async def test_workflow_undoes_a_committed_step_only_if_its_tool_allows(stage, tool, window, is_requested):
    saga = await stage.add(
        "applied", "committed", "gone", tool=tool.model_copy(update={"undo_within": window})
    )
    result = await stage.call(
        specs.REQUEST_UNDO_ACTIVITY, specs.RequestUndoInput(saga=saga.name, step="step#1")
    )
    assert (result.is_requested, bool(result.outstanding), not result.refusal) == (is_requested,) * 3


@pytest.mark.parametrize(("queue", "state"), [(QUEUE, "applied"), (UNSERVED_QUEUE, "stuck")])
async def test_step_is_escalated_if_its_queue_has_no_worker(stage, queue, state):
    saga = await stage.add("applied", "unwinding", "seal", queue=queue)
    params = _payloads.CheckQueueInput(
        step=first_step(saga), task_queue=queue, since=datetime.now(UTC) - LONG
    )
    result = await stage.call(_payloads.CHECK_QUEUE_ACTIVITY, params)
    assert (await stage.read(saga), bool(result.escalated)) == (f"unwinding 0: {state}", state == "stuck")
