"""What a saga concludes from each reply of its activities, and what it tells the next one. The replies are canned."""

from dataclasses import replace
from datetime import timedelta

import pytest
from temporalio import exceptions, workflow
from temporalio.common import Priority, RetryPolicy
from temporalio.exceptions import ApplicationError, RetryState, TimeoutType

from rescind import Restoration, Saga, undoable_remote
from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.contract._errors import TAKEN_OVER_FAILURE_TYPE
from rescind._core.contract._tool import ATTEMPT_OVERHEAD
from rescind._core.protocol._payloads import ForwardInput, StepQueueCheck, StepResult
from rescind._core.protocol._remote_calls import BeginRemoteResult
from rescind._core.saga._intercepted_call import _apply_call_options
from rescind._core.saga._remote_step import RemoteStep
from rescind._core.saga._scheduling import make_activity_error
from rescind._core.saga._stack import undo_in_reverse
from rescind._core.saga._step import read_failed_attempt
from tests.rescind.saga.conftest import Replies
from tests.rescind.saga.scripted import add_scripted_thing
from tests.rescind.saga.test_rules import make_context, make_record
from tests.rescind.toy_world import MAKE_THING, MakeThing

HOUR = timedelta(hours=1)
FORWARD = ForwardInput(saga="w/r", epoch=0, step="a#1", seq=(1,), tool="t", request={})


def fail(cause, *details, state=RetryState.NON_RETRYABLE_FAILURE):
    error = make_activity_error("a", "failed", state)
    if isinstance(cause, TimeoutType):
        cause = exceptions.TimeoutError("late", type=cause, last_heartbeat_details=[])
    error.__cause__ = ApplicationError("no", *details, type=cause) if isinstance(cause, str) else cause
    return error


POSTPONED = ApplicationError("not confirmed yet", type="EffectRemains", non_retryable=True)


def make_call(*args, **options):
    """Return what an interceptor receives for this activity call."""
    replies = Replies(None)
    workflow.start_activity(*args, **{"start_to_close_timeout": HOUR} | options)
    return replies.calls[0]


LOST, TAKEN_OVER = fail("Lost", state=RetryState.MAXIMUM_ATTEMPTS_REACHED), fail(TAKEN_OVER_FAILURE_TYPE)
NO_WORKER, TIMED_OUT = fail(TimeoutType.SCHEDULE_TO_START), fail(TimeoutType.START_TO_CLOSE)
ABSENT, INTENDED, IN_DOUBT = (StepResult(state=state) for state in ("absent", "intended", "in_doubt"))
FOUND, UNDONE = StepResult(state="applied", result={"name": "a"}, recovered=True), Restoration.exact()

FAILED_STEPS = {
    "found": ([LOST, FOUND], "Thing", "applied"),
    "found without a result": ([LOST, StepResult(state="applied")], "StepFailed", "applied"),
    "broken contract": ([fail("ContractBroken"), FOUND], "StepFailed", "applied"),
    "reused key": ([fail("KeyReused"), FOUND], "StepFailed", "applied"),
    "inconclusive": ([TIMED_OUT, IN_DOUBT], "StepFailed", "in_doubt"),
    "not settled": ([LOST, LOST], "StepFailed", "intended"),
    "taken over": ([LOST, TAKEN_OVER], "SagaTakenOver", "intended"),
    "never started": ([NO_WORKER, ABSENT], "StepFailed", "absent"),
    "never started, taken over": ([NO_WORKER, TAKEN_OVER], "SagaTakenOver", "intended"),
    "no retry started": ([NO_WORKER, INTENDED, FOUND], "Thing", "applied"),
    "no retry started, not settled": ([NO_WORKER, INTENDED, LOST], "StepFailed", "intended"),
    "no retry started, taken over": ([NO_WORKER, INTENDED, TAKEN_OVER], "SagaTakenOver", "intended"),
    "own NotFoundError": ([fail("NotFoundError", {"state": "absent"})], "StepFailed", "absent"),
}


@pytest.mark.parametrize(("answers", "outcome", "state"), FAILED_STEPS.values(), ids=FAILED_STEPS)
async def test_only_the_ledger_decides_the_outcome_of_a_failed_step(in_workflow, answers, outcome, state):
    async def check():
        saga = Saga()
        result = await Replies(*answers).run(saga.step(MAKE_THING, MakeThing(world="w", name="a")))
        [step] = saga.report().steps
        assert (type(result).__name__, step.state, not step.error) == (outcome, state, outcome == "Thing")
        assert getattr(result, "absent", False) == (state == "absent")
        assert step.recovered_by_lookup == (FOUND in answers)

    await in_workflow(check)


UNDOS = {
    "found": ("intended", [FOUND, UNDONE], "undone"),
    "absent": ("intended", [ABSENT], "absent"),
    "inconclusive": ("intended", [IN_DOUBT], "in_doubt"),
    "not settled": ("intended", [LOST], "in_doubt"),
    "taken over": ("applied", [TAKEN_OVER], "undoing"),
    "backlog": ("applied", [NO_WORKER, StepQueueCheck(), UNDONE], "undone"),
    "no worker": ("intended", [NO_WORKER, StepQueueCheck(escalated=IN_DOUBT)], "in_doubt"),
    "completed from outside": ("applied", [fail("UnreadableResult"), None], "stuck"),
}


@pytest.mark.parametrize(("before", "answers", "after"), UNDOS.values(), ids=UNDOS)
async def test_step_is_undone_where_it_ran_or_escalated(in_workflow, before, answers, after):
    async def check():
        saga, replies, record = Saga(), Replies(*answers), make_record(before)
        saga._context = make_context(record)
        saga._context.steps.set_placement(record.step, "bank", Priority(1))
        error = await replies.run(undo_in_reverse(saga._context, [record], whole=True))
        assert (record.state, error is not None) == (after, TAKEN_OVER in answers)
        own = [
            call
            for call in replies.calls
            if call.activity == "rescind.settle" or not call.activity.startswith("rescind.")
        ]
        assert {(call.task_queue, call.priority.priority_key) for call in own} == {("bank", 1)}
        assert all(call.schedule_to_start_timeout and not call.heartbeat_timeout for call in own)

    await in_workflow(check)


@pytest.mark.parametrize(("last_answer", "state"), [(UNDONE, "undone"), (fail("Stuck"), "stuck")])
async def test_wait_for_a_late_effect_follows_the_earlier_steps(in_workflow, last_answer, state):
    async def check():
        earlier = make_record("applied")
        later = make_record("applied")
        later.step, later.seq = "later#1", (9,)
        replies = Replies(fail(POSTPONED), UNDONE, last_answer)
        await replies.run(undo_in_reverse(make_context(earlier, later), [earlier, later], whole=True))
        calls = [(call.args[0].step, call.args[0].late_look) for call in replies.calls]
        assert calls == [
            ("later#1", "postpone"),
            (earlier.step, "postpone"),
            ("later#1", "after_earlier_steps"),
        ]
        assert (earlier.state, later.state) == ("undone", state)

    await in_workflow(check)


async def test_wait_that_would_outlast_the_run_is_no_postponement(in_workflow):
    """Temporal ends the retries of such a wait. Histories of 0.9.0 have that failure, and no second activity."""

    async def check():
        record, replies = make_record("applied"), Replies(fail("EffectRemains", state=RetryState.TIMEOUT))
        await replies.run(undo_in_reverse(make_context(record), [record], whole=True))
        assert (record.state, len(replies.calls)) == ("stuck", 1)

    await in_workflow(check)


async def test_partial_rollback_does_not_wait_for_a_late_effect(in_workflow):
    async def check():
        record, replies = make_record("applied"), Replies(UNDONE)
        await replies.run(undo_in_reverse(make_context(record), [record], whole=False))
        assert [call.args[0].late_look for call in replies.calls] == ["skip"]

    await in_workflow(check)


async def test_step_keeps_the_temporal_options_of_its_call(in_workflow):
    """The timeouts also cover the ledger, which counts the attempts."""
    kept = {"activity_id": "own", "task_queue": "bank", "summary": "s", "priority": Priority(1)}
    kept |= {"schedule_to_start_timeout": 2 * HOUR, "heartbeat_timeout": 3 * HOUR}
    padded = {"start_to_close_timeout": 4 * HOUR, "schedule_to_close_timeout": 5 * HOUR}
    policy = RetryPolicy(HOUR, maximum_attempts=7, non_retryable_error_types=["Declined"])

    def check():
        call = make_call(add_scripted_thing, retry_policy=policy, **kept, **padded)
        step = _apply_call_options(make_call("step", FORWARD), replace(call, headers={"tenant": "t"}))
        expected = kept | {name: timeout + ATTEMPT_OVERHEAD for name, timeout in padded.items()}
        expected |= {"retry_policy": replace(policy, maximum_attempts=0), "headers": {"tenant": "t"}}
        assert {name: getattr(step, name) for name in expected} == expected

    await in_workflow(check)


BEATS, ONCE = {"heartbeat_timeout": HOUR}, {"retry_policy": RetryPolicy(maximum_attempts=1)}


@pytest.mark.parametrize(
    ("idempotent", "options", "error", "expected"),
    [  # the outcome, the hours for which an attempt may still run, and whether the failure is definite
        (False, {}, NO_WORKER, ("REFUSED", 1, False)),
        (True, {}, NO_WORKER, ("UNKNOWN", 1, False)),
        (False, {}, TIMED_OUT, ("UNKNOWN", 0, False)),
        (False, BEATS, fail(TimeoutType.HEARTBEAT), ("UNKNOWN", 1, False)),
        (True, {}, fail("Busy"), ("UNKNOWN", 0, True)),
        (True, ONCE, fail("Busy"), ("REFUSED", 0, True)),
        (True, BEATS, LOST, ("UNKNOWN", 1, False)),
        (False, BEATS, LOST, ("UNKNOWN", 0, False)),
    ],
)
async def test_remote_failure_speaks_only_for_its_attempt(in_workflow, idempotent, options, error, expected):
    declaration = {
        "undo": "unwire",
        "lookup": "find",
        "creates": True,
        "refused": ["Busy"],
        "rejected": ["Declined"],
    }
    undoable_remote(
        "wire", idempotent=idempotent, undo_idempotent=False, max_provider_delay=HOUR / 60, **declaration
    )
    declared = REMOTE_DECLARATIONS.pop("remote.wire")

    async def check():
        call = replace(make_call("wire", 1, schedule_to_close_timeout=2 * HOUR, **options), headers={"a": 1})
        forward = make_call("step", FORWARD)
        replies = Replies(BeginRemoteResult(state="intended", attempt=2), error, INTENDED)
        failed = read_failed_attempt(
            await replies.run(RemoteStep(declared, call, "q", replies)._execute(forward))
        )
        begin, sent, finish = replies.calls[0], replies.calls[1].retry_policy, replies.calls[2].args[0]
        assert (finish.outcome.name, (finish.seconds - 60) / 3600, failed.definite) == expected
        assert (finish.attempt, finish.contradicts_lookup, failed.state) == (2, failed.definite, "intended")
        assert (begin.headers, begin.args[0].seconds > 7210) == (call.headers, True)
        assert sent.maximum_attempts == (not idempotent or options is ONCE)
        assert sent.non_retryable_error_types == ["Declined"]

    await in_workflow(check)


async def test_undo_learns_when_a_delayed_run_times_out(in_workflow, monkeypatch):
    async def check():
        record, replies, info = make_record("applied"), Replies(UNDONE), workflow.info()
        delayed = replace(info, workflow_start_time=info.start_time - 2 * HOUR, run_timeout=HOUR)
        with monkeypatch.context() as patch:
            patch.setattr(workflow, "info", lambda: delayed)
            await replies.run(undo_in_reverse(make_context(record), [record], whole=True))
        assert replies.calls[0].args[0].run_ends_at == info.start_time + HOUR

    await in_workflow(check)
