"""What the approval activities tell the ledger and the approvers. The ledger's own rules are in `ledger/rules/`."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from temporalio.exceptions import ApplicationError

from rescind._core.contract._errors import TAKEN_OVER_FAILURE_TYPE
from rescind._core.contract._sentences import CHANGED_REASON, FORBIDDEN_REASON
from rescind._core.ledger._errors import TakenOver
from rescind._core.ledger._results import (
    ApproverVote,
    LedgerRefusal,
    Refusal,
)
from rescind._core.protocol._labels import SagaLabels
from rescind._core.protocol._operator_input import Hold, Identity
from rescind._core.protocol._payloads import ForwardInput
from rescind._core.protocol._states import GateState, RecordState, SagaState
from rescind._core.worker.internal import _approvals
from tests.rescind import toy_world as toy
from tests.rescind.approvals.stub_worker import (
    ADDRESS,
    NEW,
    NOW,
    OLD,
    SAGA,
    STEP,
    Worker,
    answer,
    request,
)

NOT_OPEN = LedgerRefusal(Refusal.SAGA_NOT_OPEN, SagaState.SEALED)


@pytest.fixture
def worker():
    return Worker()


@pytest.fixture(params=["plain", "encrypted"])
def any_worker(worker, request):
    if request.param == "encrypted":
        vars(worker.ledger._encryption).update(is_enabled=True, digest_key=b"key")
    return worker


async def find_objection(worker, tool, **fields):
    """Return the reason and the step's state if the call needs approval."""
    try:
        await _approvals.require_valid_approval(
            worker.runtime, tool, ForwardInput(**{**STEP, "request": {}, **fields})
        )
    except ApplicationError as error:
        failure = error
    else:
        return None
    assert (failure.type, failure.non_retryable) == ("StepNeedsApproval", True)
    return failure.message, failure.details[0].state


@pytest.mark.parametrize(
    ("tool", "call", "reason"),
    [
        pytest.param(toy.TELL_WORLD, {"approval": "input"}, FORBIDDEN_REASON, id="pre-approved"),
        pytest.param(
            toy.TELL_WORLD, {}, FORBIDDEN_REASON, id="only the worker knows that it is irreversible"
        ),
        pytest.param(toy.MAKE_THING, {"approval": "input"}, FORBIDDEN_REASON, id="only the workflow does"),
        pytest.param(toy.MAKE_DEAR, {"request": {"padding": "what was there"}}, FORBIDDEN_REASON, id="lossy"),
        pytest.param(toy.MAKE_THING, {}, None, id="reversible"),
        pytest.param(toy.SHOUT, {"approval": "input"}, None, id="its rule allows pre-approval"),
        pytest.param(toy.TELL_WORLD, {"asked": True}, None, id="approved"),
        pytest.param(
            toy.TELL_WORLD, {"asked": True, "has_changed": True}, CHANGED_REASON, id="changed since"
        ),
    ],
)
async def test_policy_decides_whether_a_call_needs_approval(worker, tool, call, reason):
    worker.enforce_policy()
    assert await find_objection(worker, tool, **call) == (reason and (reason, "absent"))


@pytest.mark.parametrize("state", RecordState)
async def test_changed_request_is_stopped_wherever_an_attempt_could_begin(worker, state):
    worker.ledger.steps[ADDRESS] = SimpleNamespace(state=state)
    expected = {"absent": (CHANGED_REASON, "absent"), "intended": (CHANGED_REASON, "intended")}.get(state)
    assert await find_objection(worker, toy.TELL_WORLD, asked=True, has_changed=True) == expected
    assert await find_objection(worker, toy.TELL_WORLD, approval="input") is None


async def test_request_is_recorded_with_its_secrets_masked_but_bound_to_them(worker):
    labels = SagaLabels(workflow_type="Order", reference="17")
    status = await worker.run("ask_for_approval", request("old", sensitive=("text",), labels=labels))
    [recorded] = worker.ledger.requests
    assert recorded["shown"].pop("request")["text"] != "old"
    assert recorded == {
        "run": "reset",
        "digest": OLD.digest,
        "is_before_undo": False,
        "people": 2,
        "seconds": 60,
        "labels": labels,
        "tool": "shop.mail",
        "has_failed": False,
        "shown": {"step": "mail#1", "workflow": "order", "tool": "shop.mail"},
    }
    assert status.digest == OLD.digest


@pytest.mark.parametrize(
    ("attribute", "flags"), [("RescindWaitsFor", (True, False)), ("RescindState", (False, True))]
)
async def test_request_reports_the_namespaces_search_attributes(worker, attribute, flags):
    worker.attribute = attribute
    status = await worker.run("ask_for_approval", OLD)
    assert (status.searchable, status.shown) == flags


@pytest.mark.parametrize("state", GateState)
async def test_approvers_hear_only_of_a_request_that_waits(worker, state):
    worker.ledger.request_answer = answer(state)
    assert (await worker.run("ask_for_approval", OLD)).state is state
    assert worker.announced == ([OLD] if state == "waiting" else [])


async def test_failed_step_is_not_announced_and_its_holder_is_warned_before_a_withdrawal(worker, monkeypatch):
    async def report(runtime, step):
        reports.append((step.seconds, len(runtime.ledger.requests)))

    reports = []
    monkeypatch.setattr(_approvals, "report_abandoned_hold", report)
    for seconds in (60, 0):
        await worker.run("ask_after_failure", request("old", seconds, has_failed=True))
    assert [(each["has_failed"], each["seconds"]) for each in worker.ledger.requests] == [
        (True, 60),
        (True, 0),
    ]
    assert (reports, worker.announced) == ([(0, 1)], [])


@pytest.mark.parametrize(
    ("state", "rejection", "why"),
    [
        ("waiting", None, None),
        ("expired", None, "expired"),
        ("rejected", ApproverVote("cleo", "no", NOW), "cleo: no"),
    ],
)
async def test_poll_returns_the_votes_and_why_the_step_must_not_start(worker, state, rejection, why):
    votes = (ApproverVote("anna", "agreed", NOW), ApproverVote("ben", None, NOW))
    worker.ledger.request_answer = answer(state, votes, rejection)
    status = await worker.run("look_at_approval", OLD)
    assert (status.state, status.given, status.left) == (state, ["anna: agreed", "ben"], 60)
    assert why in status.why if why else status.why is None
    assert (worker.ledger.requests, worker.announced) == ([], [])


@pytest.mark.parametrize("name", ["ask_for_approval", "look_at_approval"])
@pytest.mark.parametrize(
    ("reply", "failure"),
    [
        (LedgerRefusal(Refusal.KEYS_DIFFER, SagaState.OPEN), "RefusedByLedger"),
        (TakenOver(SAGA, "undo", 4), TAKEN_OVER_FAILURE_TYPE),
    ],
)
async def test_request_that_the_ledger_refuses_is_not_retried(worker, name, reply, failure):
    worker.ledger.request_answer = reply
    with pytest.raises(ApplicationError) as raised:
        await worker.run(name, OLD)
    assert (raised.value.type, raised.value.non_retryable) == (failure, True)


@pytest.mark.parametrize(("verdict", "state"), [("approve", "granted"), ("reject", "rejected")])
@pytest.mark.parametrize(
    "current", [None, request("old", has_changed=True)], ids=["known", "an older history"]
)
async def test_unchanged_request_is_decided_without_naming_its_digest(any_worker, verdict, state, current):
    any_worker.ledger.vote_answer = answer(state)
    await any_worker.given(OLD)
    status = await any_worker.decide(verdict, current=current, names_digest=False)
    ledger, cleo = any_worker.ledger, Identity(name="cleo")
    stored = ledger.digests.key_digest(OLD.digest)
    assert (status.state, status.refused, status.author, status.has_changed) == (state, None, cleo, False)
    assert status.digest == OLD.digest or verdict == "reject"
    assert ledger.votes == [
        {"digest": stored, "verdict": verdict, "who": cleo, "note": "seen", "decision_id": "update"}
    ]
    assert ([each["digest"] for each in ledger.requests], any_worker.announced) == ([stored], [])


async def test_request_from_before_encryption_keeps_its_plain_digest(worker):
    await worker.given(OLD)
    vars(worker.ledger._encryption).update(is_enabled=True, digest_key=b"key")
    await worker.given(OLD)
    await worker.decide()
    assert {each["digest"] for each in (*worker.ledger.requests, *worker.ledger.votes)} == {OLD.digest}


@pytest.mark.parametrize("pending", [OLD, NEW], ids=["replaced now", "replaced earlier"])
@pytest.mark.parametrize(
    ("seen", "names_digest"),
    [
        pytest.param(OLD, True, id="the old digest"),
        pytest.param(OLD, False, id="only the step"),
        pytest.param(NEW, False, id="only the step, for which the workflow supplied the new digest"),
    ],
)
async def test_approval_without_the_new_digest_only_shows_the_new_request(
    any_worker, pending, seen, names_digest
):
    await any_worker.given(pending)
    status = await any_worker.decide(seen=seen, current=NEW, names_digest=names_digest)
    assert (status.state, status.digest, status.has_changed, status.left) == ("waiting", NEW.digest, True, 60)
    assert NEW.digest in status.refused
    assert (any_worker.ledger.votes, any_worker.announced) == ([], [NEW])
    recorded = any_worker.ledger.requests[-1]
    assert (recorded["run"], recorded["shown"]["workflow"]) == ("reset", "order")
    assert [recorded["shown"][name] for name in ("request", "has_changed", "needs_approval")] == [
        {"text": "new"},
        True,
        True,
    ]


@pytest.mark.parametrize(("state", "announced"), [("granted", []), ("waiting", [NEW])])
async def test_new_digest_replaces_the_request_and_votes_for_it(any_worker, state, announced):
    ledger = any_worker.ledger
    await any_worker.given(OLD)
    ledger.vote_answer = answer(state)
    status = await any_worker.decide(seen=NEW, current=NEW)
    assert (status.state, status.refused, status.digest, status.has_changed) == (
        state,
        None,
        NEW.digest,
        True,
    )
    assert ledger.votes[0]["digest"] == ledger.requests[-1]["digest"] == ledger.digests.key_digest(NEW.digest)
    assert any_worker.announced == announced


async def test_first_vote_on_an_unchanged_request_does_not_announce_it_again(worker):
    await worker.given(OLD)
    worker.ledger.vote_answer = answer("waiting")
    await worker.decide(current=request("old", has_changed=True))
    assert worker.announced == []


async def test_changed_request_of_a_failed_step_is_left_to_operators(worker):
    await worker.given(OLD)
    await worker.decide(current=request("new", has_changed=True, has_failed=True, needs_approval=False))
    recorded = worker.ledger.requests[-1]
    assert (recorded["has_failed"], recorded["shown"]["needs_approval"], worker.announced) == (
        True,
        False,
        [],
    )


@pytest.mark.parametrize(
    ("seen", "current", "rejected"),
    [
        pytest.param(OLD, NEW, OLD, id="the ledger's digest"),
        pytest.param(NEW, NEW, OLD, id="the report's digest"),
        pytest.param(request("other"), NEW, request("other"), id="another digest is left to the ledger"),
        pytest.param(NEW, None, NEW, id="so it is without a deploy"),
    ],
)
async def test_rejection_holds_for_either_request_and_replaces_neither(any_worker, seen, current, rejected):
    ledger = any_worker.ledger
    await any_worker.given(OLD)
    status = await any_worker.decide("reject", seen, current=current)
    assert [vote["digest"] for vote in ledger.votes] == [ledger.digests.key_digest(rejected.digest)]
    assert (status.has_changed, len(ledger.requests), any_worker.announced) == (False, 1, [])


async def test_rejection_of_a_request_that_a_restore_lost_is_left_to_the_ledger(worker):
    await worker.decide("reject", NEW, current=NEW)
    assert worker.ledger.votes[0]["digest"] == NEW.digest


async def test_deploy_does_not_revive_a_request_that_has_ended(worker):
    await worker.given(OLD)
    worker.ledger.is_pending = False
    status = await worker.decide(seen=NEW, current=NEW)
    assert (len(worker.ledger.requests), worker.ledger.votes[0]["digest"], status.has_changed) == (
        1,
        NEW.digest,
        False,
    )


@pytest.mark.parametrize("seen", [OLD, NEW], ids=["old digest", "new digest"])
@pytest.mark.parametrize(
    ("reply", "state", "refused"),
    [(answer("granted"), "granted", None), (NOT_OPEN, "waiting", f"mail#1: {NOT_OPEN.why.sentence}")],
    ids=["needs no approval", "refused"],
)
async def test_replacement_that_does_not_wait_gets_no_vote(worker, seen, reply, state, refused):
    await worker.given(OLD)
    worker.ledger.request_answer = reply
    status = await worker.decide(seen=seen, current=NEW)
    assert (status.state, status.refused, worker.ledger.votes, worker.announced) == (state, refused, [], [])


async def test_refused_vote_still_reports_the_replacement(worker):
    await worker.given(OLD)
    worker.ledger.vote_answer = NOT_OPEN
    status = await worker.decide(seen=NEW, current=NEW)
    assert (bool(status.refused), status.digest, status.has_changed) == (True, NEW.digest, True)


@pytest.mark.parametrize(
    ("reply", "cause"),
    [
        pytest.param(NOT_OPEN, NOT_OPEN.why.sentence, id="refused"),
        pytest.param(replace(NOT_OPEN, hold=Hold(who="hugo", until=NOW)), "hugo", id="held"),
        pytest.param(TakenOver(SAGA, "the sweeper", 4), "the sweeper", id="taken over"),
    ],
)
async def test_refused_vote_leaves_the_step_waiting_and_names_the_cause(worker, reply, cause):
    worker.ledger.vote_answer = reply
    status = await worker.decide()
    assert (status.state, status.author, cause in status.refused) == ("waiting", None, True)
