"""How a workflow waits for an approval, or for an operator's decision about a step that failed past the pivot."""

import asyncio
from contextlib import suppress
from datetime import timedelta
from types import SimpleNamespace

import pytest
from temporalio import exceptions
from temporalio.exceptions import ApplicationError

from rescind import Risk, SagaRefused, SagaTakenOver, StepFailed
from rescind._core.approvals._decisions import is_denied
from rescind._core.approvals._payloads import RecordDecisionInput, RequestApprovalInput
from rescind._core.contract._sentences import (
    APPROVAL_REASON_FIELD,
    APPROVAL_TIMER_PREFIX,
    FAILURE_REASON,
    OPERATOR_TIMER_PREFIX,
)
from rescind._core.protocol._labels import SagaLabels
from rescind._core.protocol._operator_input import Proof
from rescind._core.protocol._payloads import UndoSpec
from rescind._core.protocol._report import PendingApproval
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._system_workflows import UndoSagaInput
from rescind._core.saga._approvals import count_required_approvers
from rescind._core.saga._options import SagaOptions
from rescind._core.saga._patches import Patch
from rescind._core.saga._ui_details import current_live_details
from tests.rescind import toy_world as toy
from tests.rescind.approvals.workflow_run import (
    CANCELLED,
    HOUR,
    NOW,
    REFUSED,
    TAKEN_OVER,
    Evicted,
    open_saga,
    status,
)
from tests.support.polling import run_until_blocked

STEP = {"saga": "order/first", "epoch": 0, "step": "mail#1", "seq": (1,), "tool": "shop.mail"}
WAITS = {"RescindWaitsFor": "approval", "RescindState": "waits for approval"}
UNDO = UndoSagaInput(saga="order/first", who="olga", why="sent in error")


async def ask(run, approvals, record, approvers=1):
    return await run.start(approvals.wait_for_approval(record, risk=Risk.HIGH, approvers=approvers))


async def ask_after_failure(run, approvals, record, approvers=0, watch=asyncio.Future):
    record.state, record.error = RecordState.ABSENT, "declined"
    return await run.start(
        approvals.wait_after_failure(
            record, risk=Risk.HIGH, approvers=approvers, watch=watch, before_undo=None
        )
    )


@pytest.mark.parametrize(
    ("tool", "missing_patches", "approvers"),
    [
        pytest.param(toy.MAKE_DEAR, [], 2, id="lossy"),
        pytest.param(toy.MAKE_DEAR, [Patch.APPROVAL_BEFORE_LOSS], 0, id="lossy in an old run"),
        pytest.param(toy.TELL_WORLD, [Patch.APPROVAL_BEFORE_LOSS], 1, id="irreversible in an old run"),
    ],
)
async def test_only_an_old_run_loses_data_without_approval(run, tool, missing_patches, approvers):
    run.missing_patches = missing_patches
    request = toy.MakeThing(world="w", name="a", padding="what was there")
    assert count_required_approvers(tool, request) == approvers


@pytest.mark.parametrize("name", ["approve", "reject"])
async def test_workflow_keeps_its_own_update_handler_and_cannot_ask(run, name):
    run.handlers[name] = own = (lambda: None, None)
    _, approvals, _ = open_saga()
    assert run.handlers == {name: own}
    with pytest.raises(SagaRefused, match=r"shop\.mail"):
        approvals.require_update_handlers("shop.mail")


async def test_request_describes_the_step_and_the_report_shows_the_ledgers_answer(run):
    context, approvals, record = open_saga()
    context.options = SagaOptions(reference="17")
    record.reversal = UndoSpec(
        compensate=None, settle="", start_to_close=1, first_wait=1, longest_wait=1, sensitive=("text",)
    )
    await ask(run, approvals, record, approvers=2)
    activity = run.activities["mail#1/ask"]
    assert (activity.type, activity.task_queue) == ("rescind.ask_for_approval", None)
    request = await run.end("mail#1/ask", status(left=60, given=["ben"]))
    labels = SagaLabels(workflow_type="Order", reference="17")
    assert request == RequestApprovalInput(
        **STEP, request={"text": "new"}, people=2, seconds=3600, sensitive=("text",), labels=labels
    )
    assert record.waits == PendingApproval(
        digest=request.digest, risk="high", people=2, given=["ben"], until=NOW + timedelta(seconds=60)
    )


@pytest.mark.parametrize("state", ["granted", "used"])
async def test_step_that_was_approved_before_a_reset_does_not_wait(run, state):
    _, approvals, record = open_saga()
    wait = await ask(run, approvals, record)
    await run.end("mail#1/ask", status(state))
    assert (wait.result(), record.state, run.attributes) == (False, "intended", [])
    with pytest.raises(ApplicationError, match="NotTaken"):
        await run.update("approve", step="mail#1")


@pytest.mark.parametrize(
    ("outcome", "why", "denied"),
    [
        pytest.param(status("rejected", why="too early"), "too early", True, id="rejected"),
        pytest.param(status("expired", why="too late"), "too late", True, id="expired"),
        pytest.param(REFUSED, REFUSED.message, False, id="the ledger refuses the request"),
    ],
)
async def test_step_without_approval_fails_as_absent(run, outcome, why, denied):
    _, approvals, record = open_saga()
    wait = await ask(run, approvals, record)
    await run.end("mail#1/ask", outcome)
    with pytest.raises(StepFailed, match=f"mail#1.*{why}") as failed:
        wait.result()
    assert (failed.value.step, failed.value.absent, is_denied(failed.value)) == ("mail#1", True, denied)
    assert (record.state, record.error) == ("absent", why)
    cause = failed.value.cause
    assert (cause.message, cause.non_retryable) == (why, True) if denied else cause.cause is REFUSED


@pytest.mark.parametrize("begin", [ask, ask_after_failure])
@pytest.mark.parametrize(
    ("failure", "raised"), [(TAKEN_OVER, SagaTakenOver), (CANCELLED, asyncio.CancelledError)]
)
async def test_takeover_or_cancellation_of_the_request_is_no_step_failure(run, begin, failure, raised):
    context, approvals, record = open_saga()
    wait = await begin(run, approvals, record)
    context.progress.prepare_unwind()
    await run.end("mail#1/ask", failure)
    with pytest.raises(raised):
        wait.result()
    assert (record.state, approvals.requests) == ("absent", {})


async def test_cancellation_that_the_request_activity_dropped_still_ends_the_wait(run):
    _, approvals, record = open_saga()
    wait = await ask(run, approvals, record)
    run.cancellation = "stop"
    await run.end("mail#1/ask", status())
    assert (wait.cancelled(), record.state, run.attributes) == (True, "absent", [])


async def test_vote_that_returns_after_the_step_was_cancelled_does_not_revive_the_wait(run):
    context, approvals, record = open_saga()
    wait = await ask(run, approvals, record)
    await run.end("mail#1/ask", status())
    vote = await run.update("approve", step="mail#1")
    context.in_flight.cancel("mail#1")
    await run_until_blocked()
    await run.end("mail#1/word-1", status("granted", has_changed=True))
    assert (wait.cancelled(), vote.exception(), record.state, record.waits) == (True, None, "absent", None)
    assert (approvals.has_pending_approvals, approvals.requests) == (False, {})


@pytest.mark.parametrize("begin", [ask, ask_after_failure])
async def test_eviction_changes_nothing(run, begin):
    context, approvals, record = open_saga()
    wait = await begin(run, approvals, record)
    await run.end("mail#1/ask", status())
    before, run.is_evicted = record.model_copy(), True
    context.in_flight.cancel("mail#1")
    await run_until_blocked()
    assert (type(wait.exception()), record, run.activities) == (Evicted, before, {})


@pytest.mark.parametrize(
    ("begin", "prefix"), [(ask, APPROVAL_TIMER_PREFIX), (ask_after_failure, OPERATOR_TIMER_PREFIX)]
)
async def test_only_the_ledger_ends_a_wait_whose_timer_has_fired(run, begin, prefix):
    _, approvals, record = open_saga()
    wait = await begin(run, approvals, record)
    request = await run.end("mail#1/ask", status(left=60))
    for poll, seconds, answer in [
        ("mail#1/look-1", 60, status(left=5)),
        ("mail#1/look-2", 5, status("expired")),
    ]:
        timer = await run.fire_timer()
        assert seconds < timer.duration.total_seconds() < seconds + 1
        assert timer.summary.startswith(prefix)  # reconciliation recognizes the wait by it
        assert (wait.done(), run.activities[poll].type) == (False, "rescind.look_at_approval")
        assert await run.end(poll, answer) == request
    assert (wait.done(), record.waits) == (True, None)


async def test_step_waits_until_the_ledger_has_accepted_enough_votes(run):
    _, approvals, record = open_saga()
    wait = await ask(run, approvals, record, approvers=2)
    digest, proof = run.activities["mail#1/ask"].input.digest, Proof(statement="text", signature="anna")
    await run.end("mail#1/ask", status(digest=digest))

    first = await run.update("approve", digest=digest[:8], proof=proof.model_dump())
    assert await run.end("mail#1/word-1", status(given=["anna"])) == RecordDecisionInput(
        **STEP, digest=digest, verdict="approve", who="anna", note="seen", word="update", proof=proof
    )
    assert "1 more of 2" in first.result()

    [timer], again = run.timers, await run.update("approve", step="mail#1")
    await run.end("mail#1/word-2", status(left=0, refused="approved twice"))
    with pytest.raises(ApplicationError, match="NotTaken: approved twice"):
        again.result()
    assert (wait.done(), record.waits.given, record.waits.until) == (False, ["anna"], NOW + HOUR)
    assert run.timers[0] is timer

    second = await run.update("approve", step="mail#1", who="ben")
    vote = await run.end("mail#1/word-3", status("granted", given=["anna", "ben"]))
    assert (vote.digest, vote.names_digest, vote.current) == (digest, False, None)
    assert (wait.result(), record.waits, run.timers, run.activities) == (False, None, [], {})
    assert second.result() == "mail#1 is approved by anna; ben"  # as in the manual


@pytest.mark.parametrize("step", [None, "mail#1", "a~mail#1"])
async def test_decision_waits_for_the_request_activity_of_its_own_step(run, step):
    _, approvals, record = open_saga("a")
    await ask(run, approvals, record)
    [(activity_id, activity)] = run.activities.items()
    with pytest.raises(ApplicationError, match="NotTaken"):
        await run.update("reject", step="b~mail#1")
    update = await run.update("reject", step=step, digest=activity.input.digest)
    assert list(run.activities) == [activity_id]
    await run.end(activity_id, status())
    assert (await run.end(*run.activities, status("rejected", why="too early"))).verdict == "reject"
    assert "too early" in update.result()


@pytest.mark.parametrize(
    ("searchable", "shown", "missing_patches", "names"),
    [
        pytest.param(True, True, [], list(WAITS), id="both"),
        pytest.param(True, False, [], ["RescindWaitsFor"], id="no RescindState"),
        pytest.param(False, True, [], ["RescindState"], id="no RescindWaitsFor"),
        pytest.param(False, False, [], [], id="neither"),
        pytest.param(True, True, [Patch.STATE_ATTRIBUTE], ["RescindWaitsFor"], id="an old run"),
    ],
)
async def test_wait_sets_only_registered_search_attributes(run, searchable, shown, missing_patches, names):
    run.missing_patches = missing_patches
    _, approvals, record = open_saga()
    wait = await ask(run, approvals, record)
    await run.end("mail#1/ask", status(searchable=searchable, shown=shown))
    await run.cancel(wait)
    assert run.attributes == ([{name: WAITS[name] for name in names}, dict.fromkeys(names)] if names else [])


@pytest.mark.parametrize("second", ["fax#1", "b~mail#1"], ids=["one saga", "two sagas"])
async def test_search_attributes_stay_until_the_last_wait_ends(run, second):
    context, approvals, record = open_saga("a")
    other = (
        (approvals, context.steps.make_record("fax", "shop.fax", "fax"))
        if second == "fax#1"
        else open_saga("b")[1:]
    )
    waits = [await ask(run, approvals, record), await ask(run, *other)]
    for activity_id in [*run.activities]:
        await run.end(activity_id, status(shown=True))
    for step, wait in zip(["a~mail#1", second], waits, strict=True):
        assert (run.attributes, wait.done()) == ([WAITS], False)
        await run.update("approve", step=step)
        await run.end(*run.activities, status("granted"))
        assert wait.result() is False
    assert run.attributes == [WAITS, dict.fromkeys(WAITS)]
    assert run.handlers["approve"][0].__self__.coordinators == {}  # a long run may have thousands of sagas


async def test_step_can_be_approved_if_another_ended_while_it_was_asking(run):
    context, approvals, record = open_saga()
    await ask(run, approvals, record)
    await ask(run, approvals, context.steps.make_record("fax", "shop.fax", "fax"))
    await run.end("mail#1/ask", status("granted"))
    await run.end("fax#1/ask", status())
    await run.update("approve", step="fax#1")
    assert list(run.activities) == ["fax#1/word-1"]


async def test_requester_of_an_undo_is_its_first_approver(run):
    _, approvals, record = open_saga(undo=UNDO)
    await ask(run, approvals, record, approvers=2)
    await run.end("mail#1/ask", status())
    first = await run.end("mail#1/word-1", status(given=["olga"]))
    assert (first.verdict, first.who, first.note, first.word) == ("approve", "olga", "sent in error", "reset")
    assert (first.undo, first.is_requester, record.waits.given) == (UNDO, True, ["olga"])
    await run.update("approve", step="mail#1")
    second = await run.end("mail#1/word-2", status("granted"))
    assert (second.undo, second.is_requester) == (UNDO, False)


@pytest.mark.parametrize(
    "answer", [status(given=["ben"]), status("rejected")], ids=["has a vote", "has ended"]
)
async def test_requester_does_not_vote_on_an_earlier_request_for_the_undo(run, answer):
    await ask(run, *open_saga(undo=UNDO)[1:], approvers=2)
    await run.end("mail#1/ask", answer)
    assert run.activities == {}


async def test_waiting_undo_shows_its_digest_in_the_web_ui(run):
    token = current_live_details.set(details := SimpleNamespace())
    await ask(run, *open_saga(undo=UNDO)[1:], approvers=2)
    current_live_details.reset(token)
    request = await run.end("mail#1/ask", status(given=["olga"]))
    assert request.digest in details.render()


async def test_undo_asks_on_the_sagas_queue_unless_that_has_no_workers(run):
    await ask(run, *open_saga(undo=UNDO)[1:], approvers=2)
    activity, unserved = run.activities["mail#1/ask"], exceptions.TimeoutType.SCHEDULE_TO_START
    assert (activity.task_queue, bool(activity.schedule_to_start_timeout)) == ("shop", True)
    await run.end("mail#1/ask", exceptions.TimeoutError("", type=unserved, last_heartbeat_details=[]))
    assert run.activities["mail#1/ask"].task_queue is None


@pytest.mark.parametrize(
    ("approvers", "people", "needs_approval"), [(0, 1, False), (1, 1, True), (2, 2, True)]
)
async def test_failed_step_asks_its_approvers_or_else_one_operator(run, approvers, people, needs_approval):
    await ask_after_failure(run, *open_saga()[1:], approvers)
    assert run.activities["mail#1/ask"].type == "rescind.ask_after_failure"
    request = await run.end("mail#1/ask", status(shown=True))
    assert (request.people, request.needs_approval) == (people, needs_approval)
    assert request.request == {APPROVAL_REASON_FIELD: FAILURE_REASON, "text": "new"}
    assert (request.has_failed, request.has_changed, run.attributes) == (True, False, [])


@pytest.mark.parametrize("is_pending", [False, True])
@pytest.mark.parametrize(
    ("verdict", "state", "outcome"),
    [("approve", "granted", "called again"), ("reject", "rejected", "its error")],
)
async def test_decision_about_a_failed_step_is_returned_and_ends_the_watch(
    run, verdict, state, outcome, is_pending
):
    _, approvals, record = open_saga()
    record.is_pending, watcher = is_pending, asyncio.Future()
    wait = await ask_after_failure(run, approvals, record, watch=lambda: watcher)
    await run.end("mail#1/ask", status())
    update = await run.update(verdict, step="mail#1")
    await run.end("mail#1/word-1", status(state))
    assert (wait.result(), watcher.cancelled()) == ((status(state), False), True)
    assert (record.request, record.error, record.waits) == ({"text": "new"}, "declined", None)
    assert (outcome in update.result(), "lookup" in update.result()) == (True, is_pending)


async def test_first_of_two_votes_does_not_decide_about_a_failed_step(run):
    wait = await ask_after_failure(run, *open_saga()[1:], approvers=2)
    await run.end("mail#1/ask", status())
    update = await run.update("approve", step="mail#1")
    await run.end("mail#1/word-1", status(given=["anna"]))
    assert ("1 more of 2" in update.result(), wait.done(), run.activities) == (True, False, {})


async def test_decision_without_an_update_is_read_from_the_ledger(run):
    wait = await ask_after_failure(
        run, *open_saga()[1:], watch=lambda: run.start_activity("", None, activity_id="watch")
    )
    await run.end("mail#1/ask", status())
    await run.end("watch", None)
    await run.end("mail#1/look-1", status("used"))
    assert wait.result() == (status("used"), False)


async def test_wait_for_an_operator_expires_if_its_watch_fails(run):
    wait = await ask_after_failure(
        run, *open_saga()[1:], watch=lambda: run.start_activity("", None, activity_id="watch")
    )
    await run.end("mail#1/ask", status())
    await run.end("watch", REFUSED)
    assert wait.result() == (status("expired", left=0, why=REFUSED.message), False)


@pytest.mark.parametrize("outcome", [status("expired"), TAKEN_OVER], ids=["withdrawn", "taken over"])
async def test_code_that_stops_waiting_for_an_operator_withdraws_its_request(run, outcome):
    _, approvals, record = open_saga()
    wait = await ask_after_failure(run, approvals, record)
    request = await run.end("mail#1/ask", status())
    await run.cancel(wait)
    await run.cancel(wait)  # a second cancellation does not interrupt the withdrawal
    assert (run.activities["mail#1/withdraw"].type, record.waits) == ("rescind.ask_after_failure", None)
    withdrawal = await run.end("mail#1/withdraw", outcome)
    assert (withdrawal.digest, withdrawal.has_failed, withdrawal.seconds) == (request.digest, True, 0)
    assert wait.cancelled()


@pytest.mark.parametrize("cause", ["timeout", "saga.undo"])
async def test_step_that_was_given_up_before_it_failed_asks_no_operator(run, cause):
    context, approvals, record = open_saga()

    async def fail_late():
        with suppress(asyncio.CancelledError):  # as the SDK does if the activity fails anyway
            await run.start_activity("", None, activity_id="mail#1")
        await approvals.wait_after_failure(
            record, risk=Risk.HIGH, approvers=0, watch=asyncio.Future, before_undo=None
        )

    step = await run.start(fail_late())
    if cause == "saga.undo":
        context.rollbacks.withdraw_step("mail#1")
    await run.cancel(run.activities["mail#1"].result if cause == "saga.undo" else step)
    assert list(run.activities) == ["mail#1/withdraw"]


async def test_cancelled_workflow_records_the_failure_and_leaves_the_request_to_the_sagas_stop(run):
    run.cancellation = "stop"
    wait = await ask_after_failure(run, *open_saga()[1:])
    await run.end("mail#1/ask", status())
    assert (wait.cancelled(), run.activities) == (True, {})
