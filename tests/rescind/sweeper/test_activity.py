"""What one sweep decides for each combination of a saga's state and its workflow's status."""

import asyncio
import uuid
from collections.abc import Awaitable, Callable
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from temporalio.api.enums.v1 import WorkflowExecutionStatus
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.ledger._recovery import Extent
from rescind._core.ledger._requests import UndoBeginRequest
from rescind._core.ledger._results import EffectAddress
from rescind._core.protocol._keys import seal_digest
from rescind._core.reports._wait_reader import fetch_waits
from rescind._core.sweeper._activity import Sweeper
from rescind._core.sweeper._workflow import SWEEP_ACTIVITY, SweepInput, SweepResult
from rescind._core.temporal_reads._workflow_status import is_workflow_open
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind.reconciliation import reconciliation_id
from rescind.recovery import Sweeping, undo_id
from tests.rescind.recovery.staged import INSTANT, LONG, QUEUE, UNSERVED_QUEUE, Stage

_PAUSED, _FUTURE_STATUS = WorkflowExecutionStatus.WORKFLOW_EXECUTION_STATUS_PAUSED, 99


def build_input(stage: Stage, **settings: Any) -> SweepInput:
    sweeping = Sweeping(**{"grace": INSTANT, "no_progress_after": LONG} | settings)
    return SweepInput(sweeping=sweeping, after=f"{stage.runtime.namespace_id}/{stage.prefix}", incidents={})


async def sweep(stage: Stage, **settings: Any) -> SweepResult:
    return await stage.call(SWEEP_ACTIVITY, build_input(stage, **settings))


def summarize(result: SweepResult) -> str:
    """Name what a sweep did, and the kinds of its findings about its own namespace."""
    actions = ("running", "promoted", "closed", "undoing", "reconciling")
    kinds = (finding.key.partition("/")[0] for state in result.incidents.values() for finding in state.open)
    return " ".join(
        [*(name for name in actions if getattr(result, name)), *filter("unattended".__ne__, kinds)]
    )


@pytest.fixture
def on_describe(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Passes the server's description of each workflow to a function, which can change it or fail."""
    service = stage.client.workflow_service
    describe = service.describe_workflow_execution

    def install(intercept: Callable[[Any], Awaitable[None]]) -> None:
        async def describe_and_intercept(request: Any, **options: Any) -> Any:
            response = await describe(request, **options)
            await intercept(response.workflow_execution_info)
            return response

        monkeypatch.setattr(service, "describe_workflow_execution", describe_and_intercept)

    return install


@pytest.mark.parametrize(
    ("steps", "state", "owner", "options", "expected"),
    [
        *(
            ("applied", "open", end, {}, "undoing")
            for end in ("terminated", "failed", "cancelled", "timed out")
        ),
        ("intended", "open", "terminated", {}, "undoing"),
        ("in_doubt", "open", "terminated", {}, "undoing"),
        ("stuck applied", "unwinding", "failed", {}, "undoing"),
        ("stuck undone", "unwinding", "failed", {}, "reconciling"),
        ("in_doubt", "open", "completed", {}, "reconciling"),
        ("no_op absent undone", "open", "terminated", {}, "closed"),
        ("applied", "open", "running", {}, "running"),
        ("applied", "open", "continued", {}, "running"),
        ("applied", "sealed", "running", {}, "running"),
        ("applied", "sealed", "completed", {}, "promoted"),
        ("applied", "sealed", "terminated", {}, "undoing"),
        ("applied", "sealed", "completed", {"key": "k"}, "undoing"),
        ("applied", "committed", "terminated", {}, ""),
        ("applied", "open", "gone", {}, "undoing"),
        ("applied", "sealed", "gone", {}, "sealed-and-gone"),
        ("applied", "sealed", "gone", {"key": "k"}, "undoing"),
        # Only a successful seal in the history shows that the ledger has lost a commit.
        ("applied", "open", "completed", {}, "undoing"),
        ("applied", "open", "seal", {}, "not-committed"),
        ("applied", "open", "local seal", {}, "not-committed"),
        ("applied", "open", "refused seal", {}, "undoing"),
        ("applied", "open", "refused local seal", {}, "undoing"),
        ("applied", "open", "keyed seal", {}, "undoing"),
        # A running workflow can forget only a saga that has a key or quick steps.
        ("applied", "open", "waiting", {"key": "k"}, "running"),
        ("applied", "open", "waiting", {"quick": True}, "running"),
        ("applied", "open", "waiting forgetful", {}, "running"),
        ("applied", "open", "waiting forgetful", {"key": "k"}, "undoing"),
        ("applied", "open", "waiting forgetful", {"quick": True}, "undoing"),
        ("applied", "sealed", "waiting forgetful", {"quick": True}, "running"),
    ],
    ids=str,
)
async def test_sweep_decides_by_saga_and_workflow(
    stage: Stage, steps: str, state: str, owner: str, options: dict[str, Any], expected: str
) -> None:
    saga = await stage.add(steps, state, owner, **options)

    assert summarize(await sweep(stage)) == expected
    final_state = {"promoted": "committed", "closed": "closed"}.get(expected, state)
    assert (await stage.read(saga)).split()[0] == final_state
    started = [await is_workflow_open(stage.client, name(saga.name)) for name in (undo_id, reconciliation_id)]
    assert started == [expected == "undoing", expected == "reconciling"]


@pytest.mark.parametrize(
    ("status", "at_first", "later"),
    [(_PAUSED, "running", "running held-up"), (_FUTURE_STATUS, "not-looked-at", "not-looked-at")],
)
async def test_workflow_has_ended_only_with_a_known_closed_status(
    stage, on_describe, status, at_first, later
):
    """The test server can neither pause a workflow nor invent a status."""
    saga = await stage.add()

    async def replace_status(info: Any) -> None:
        info.status = status

    on_describe(replace_status)

    assert summarize(await sweep(stage)) == at_first
    assert summarize(await sweep(stage, no_progress_after=INSTANT)) == later
    assert await is_workflow_open(stage.client, saga.handle.id)
    assert not await is_workflow_open(stage.client, undo_id(saga.name))


async def test_unknown_workflow_is_gone_only_after_the_grace_period(stage: Stage) -> None:
    await stage.add(owner="gone")

    assert summarize(await sweep(stage, grace=LONG)) == ""


async def test_workflow_that_does_not_answer_has_not_forgotten_its_saga(stage: Stage, monkeypatch) -> None:
    monkeypatch.setattr(TIMINGS, "open_saga_query_timeout", timedelta(milliseconds=50))
    await stage.add(owner="running", quick=True)

    assert summarize(await sweep(stage)) == "running"


@pytest.mark.parametrize("name", ["plain", 'it\'s \\ "odd"/'])
@pytest.mark.parametrize(("owner", "expected"), [("completed", "promoted"), ("terminated", "undoing")])
async def test_reused_workflow_id_does_not_hide_the_earlier_end(stage, name, owner, expected) -> None:
    await stage.add("applied", "sealed", owner, name=name)
    later = await stage.add(owner="running", name=name)

    assert summarize(await sweep(stage)) == f"running {expected}"
    assert await stage.read_input(undo_id(later.name)) is None


async def test_sweep_starts_one_undo_at_a_time_and_replaces_one_that_died(stage: Stage) -> None:
    saga = await stage.add()
    await sweep(stage)
    params = await stage.read_input(undo_id(saga.name))
    assert (params["committed"], params["steps"], params["task_queue"]) == (False, None, UNSERVED_QUEUE)

    await stage.ledger.claim(saga.id, 0, undo_id(saga.name))
    assert summarize(await sweep(stage)) == "running"

    await stage.client.get_workflow_handle(undo_id(saga.name)).terminate()
    assert summarize(await sweep(stage)) == "undoing"


async def test_interrupted_partial_undo_is_resumed_for_its_steps_alone(stage: Stage) -> None:
    saga = await stage.add("applied applied", "committed", "completed")
    await stage.ledger.claim(saga.id, 0, undo_id(saga.name), Extent.PART, part=[saga.at(2).key])

    await sweep(stage)

    params = await stage.read_input(undo_id(saga.name))
    assert (params["committed"], params["steps"], params["task_queue"]) == (False, ["step#2"], QUEUE)


@pytest.mark.parametrize("owner", ["failed", "running"])
async def test_missing_reconciliation_is_started_once(stage: Stage, monkeypatch, owner: str) -> None:
    """A running workflow first gets time to start its own."""
    saga = await stage.add("stuck", "unwinding", owner)
    if owner == "running":
        monkeypatch.setattr(TIMINGS, "own_reconciliation_seconds", LONG.total_seconds())
        assert (await sweep(stage)).reconciling == []
        monkeypatch.setattr(TIMINGS, "own_reconciliation_seconds", 0)

    assert (await sweep(stage)).reconciling == [saga.name]
    assert (await sweep(stage)).reconciling == []

    await stage.client.get_workflow_handle(reconciliation_id(saga.name)).terminate()
    assert (await sweep(stage)).reconciling == [saga.name]


@pytest.mark.parametrize("end", ["falls silent", "loses its reconciliation"])
async def test_retry_of_a_stuck_undo_is_taken_over_only_once_it(stage: Stage, monkeypatch, end: str) -> None:
    saga = await stage.add("stuck", "unwinding", "terminated")
    assert summarize(await sweep(stage)) == "reconciling"
    await stage.ledger.undo_begin(saga.at(1), UndoBeginRequest(ttl=0, whole=False))
    assert (summarize(await sweep(stage)), await stage.read(saga)) == ("", "unwinding 0: undoing")

    if end == "falls silent":
        monkeypatch.setattr(TIMINGS, "quiet_retry_seconds", 0)
    else:
        await stage.client.get_workflow_handle(reconciliation_id(saga.name)).terminate()
    assert (await sweep(stage)).undoing == [saga.name]


@pytest.mark.parametrize("is_swept", [False, True])
async def test_long_rollback_gets_its_reconciliation_early(stage: Stage, monkeypatch, is_swept: bool) -> None:
    saga = await stage.add("applied stuck", "unwinding", "terminated" if is_swept else "running")
    if is_swept:
        assert (await sweep(stage)).undoing == [saga.name]
        await stage.ledger.claim(saga.id, 0, undo_id(saga.name))
    monkeypatch.setattr(TIMINGS, "own_reconciliation_seconds", LONG.total_seconds())
    assert summarize(await sweep(stage)) == "running"

    monkeypatch.setattr(TIMINGS, "own_reconciliation_seconds", 0)
    assert summarize(await sweep(stage)) == "running reconciling"
    assert summarize(await sweep(stage)) == "running"
    assert (await stage.read_input(reconciliation_id(saga.name)))["task_queue"] == UNSERVED_QUEUE
    assert await stage.read(saga) == f"unwinding {int(is_swept)}: applied stuck"


@pytest.mark.parametrize(("change", "expected"), [("seal", "promoted"), ("claim", "")])
async def test_saga_that_changes_during_the_sweep_is_read_again(stage, on_describe, change, expected) -> None:
    saga = await stage.add(owner="completed")

    async def advance(_: Any) -> None:
        await (stage.seal(saga) if change == "seal" else stage.ledger.claim(saga.id, 0, "another undo"))

    on_describe(advance)

    assert summarize(await sweep(stage)) == expected


@pytest.mark.parametrize(
    ("gone", "running", "settings", "expected"),
    [
        (3, 0, {"many_gone": 2}, "many-gone"),
        (4, 0, {"many_gone": 2, "limit": 3}, "many-gone"),
        (2, 0, {"many_gone": 2}, "undoing"),
        (2, 2, {"many_gone": 1}, "running undoing"),
    ],
    ids=str,
)
async def test_nothing_is_undone_if_most_workflows_are_gone(stage, gone, running, settings, expected) -> None:
    for owner in ["gone"] * gone + ["running"] * running:
        await stage.add(owner=owner)

    assert summarize(await sweep(stage, **settings)) == expected


async def test_sweep_reads_every_page_or_returns_where_it_stopped(stage: Stage) -> None:
    sagas = [await stage.add(owner="gone", name=name) for name in "abc"]
    params = build_input(stage, limit=2, grace=LONG)

    whole = await stage.call(SWEEP_ACTIVITY, params)
    hurried = await Sweeper(stage.runtime, stage.client, params, stage.alerting, time_budget=-LONG).run()

    assert (whole.looked_at, whole.next_after) == (3, "")
    assert (hurried.looked_at, hurried.next_after) == (2, sagas[1].id)


async def test_failure_on_one_saga_is_reported_and_spares_the_others(stage: Stage, on_describe) -> None:
    """A transient error is left to the next sweep. If every saga has one, the sweep itself is retried."""
    _, _, other = [await stage.add(name=name) for name in ("denied", "offline", "other")]
    errors = {"denied": RPCStatusCode.PERMISSION_DENIED, "offline": RPCStatusCode.UNAVAILABLE}

    async def fail(info: Any) -> None:
        if status := errors.get(info.execution.workflow_id.removeprefix(stage.prefix)):
            raise RPCError("no answer", status, b"")

    on_describe(fail)
    result = await sweep(stage)
    assert (summarize(result), result.undoing) == ("undoing not-looked-at", [other.name])

    errors |= dict.fromkeys(("denied", "other"), RPCStatusCode.UNAVAILABLE)
    with pytest.raises(RPCError):
        await sweep(stage)


@pytest.mark.parametrize(
    ("steps", "state", "owner", "kind"),
    [
        ("applied", "open", "waiting", ""),
        ("applied", "open", "calling", ""),
        ("applied", "open", "retrying", "held-up"),
        ("applied", "open", "running", "no-worker"),
        ("applied", "open", "buggy", "stalled"),
        ("applied stuck", "open", "waiting", "held-up"),
        ("applied", "unwinding", "waiting", "no-progress"),
    ],
)
async def test_stall_is_recorded_once_it_has_lasted(
    stage: Stage, monkeypatch, steps, state, owner, kind
) -> None:
    monkeypatch.setattr(TIMINGS, "max_undo_queue_seconds", LONG.total_seconds())
    saga = await stage.add(steps, state, owner)
    patient, impatient = {"stalled_after": 1000}, {"stalled_after": 1, "no_progress_after": INSTANT}

    for settings, kinds in ((patient, []), (impatient, kind.split()), (patient, [])):
        assert summarize(await sweep(stage, **settings)).split() == ["running", *kinds]
        assert [stall.kind for stall in await stage.ledger.list_stalls(saga.id)] == kinds
    await saga.handle.terminate()


@pytest.mark.parametrize(("wait", "kinds"), [(60, []), (0, ["held-up"])])
async def test_wait_for_a_lookup_is_no_stall_until_it_is_overdue(
    stage: Stage, monkeypatch, wait, kinds
) -> None:
    """The step's own alert follows if the lookup keeps failing, so a stall alert would page twice."""
    saga = await stage.add("applied", "open", "retrying")
    [effect] = (await stage.ledger.show(saga.id)).effects
    await stage.ledger.record_lookup_failure(EffectAddress(saga.id, 0, effect.key, effect.seq), 60)
    monkeypatch.setattr(TIMINGS, "lookup_retry_seconds", wait)
    monkeypatch.setattr(
        "rescind._core.sweeper._progress.count_seconds_since", lambda since: 61 if since else 0
    )

    assert summarize(await sweep(stage, no_progress_after=timedelta(seconds=60))).split() == [
        "running",
        *kinds,
    ]
    assert summarize(await sweep(stage, no_progress_after=INSTANT)) == "running held-up"
    await saga.handle.terminate()


async def test_call_that_has_not_started_is_a_stall_with_or_without_a_worker(
    stage: Stage, monkeypatch
) -> None:
    saga = await stage.add(owner="queued waiting")
    assert summarize(await sweep(stage, no_progress_after=INSTANT)) == "running no-worker"
    monkeypatch.setattr(
        "rescind._core.sweeper._progress.has_workers", lambda *_, **__: asyncio.sleep(0, result=True)
    )
    assert summarize(await sweep(stage, no_progress_after=INSTANT)) == "running held-up"
    await saga.handle.terminate()


async def test_wait_shows_its_attempts_and_its_error_while_the_workflow_is_open(stage: Stage) -> None:
    saga = await stage.add(owner="retrying")

    [wait] = await fetch_waits(stage.client, saga.name)

    assert (wait.state, wait.attempts, wait.last_error) == ("backing_off", 1, "the provider is away")
    await saga.handle.terminate()
    assert await fetch_waits(stage.client, saga.name) == []


@pytest.mark.parametrize(("steps", "action"), [("applied", "undoing"), ("stuck", "")])
async def test_recovery_without_a_system_worker_is_reported(stage: Stage, steps: str, action: str) -> None:
    await stage.add(steps, "unwinding")
    await sweep(stage)

    assert summarize(await sweep(stage, no_progress_after=INSTANT)).split() == [*action.split(), "no-worker"]


async def test_old_lock_is_reported_only_if_another_saga_waits(stage: Stage) -> None:
    holder, waiter = [await stage.add(owner="waiting") for _ in range(2)]

    for saga, expected in ((holder, "running"), (waiter, "running old-lock")):
        await stage.ledger.acquire(saga.at(2), [f"stock/{stage.prefix}"])
        assert summarize(await sweep(stage, no_progress_after=INSTANT)) == expected


@pytest.mark.parametrize(("loss", "finding"), [("backup", "ledger-behind"), ("failover", "ledger-repair")])
async def test_sweep_does_not_act_on_a_ledger_that_may_lack_writes(stage, monkeypatch, loss, finding) -> None:
    """The count that Temporal recorded is passed on, so that the next sweep notices the loss too."""
    monkeypatch.setattr(TIMINGS, "max_repair_seconds", -1)
    runtime = WorkerRuntime(stage.runtime.catalogue, stage.runtime._dsn, connections=1, threads=1)
    async with runtime.open_for_worker(str(uuid.uuid4())):
        other = replace(stage, runtime=runtime)
        saga = await other.add()
        # The other namespace has no sweeper.
        assert any(runtime.namespace_id in text for text in (await sweep(stage)).questions)
        if loss == "failover":
            await other.ledger.force_repair(runtime.namespace_id, LONG, "anna")
        looks = 7 if loss == "backup" else 0

        result = await other.call(SWEEP_ACTIVITY, build_input(other).model_copy(update={"looks": looks}))

        [sent] = result.alerts.values()
        assert (summarize(result), result.looks, sent.alert.number) == (finding, looks, 1)
        assert await stage.read_input(undo_id(saga.name)) is None


@pytest.mark.parametrize("was_stalled", [False, True])
async def test_final_commit_that_a_terminated_workflow_had_scheduled_is_finished(
    stage, monkeypatch, was_stalled
):
    saga = await stage.add("")
    await stage.ledger.declare_pivot(saga.at(1), seal_digest([]))
    await stage.add_step(saga, saga.at(1))
    if was_stalled:
        await stage.ledger.record_stall(
            saga.id, kind="queue", problem="the commit waits", action="add a worker"
        )
    history = SimpleNamespace(final_seal=SimpleNamespace(digest=seal_digest([saga.at(1).key])))
    monkeypatch.setattr(
        "rescind._core.worker.coordination._start_recovery.read_saga_history", AsyncMock(return_value=history)
    )

    await sweep(stage)

    assert await stage.read(saga) == "committed 0: applied"
