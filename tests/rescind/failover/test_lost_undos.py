"""How a repair replays undos and the decisions of operators. `Repair.writes` explains the expected words."""

from dataclasses import replace

import pytest
from temporalio.api.failure.v1 import Failure

from rescind._core.contract._sentences import UNREPEATED_MARK
from rescind._core.protocol._saga_activities import (
    CANCELLED_OUT,
    RECORD_OVERLAPPING_CALL_ACTIVITY,
    REQUEST_UNDO_ACTIVITY,
    UNDONE_AFTER_COMMIT,
)
from rescind._core.protocol._states import RecordState
from tests.rescind.failover.builders import (
    CHANGED,
    HOUR,
    KEY,
    SAGA,
    SAGA_ID,
    STEP,
    UNCHANGED,
    VERIFIED,
    accepted,
    activity,
    assert_fields,
    call,
    claim,
    decision,
    during,
    ended_ago,
    failed,
    repair,
    saga_activity,
    settle,
    timed_out,
    undo,
    unfinished,
    with_input,
)
from tests.support.cases import table

STUCK = failed(undo(), "stuck", "Stuck", facts={})
INTERRUPTED = timed_out(undo())
RETRYING = replace(unfinished(undo()), output_json={"state": "undoing", "facts": {}})
GIVEN_UP = activity("rescind.give_up", None)
OWN_UNDO = saga_activity("rescind.record_explicit_undo", {"state": "undone"}, saga=SAGA, epoch=0, step=STEP)
WAIVE, RESOLVE = decision("waive", "resolved"), decision("resolve", "resolved")
RETRY, REOPEN = decision("retry", "undoing"), decision("reopen", "stuck")
HOLD, RELEASE = decision("hold", "stuck", 5 * HOUR), decision("hold", "stuck", 0)
ABSENT, CONFIRM = decision("absent", "absent"), decision("confirm", "applied")
REFUSED = {"answer": "refused", "why": "not_fitting", "state": "undone"}
OUTSTANDING = STEP | {"state": "applied", "changed": True, "reversal": None}
OVERLAPPING_CALL = saga_activity(
    RECORD_OVERLAPPING_CALL_ACTIVITY.name,
    {"repeated": [], "restoration": {"grade": "unverified"}, "keys": [KEY]},
    root=SAGA,
    tools=["bank.charge"],
    call={"name": "refund", "service": None, "target": "orders", "arguments": []},
)
REASON = {"kind": "failed", "message": "sold out"}


@table(
    "item, expected",
    {
        "a return": (
            undo("residue", "a fee remains"),
            {
                "state": "undone",
                "restoration": {"grade": "residue", "detail": "a fee remains"},
                "is_unrepeated": False,
                "undo_reason": None,
            },
        ),
        "an undo that was not repeated": (
            undo("unverified", f"Not found. {UNREPEATED_MARK}."),
            {"is_unrepeated": True},
        ),
        "a conflict": (
            failed(undo(), "stuck", "Conflict"),
            {"state": "stuck", "undo_outcome": "conflict", "error": "failed"},
        ),
        "the last attempt": (STUCK, {"state": "stuck", "undo_outcome": "failed"}),
        "a numbered attempt": (failed(undo(), "stuck", facts={}, undo_attempt=3), {"undo_attempt": 3}),
        "an attempt in an old history": (STUCK, {"state": "stuck", "undo_attempt": None}),
        "a refusal": (failed(undo(), "stuck", "Refused"), {"state": "stuck", "undo_outcome": "final"}),
        "a workflow that gives up": (
            with_input(GIVEN_UP, reason="no worker", why=REASON),
            {"state": "stuck", "error": "no worker", "undo_outcome": None, "undo_reason": None},
        ),
        "a savepoint": (undo(why=REASON), {"undo_reason": REASON}),
        "a further step of a savepoint": (undo(why="ship#1"), {"undo_reason": {"same_as": f"{SAGA}/ship#1"}}),
        "the workflow's own call": (undo(arguments=[]), {"undo_reason": {"kind": "rolled_back"}}),
        "its own call after the commit": (
            OWN_UNDO,
            {"state": "undone", "restoration": UNDONE_AFTER_COMMIT.model_dump(), "is_unrepeated": False},
        ),
    },
)
async def test_step_is_restored_as_its_undo_has_left_it(item, expected):
    done = await repair([item], "applied", restore_facts=UNCHANGED)

    assert_fields(done.step, **expected)
    assert done.rebuilder.restored == {SAGA}


async def test_step_without_a_compensation_is_stuck_with_an_error_that_names_its_tool():
    step = (await repair([GIVEN_UP], "applied")).step

    assert (step["state"], "bank.charge" in step["error"]) == ("stuck", True)


@table("item", {"a call": failed(call(), "absent"), "an undo": STUCK})
async def test_long_error_is_truncated(item):
    done = await repair([replace(item, failure=Failure(message="no " * 5000))])

    assert 0 < len(done.step["error"]) < 15_000


async def test_two_calls_that_cancel_out_are_both_undone():
    done = await repair([with_input(OWN_UNDO, reversed_by="refund#1")])

    restored = {each.effect_key: each.step["restoration"] for each in done.calls_to("restore_step")}
    assert restored == dict.fromkeys([KEY, f"{SAGA}/refund#1"], CANCELLED_OUT.model_dump())


@table(
    "history, writes",
    {
        "a return": ([undo()], "undone check"),
        "a timeout": ([INTERRUPTED], "assume"),
        "an attempt that is running": ([unfinished(undo())], "assume"),
        "an activity that has not started": ([unfinished(undo(), attempts=0)], ""),
        "an error that reports the calls": ([STUCK], "stuck facts"),
        "an error that does not report them": ([failed(undo(), "stuck")], "stuck assume"),
        "an error is no return": ([failed(undo(), "undone")], "assume"),
        "the wait after an attempt that has reported": ([replace(RETRYING, is_waiting=True)], "facts"),
        "the attempt after one that has reported": ([RETRYING], "facts assume"),
        "a workflow that gives up": ([GIVEN_UP], "stuck"),
        "a later undo gets stuck": ([INTERRUPTED, STUCK], "assume stuck facts assume"),
        "a decision lies between them": ([INTERRUPTED, RETRY, STUCK], "assume retry stuck facts"),
    },
)
async def test_compensation_is_assumed_to_have_run_unless_its_attempt_has_reported(history, writes):
    assert (await repair(history, "applied")).writes == writes


async def test_interrupted_undo_is_left_to_the_lookup_and_proves_no_loss():
    done = await repair([INTERRUPTED], "applied")

    assert_fields(done.calls[-1], saga_id=SAGA_ID, keys=[KEY], is_assumed=True)
    assert done.calls[-1].known == {
        "unknown_undo": {},
        "may_have_returned": True,
        "was_seen": True,
        "was_seen_last": False,
    }
    assert done.rebuilder.restored == set()


@pytest.mark.parametrize(("answer", "restored"), [(CHANGED, {SAGA}), (UNCHANGED, set())])
async def test_facts_of_a_failed_undo_are_restored_and_encrypted_as_declared(answer, restored):
    facts = {"undo": {"value": None}, "unknown_undo": {}}
    done = await repair([failed(undo(), "stuck", facts=facts)], "applied stuck", restore_facts=answer)

    assert_fields(done.calls[-1], saga_id=SAGA_ID, keys=[KEY], known=facts, is_assumed=False)
    assert (done.calls[-1].raw["known"].encrypt, done.rebuilder.restored) == (["undo"], restored)


@table(
    "history, journal, writes",
    {
        "everything is lost": ([call(), STUCK, WAIVE], "", "start applied stuck facts waive check"),
        "the undo has survived": ([undo()], "applied undoing undone", ""),
        "a late effect followed the undo": ([undo()], "applied undone applied", ""),
        "only the decision is lost": ([STUCK, WAIVE], "applied stuck", "facts waive"),
        "the decision has survived": ([call(), STUCK, WAIVE], "applied stuck this-run/waive:resolved", ""),
        "a decision before 0.7.0 names the saga's run": (
            [STUCK, WAIVE],
            "stuck first-run/waive:resolved",
            "",
        ),
        "the second decision is lost": (
            [STUCK, WAIVE, REOPEN, undo()],
            "stuck this-run/waive:resolved",
            "reopen undone check",
        ),
        "both decisions have survived": (
            [WAIVE, REOPEN, undo()],
            "this-run/waive:resolved this-run/reopen:stuck",
            "undone check",
        ),
        "a hold changes no state": ([HOLD, STUCK], "stuck this-run/hold:", "facts"),
        "a lost hold changes none either": ([HOLD, STUCK], "applied", "hold facts"),
        "a lost retry gets stuck again": ([STUCK, RETRY, STUCK], "stuck", "facts retry stuck facts"),
        "a recorded retry gets stuck again": (
            [STUCK, RETRY, STUCK],
            "stuck this-run/retry:undoing",
            "stuck facts",
        ),
        "a recorded retry has its outcome": (
            [STUCK, RETRY, STUCK],
            "stuck this-run/retry:undoing stuck",
            "facts",
        ),
        "an automatic retry has only its start": ([STUCK, STUCK], "stuck undoing", "facts stuck facts"),
        "the start belongs to a later undo": ([STUCK, unfinished(undo())], "stuck undoing", "facts assume"),
        "the start follows a rejected undo": ([failed(undo(), "stuck")], "stuck undoing", "assume"),
        "a late effect is being undone": ([undo()], "undone applied undoing", ""),
        "an undo finds the step waived": ([WAIVE, undo(), REOPEN], "stuck", "waive reopen"),
        "an undo finds a recorded waiver": ([WAIVE, undo(), REOPEN], "this-run/waive:resolved", "reopen"),
        "an undo finds the step absent": ([ABSENT, settle("absent"), undo()], "this-run/absent:absent", ""),
        "a reset applies a step that was absent": (
            [ABSENT, call(), undo()],
            "in_doubt",
            "absent start applied undone check",
        ),
        "a call does not close a step": ([timed_out(call()), undo()], "intended", "intended undone check"),
        "a doubt is confirmed": (
            [settle("in_doubt"), CONFIRM, undo()],
            "intended",
            "start in_doubt confirm undone check",
        ),
        "a doubt recurs after a retry": (
            [decision("retry", "intended"), settle("in_doubt")],
            "in_doubt",
            "retry start in_doubt",
        ),
        "a lookup is no decision": ([decision("look_up", "undone")], "stuck", ""),
        "a decision was rejected": ([failed(WAIVE, None)], "stuck", ""),
        "an own undo was not accepted": ([replace(OWN_UNDO, output_json={"state": "stuck"})], "applied", ""),
        "a retry's undo ends before the decision does": (
            [during(undo(), 2, 3), during(RETRY, 1, 4)],
            "stuck",
            "retry undone check",
        ),
        "a step is waived during its undo": ([during(WAIVE, 2, 3), during(undo(), 1, 4)], "stuck", "waive"),
        "an earlier repair has handed the step over": ([call(), STUCK, WAIVE], "this-run/2:stuck", "waive"),
        "it has done so at an event of another run": ([undo()], "first-run/1:stuck", "undone check"),
    },
)
async def test_replay_begins_after_the_last_decision_in_the_journal(history, journal, writes):
    assert (await repair(history, journal)).writes == writes


async def test_decision_before_0_7_0_is_recognized_although_its_activity_id_has_a_slash():
    waiver = decision("waive", "resolved")
    waiver.scheduled.activity_id = "charge#1/waive"

    assert (await repair([waiver], "first-run/charge#1/waive:resolved")).writes == ""


async def test_decision_of_another_reconciliation_does_not_stand_for_a_lost_one():
    assert (await repair([HOLD], "stuck other-run/hold:", resolve=accepted("stuck"))).writes == "hold"


@table(
    "item, expected",
    {
        "a waiver": (
            WAIVE,
            {
                "verdict": "waive",
                "who": "anna",
                "note": "checked",
                "word": "this-run/waive",
                "seen": None,
                "options": {"seconds": None, "fingerprint": None},
            },
        ),
        "a verified author": (decision("waive", "resolved", author=VERIFIED), {"who": "anna@example.com"}),
        "a typed result": (CONFIRM, {"verdict": "confirm", "result_body": '"typed"'}),
        "a stored result": (decision("confirm", "applied", confirmed="found"), {"result_body": '"found"'}),
        "a lookup that disagrees": (
            decision("resolve", "resolved", seen="found", disagrees=True),
            {"verdict": "done", "seen": {"words": "found", "disagrees": True}},
        ),
        "a lookup that agrees": (
            decision("resolve", "resolved", seen="gone"),
            {"seen": {"words": "gone", "disagrees": False}},
        ),
        "a correction": (
            decision("waive", "resolved", was_disputed=True),
            {"options": {"seconds": None, "fingerprint": None, "corrects": True}},
        ),
    },
)
async def test_decision_is_repeated_as_it_was_made_once_its_step_is_escalated(item, expected):
    done = await repair([item], "applied")

    _, escalation, repeated = done.calls
    assert_fields(
        escalation, function="restore_escalation", saga_id=SAGA_ID, effect_key=KEY, place=[3], is_hold=False
    )
    assert_fields(repeated, saga_id=SAGA_ID, caller_epoch=-1, effect_key=KEY, **expected)
    assert done.rebuilder.restored == {SAGA}


@table(
    "item, age, least, most",
    {
        "a current hold": (HOLD, 2, 2.5 * HOUR, 3 * HOUR),
        "an expired hold, which is no release": (HOLD, 6, 1e-9, 0.1),
        "a release": (RELEASE, 2, 0, 0),
    },
)
async def test_hold_gets_the_time_that_it_has_left(item, age, least, most):
    _, escalation, hold = (await repair([ended_ago(item, age)], "stuck")).calls

    assert escalation.is_hold
    assert least <= hold.options["seconds"] <= most


@table(
    "item, answer, writes",
    {
        "the ledger refuses": (CONFIRM, REFUSED, "confirm hand_over"),
        "the ledger asks to wait": (ABSENT, {"answer": "wait", "wait": 1}, "absent hand_over"),
        "the step ends in another state": (RETRY, accepted("in_doubt"), "retry hand_over"),
        "a hold fits any state": (HOLD, accepted("in_doubt"), "hold"),
        "a hold is refused": (HOLD, REFUSED, "hold hand_over"),
        "a released hold has expired": (RELEASE, REFUSED, "hold"),
    },
)
async def test_decision_that_does_not_fit_hands_its_step_over(item, answer, writes):
    assert (await repair([item], "stuck", resolve=answer)).writes == writes


async def test_handover_stops_the_replay_and_marks_the_end_of_the_history():
    done = await repair(
        [CONFIRM, STUCK, RETRY, undo()], "undone", resolve=REFUSED, hand_over={"state": "stuck"}
    )

    assert done.writes == "confirm hand_over"
    assert_fields(done.calls[-1], saga_id=SAGA_ID, effect_key=KEY, place=[3], word="this-run/4")
    assert (done.rebuilder.handed_over, done.rebuilder.restored) == ({KEY: "stuck"}, {SAGA})


@table(
    "item, name",
    {
        "a call": (call(), "the call"),
        "a lookup": (settle("applied"), "a check"),
        "an undo": (undo(), "an undo"),
    },
)
async def test_handover_says_which_activity_has_an_unknown_outcome(item, name):
    done = await repair([timed_out(item), CONFIRM], "intended", resolve=REFUSED)

    assert f"{name} (outcome unknown)" in done.calls[-1].why


async def test_handover_quotes_the_end_of_a_long_history():
    done = await repair(
        [CONFIRM, *[STUCK] * 20, WAIVE, REOPEN, undo()], resolve=REFUSED, hand_over={"state": "stuck"}
    )

    why = done.calls[-1].why
    assert why.index("waive") < why.index("reopen") < why.index("undone")
    assert "confirm" not in why


@pytest.mark.parametrize(("state", "restored"), [("stuck", {SAGA}), (None, set())])
async def test_undo_that_the_ledger_ignores_goes_to_an_operator_unless_the_step_is_cleared(state, restored):
    done = await repair([undo()], "in_doubt", restore_step=UNCHANGED, hand_over={"state": state})

    assert (set(done.calls[-1].expected), done.rebuilder.restored) == (
        {"absent", "undone", "resolved"},
        restored,
    )


@table(
    "history, place",
    {
        "an undo": ([unfinished(undo(), attempts=0)], [3]),
        "a claim": ([claim()], [0]),
        "a claim and its undo": ([claim(), undo()], [3]),
    },
)
async def test_step_that_only_its_undo_shows_goes_to_an_operator_if_it_ends_without_a_row(history, place):
    check = (await repair(history)).calls_to("hand_over")[-1]

    assert (check.effect_key, check.place, set(check.expected)) == (KEY, place, set(RecordState))


@table(
    "history, writes",
    {
        "a resolved step": ([RESOLVE, claim(), undo()], "done reopen undone check"),
        "an undo that ends before the claim does": (
            [RESOLVE, during(undo(), 3, 4), during(claim(), 2, 5)],
            "done reopen undone check",
        ),
        "a lookup before the undo": (
            [RESOLVE, claim(), settle("applied"), undo()],
            "done reopen start applied undone check",
        ),
        "a step that is outstanding": ([claim(), undo()], "undone check"),
        "a claim that leaves the step alone": ([RESOLVE, claim(take_back=[])], "done"),
        "a claim that failed": ([RESOLVE, failed(claim(), None)], "done"),
    },
)
async def test_claim_reopens_a_resolved_step_that_it_undoes(history, writes):
    assert (await repair(history, "stuck", resolve=accepted("resolved"))).writes == writes


@table(
    "requester, who, answer, restored",
    {
        "a verified requester": (VERIFIED, "anna@example.com", accepted("stuck"), {SAGA}),
        "a reopening that has survived": (None, "ben", REFUSED, set()),
    },
)
async def test_reopening_names_the_requester_of_the_undo(requester, who, answer, restored):
    done = await repair([claim(requester=requester)], "resolved", resolve=answer)

    assert_fields(*done.calls_to("resolve"), effect_key=KEY, who=who, note="returned")
    assert done.rebuilder.restored == restored


@table(
    "item, facts",
    {
        "a request for an undo": (
            saga_activity(
                REQUEST_UNDO_ACTIVITY.name,
                {"is_requested": True, "outstanding": [OUTSTANDING]},
                saga=SAGA,
                step="charge#1",
            ),
            {"undo_requested": True},
        ),
        "an overlapping call": (
            replace(OVERLAPPING_CALL, saga=SAGA),
            {"overlapping_call": "refund", "overlapping_arguments": [None]},
        ),
    },
)
async def test_what_the_workflow_has_recorded_about_an_undo_is_restored_as_a_fact(item, facts):
    [restored] = (await repair([item])).calls

    assert_fields(restored, saga_id=SAGA_ID, keys=[KEY], known=facts, is_assumed=False)


@pytest.mark.parametrize(("stored", "written"), [("found", None), (None, '"found"')])
async def test_confirmed_result_that_was_unchanged_is_written_only_if_the_ledger_lacks_it(stored, written):
    step = {
        "state": "stuck",
        "tool": "charge",
        "version": 1,
        "tries": 1,
        "request": {},
        "before": None,
        "result": stored,
        "unproven": [],
        "found": False,
        "origin": None,
    }
    confirm = decision("confirm", "applied", confirmed="found", keeps_result=True)
    done = await repair([confirm], "applied", fetch_step=step)
    assert_fields(done.calls[-1], function="resolve", result_body=written)
