"""When `Saga.step` asks again: its request has changed since it was shown or approved, or its worker wants approval.

After a deploy, the code makes the request `NEW` while the activity results in the history still name `OLD`. Results
from before 0.8.0 name no digest.
"""

import asyncio

import pytest
from pydantic_core import to_json
from temporalio.exceptions import ApplicationError

from rescind import Risk, Saga, SagaRefused, StepFailed
from rescind._core.contract._sentences import APPROVAL_REASON_FIELD, CHANGED_REASON
from rescind._core.protocol._keys import approval_digest
from rescind._core.protocol._payloads import StepResult
from rescind._core.protocol._states import RecordState
from rescind._core.saga import _pivot
from rescind._core.saga._model_writes import ModelWrites
from rescind._core.saga._patches import Patch
from rescind._core.saga._throttle import _MAX_WORKFLOW_TASK_BYTES
from rescind._core.saga._ui_details import render_step_table
from rescind._core.worker.runtime._failures import permanent_error
from tests.rescind import toy_world as toy
from tests.rescind.approvals.workflow_run import HOUR, NOW, open_saga, status
from tests.support.polling import run_until_blocked

REQUEST = {"world": "w", "name": "new", "padding": ""}
OLD, NEW = "0" * 64, approval_digest("toy.tell_world", REQUEST, "order/first/mail#1")
APPLIED = StepResult(state=RecordState.APPLIED, result={"name": "new"})


async def start_step(run, tool=toy.TELL_WORLD, *, is_pre_approved=False, is_past_pivot=False):
    """Return the task of the step `mail#1`, and its saga's context."""
    saga = Saga(approval_within=HOUR, approved=[tool.name] if is_pre_approved else [])
    saga._approvals.register_update_handlers()
    if is_past_pivot:
        saga._context.steps.note_declared_pivot(saga._context.steps.make_record("pay", "shop.pay", "pay"))
    return await run.start(saga.step(tool, toy.MakeThing(**REQUEST), name="mail")), saga._context


def needs_approval(reason=CHANGED_REASON, state=RecordState.ABSENT):
    return permanent_error(reason, state, type="StepNeedsApproval")


@pytest.mark.parametrize(
    ("asked", "named", "decided", "has_changed"),
    [
        pytest.param(NEW, None, NEW, False, id="no deploy"),
        pytest.param(OLD, None, OLD, True, id="a deploy after the approval"),
        pytest.param(OLD, OLD, None, True, id="the same, with a vote whose digest is not recorded"),
        pytest.param(OLD, NEW, NEW, False, id="the new request was approved"),
        pytest.param(OLD, OLD, NEW, False, id="the ledger granted the new request without a vote"),
        pytest.param(NEW, None, OLD, True, id="a revert after the other request was approved"),
        pytest.param(None, OLD[:8], None, True, id="an older history whose vote names the old request"),
        pytest.param(None, NEW[:8], None, False, id="an older history whose vote names this request"),
        pytest.param(None, None, None, False, id="an older history without any digest"),
    ],
)
async def test_call_tells_its_worker_whether_another_request_was_approved(
    run, asked, named, decided, has_changed
):
    await start_step(run)
    await run.end("mail#1/ask", status(digest=asked))
    await run.update("approve", step="mail#1", digest=named)
    await run.end("mail#1/word-1", status("granted", digest=decided))
    call = await run.end("mail#1", APPLIED)
    assert (call.has_changed, call.asked, call.approval, call.request) == (has_changed, True, None, REQUEST)


@pytest.mark.parametrize("verdict", ["approve", "reject"])
@pytest.mark.parametrize(
    ("asked", "named", "meant"),
    [
        pytest.param(OLD, None, OLD, id="only the step"),
        pytest.param(OLD, OLD[:8], OLD, id="the ledger's digest"),
        pytest.param(OLD, NEW[:8], NEW, id="the report's digest"),
        pytest.param(None, None, NEW, id="only the step, in an older history"),
        pytest.param(None, OLD, OLD, id="the ledger's digest, in an older history"),
        pytest.param(None, NEW, NEW, id="the report's digest, in an older history"),
    ],
)
async def test_decision_takes_the_current_request_to_the_worker(run, verdict, asked, named, meant):
    _, context = await start_step(run)
    await run.end("mail#1/ask", status(digest=asked))
    assert context.steps.records[0].waits.digest == NEW
    await run.update(verdict, step="mail#1", digest=named)
    vote = run.activities["mail#1/word-1"].input
    assert (vote.verdict, vote.digest, vote.names_digest) == (verdict, meant, bool(named))
    assert (vote.current.digest, vote.current.has_changed) == (NEW, True)


@pytest.mark.parametrize(
    ("left", "seconds"),
    [(60, 3600), (7200, 7200)],
    ids=["starts again", "the deploy shortened approval_within"],
)
async def test_new_request_gets_its_whole_time_and_outlasts_the_running_timer(run, left, seconds):
    await start_step(run)
    await run.end("mail#1/ask", status(digest=OLD, left=left))
    await run.update("approve", step="mail#1")
    assert run.activities["mail#1/word-1"].input.current.seconds == seconds


async def test_replaced_request_loses_its_votes_and_needs_its_own_digest(run):
    _, context = await start_step(run)
    await run.end("mail#1/ask", status(digest=OLD, left=60, given=["ben"]))
    update = await run.update("approve", step="mail#1")
    await run.end("mail#1/word-1", status(digest=NEW, has_changed=True, refused="changed"))
    shown = context.steps.records[0].waits
    assert (update.exception().type, shown.given, shown.until) == ("NotTaken", [], NOW + HOUR)
    for digest in (None, OLD):
        with pytest.raises(ApplicationError, match="NotTaken"):
            await run.update("approve", step="mail#1", digest=digest)
    await run.update("approve", digest=NEW)
    assert (await run.end("mail#1/word-2", status("granted", digest=NEW))).current.has_changed
    assert not (await run.end("mail#1", APPLIED)).has_changed


async def test_refused_vote_does_not_count_as_the_approved_request(run):
    await start_step(run)
    await run.end("mail#1/ask", status(digest=OLD))
    await run.update("approve", digest=NEW)
    await run.end("mail#1/word-1", status(refused="no proof"))
    await run.fire_timer()
    await run.end("mail#1/look-1", status("granted"))
    assert (await run.end("mail#1", APPLIED)).has_changed


@pytest.mark.parametrize(
    ("keys", "asked", "step", "saga"),
    [
        pytest.param(["a", "b"], None, "mail#1", None, id="either saga's request may have changed"),
        pytest.param(["a", "b"], OLD, "mail#1", None, id="the digest fits both"),
        pytest.param(["a", "b"], None, "b~mail#1", 1, id="the name has the key"),
        pytest.param(["a", ""], None, "mail#1", 1, id="a saga without a key has no longer name"),
    ],
)
async def test_old_digest_decides_only_if_the_saga_is_known(run, keys, asked, step, saga):
    sagas = [open_saga(key) for key in keys]
    for _, approvals, record in sagas:
        await run.start(approvals.wait_for_approval(record, risk=Risk.HIGH, approvers=1))
        await run.end(*run.activities, status(digest=asked))
    if saga is None:
        with pytest.raises(ApplicationError, match="NotTaken"):
            await run.update("reject", step=step, digest=OLD)
    else:
        await run.update("reject", step=step, digest=OLD)
        assert [each.input.saga for each in run.activities.values()] == [sagas[saga][0].saga]


async def test_early_decision_with_a_wrong_digest_fails_once_the_request_is_known(run):
    await start_step(run)
    update = await run.update("approve", step="mail#1", digest=OLD)
    await run.end("mail#1/ask", status(digest=NEW))
    assert (update.exception().type, run.activities) == ("NotTaken", {})


@pytest.mark.parametrize(
    ("is_pre_approved", "decided", "has_changed"),
    [
        pytest.param(False, None, False, id="no deploy"),
        pytest.param(False, OLD, True, id="a deploy after the decision"),
        pytest.param(True, OLD, False, id="a pre-approved step may use a corrected argument"),
    ],
)
async def test_decision_to_call_again_approves_only_the_request_that_it_saw(
    run, monkeypatch, is_pre_approved, decided, has_changed
):
    monkeypatch.setattr(_pivot, "_alert_and_wait", lambda *_: asyncio.Future())
    await start_step(run, toy.SHOUT, is_pre_approved=is_pre_approved, is_past_pivot=True)
    if not is_pre_approved:
        assert (await run.end("mail#1/ask", status("granted"))).people == 2
    await run.end("mail#1", permanent_error("declined", RecordState.ABSENT, type="Declined"))
    request = await run.end("mail#1/ask", status("granted", given=["anna"], digest=decided))
    assert (request.people, request.needs_approval) == ((1, False) if is_pre_approved else (2, True))
    call = await run.end("mail#2", APPLIED)
    assert (call.has_changed, call.asked, call.request) == (has_changed, has_changed, REQUEST)


@pytest.mark.parametrize(
    ("tool", "people", "reason", "has_changed"),
    [(toy.TELL_WORLD, 1, CHANGED_REASON, True), (toy.SHOUT, 2, "rows would be lost", False)],
    ids=["changed", "the tool's own reason"],
)
async def test_workers_reason_is_approved_with_the_request_and_the_step_runs_again(
    run, tool, people, reason, has_changed
):
    step, context = await start_step(run, tool, is_pre_approved=True)
    [record] = context.steps.records
    assert not (await run.end("mail#1", needs_approval(reason))).asked
    request = await run.end("mail#1/ask", status())
    assert request.request == {APPROVAL_REASON_FIELD: reason, **REQUEST}
    assert (request.people, request.has_changed, record.waits.risk) == (people, has_changed, tool.risk)
    assert (record.state, record.error, record.ended) == ("intended", None, None)
    await run.update("approve", digest=request.digest)
    await run.end("mail#1/word-1", status("granted"))
    call = await run.end("mail#1", APPLIED)
    assert (call.request, call.approval, call.asked, call.has_changed) == (REQUEST, reason, True, False)
    assert step.result().name == "new"


async def test_step_that_waits_with_a_reason_still_equals_a_call_with_its_arguments(run):
    """Otherwise a model could repeat the step. Only the approvers see the reason."""
    _, context = await start_step(run, is_pre_approved=True)
    await run.end("mail#1", needs_approval("it is a large invoice"))
    await run.end("mail#1/ask", status())
    records = context.steps.records
    assert ModelWrites(has_unchecked=False).find_equal_step(records, toy.TELL_WORLD, REQUEST) == "mail#1"
    assert "it is a large invoice" in "".join(render_step_table("running", records, context.steps.count()))


@pytest.mark.parametrize(
    ("reason", "pauses"),
    [(CHANGED_REASON, [0, 1, 2, 4, 8, 16, 32, 64, 128, 256, 300]), ("rows would be lost", [0, 0, 0])],
    ids=["two versions take turns", "the tool asks repeatedly"],
)
async def test_only_repeated_changes_pause_the_step(run, reason, pauses):
    await start_step(run, is_pre_approved=True)
    for seconds in pauses:
        await run.end("mail#1", needs_approval(reason))
        assert bool(run.activities) is not bool(run.timers)
        assert [note["step"] for note in run.memo.values() if note] == ["mail#1"] * len(run.timers)
        assert ((await run.fire_timer()).duration if run.timers else 0) == seconds
        await run.end("mail#1/ask", status("granted", digest=OLD))
        assert run.activities["mail#1"].input.has_changed


async def test_cancelling_the_step_ends_its_pause(run):
    step, context = await start_step(run, is_pre_approved=True)
    await run.end("mail#1", needs_approval())
    await run.end("mail#1/ask", status("granted", digest=OLD))
    await run.end("mail#1", needs_approval())
    context.in_flight.cancel("mail#1")
    await run_until_blocked()
    assert (step.cancelled(), run.timers, any(run.memo.values())) == (True, [], False)


@pytest.mark.parametrize(
    ("failure", "situation", "raised"),
    [
        pytest.param(
            permanent_error("no", RecordState.ABSENT, type="Refused"), {}, StepFailed, id="another error"
        ),
        pytest.param(
            needs_approval(), {"missing_patches": [Patch.TOOL_REQUESTS_APPROVAL]}, StepFailed, id="an old run"
        ),
        pytest.param(
            needs_approval(), {"handlers": {"approve": (print, None)}}, SagaRefused, id="its own handler"
        ),
    ],
)
async def test_step_fails_instead_of_asking(run, failure, situation, raised):
    vars(run).update(situation)
    step, context = await start_step(run, is_pre_approved=True)
    await run.end("mail#1", failure)
    assert (type(step.exception()), context.steps.records[0].state, run.activities) == (raised, "absent", {})


async def test_step_that_was_settled_cannot_ask_to_run_again(run):
    step, _ = await start_step(run, is_pre_approved=True)
    await run.end("mail#1", needs_approval(state=RecordState.INTENDED))
    await run.end("mail#1/settle-1", StepResult(state=RecordState.ABSENT))
    assert (type(step.exception()), run.activities) == (StepFailed, {})


async def test_cancelled_workflow_does_not_ask_again(run):
    step, _ = await start_step(run, is_pre_approved=True)
    run.cancellation = "stop"
    await run.end("mail#1", needs_approval())
    assert (step.cancelled(), run.activities) == (True, {})


@pytest.mark.parametrize("is_asked_by_worker", [False, True])
@pytest.mark.parametrize(
    ("state", "cancellation", "is_closed", "raised"),
    [
        pytest.param("rejected", None, False, StepFailed, id="rejected"),
        pytest.param("granted", "stop", False, asyncio.CancelledError, id="cancelled meanwhile"),
        pytest.param("granted", None, True, SagaRefused, id="the rollback began meanwhile"),
    ],
)
async def test_step_is_not_called_after_its_wait(
    run, is_asked_by_worker, state, cancellation, is_closed, raised
):
    step, context = await start_step(run, is_pre_approved=is_asked_by_worker)
    if is_asked_by_worker:
        await run.end("mail#1", needs_approval())
    run.cancellation = cancellation
    if is_closed:
        context.progress.prepare_unwind()
    await run.end("mail#1/ask", status(state))
    with pytest.raises(raised):
        step.result()
    assert (context.steps.records[0].request, run.activities) == (REQUEST, {})


async def test_large_requests_that_are_approved_together_start_in_separate_workflow_tasks(run):
    _, context = await start_step(run, is_pre_approved=True)
    await run.end("mail#1", needs_approval())
    await context.throttle.admit("another step", _MAX_WORKFLOW_TASK_BYTES - 2 * len(to_json(REQUEST)) + 1)
    await run.end("mail#1/ask", status("granted"))
    assert (context.throttle.waiting, run.activities) == (["toy.tell_world"], {})
