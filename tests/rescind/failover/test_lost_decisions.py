"""Which approval requests and votes a repair repeats. `Repair.writes` explains the expected words."""

import json
from dataclasses import replace

import pytest

from rescind._core.temporal_reads._history_call import HistoryCall
from tests.rescind.failover.builders import (
    HOUR,
    KEY,
    KEYS,
    SAGA_ID,
    STEP,
    VERIFIED,
    accepted,
    activity,
    assert_fields,
    call,
    decision,
    during,
    ended_ago,
    failed,
    make_run,
    repair,
    settle,
    timed_out,
    undo,
    unfinished,
    with_input,
)
from tests.support.cases import table

ASKED = STEP | {"request": "old", "people": 2, "seconds": 5 * HOUR}


def request(state: str = "waiting", digest: str = "old", **params: object) -> HistoryCall:
    name = "rescind.ask_after_failure" if params.get("has_failed") else "rescind.ask_for_approval"
    result = {"state": state, "refused": None, "digest": digest}
    return activity(name, result, **ASKED | {"request": digest} | params)


def poll(state: str, **params: object) -> HistoryCall:
    return activity("rescind.look_at_approval", {"state": state, "refused": None}, **ASKED | params)


def vote(state: str, who: str = "anna", **fields: object) -> HistoryCall:
    """Return a vote that has left the request in `state`."""
    verdict, result = (
        "reject" if state == "rejected" else "approve",
        {"state": state, "refused": None} | fields,
    )
    return activity(
        "rescind.take_approval",
        result,
        digest="old",
        verdict=verdict,
        who=who,
        note="fine",
        word="update-1",
    )


def vote_after_deploy(who: str, digest: str = "new", state: str = "waiting", **fields: object) -> HistoryCall:
    """Return a vote on changed code. Each request is named after its digest."""
    item = vote(state, who, digest=digest, has_changed=True, **fields)
    return with_input(item, current=ASKED | {"request": digest, "has_changed": True})


def while_open(*history: HistoryCall) -> list[HistoryCall]:
    return [replace(item, run=make_run(is_open=True)) for item in history]


DECLINED, ASK_AGAIN = failed(call(), "absent"), request(has_failed=True)
PARTIAL = settle("applied", result=None, why="one of two parcels")
CONFIRM = decision("confirm", "applied")


@table(
    "history, writes",
    {
        "no answer": ([request(), vote("waiting")], ""),
        "a rejection": ([request(), vote("waiting"), vote("rejected")], "ask approve reject"),
        "an expiry": ([request(), poll("expired")], "ask expired"),
        "an approval that was not used": ([request(), vote("granted")], ""),
        "an approval that was used": (
            [request(), poll("waiting"), vote("granted"), call()],
            "ask approve start applied",
        ),
        "a vote whose activity outlasts the call": (
            [request(), during(call(), 3, 4), during(vote("granted"), 2, 5)],
            "ask approve start applied",
        ),
        "an approval after a vote that failed": (
            [request(), timed_out(vote("granted")), vote("granted"), call()],
            "ask approve start applied",
        ),
        "an approved call without effect": ([request(), vote("granted"), DECLINED], "start absent"),
        "a refused vote": ([request(), vote("rejected", refused="not an approver")], ""),
        "a vote that failed": ([request(), timed_out(vote("rejected"))], ""),
        "a vote without its request": ([vote("rejected")], ""),
        "a reset that asks again": ([request(), poll("expired"), request()], ""),
        "a reset that finds the rejection": (
            [request(), vote("rejected"), request("rejected")],
            "ask reject ask",
        ),
    },
)
async def test_closed_workflow_gets_back_the_votes_that_chose_its_path(history, writes):
    assert (await repair(history)).writes == writes


async def test_approval_is_not_repeated_for_a_step_that_the_journal_has_seen_applied():
    assert (await repair([request(), vote("granted"), call()], "applied undoing")).writes == "start applied"


@table(
    "history, writes",
    {
        "no answer": ([DECLINED, ASK_AGAIN], "start absent"),
        "an approval": ([DECLINED, ASK_AGAIN, vote("granted")], "start absent ask approve granted"),
        "a rejection": ([DECLINED, ASK_AGAIN, vote("rejected")], "start absent ask reject"),
        "an expiry": ([DECLINED, ASK_AGAIN, poll("expired", has_failed=True)], "start absent ask expired"),
        "a reset that grants the request": (
            [DECLINED, request("granted", has_failed=True)],
            "start absent ask granted",
        ),
        "a call that the scan does not reach": ([ASK_AGAIN, vote("granted")], "ask approve granted"),
        "a lookup that found nothing": (
            [timed_out(call()), settle("absent"), ASK_AGAIN, vote("rejected")],
            "start absent ask reject",
        ),
        "a partial effect": (
            [PARTIAL, ASK_AGAIN, poll("expired", has_failed=True)],
            "start applied ask expired",
        ),
        "a reset that calls again": (
            [DECLINED, ASK_AGAIN, poll("expired", has_failed=True), call()],
            "start applied",
        ),
        "a reset whose call is running": (
            [DECLINED, ASK_AGAIN, vote("rejected"), unfinished(call())],
            "intended",
        ),
        "a confirmation": ([DECLINED, ASK_AGAIN, CONFIRM], "start absent ask confirm"),
        "a reset that gets the confirmed result": (
            [DECLINED, ASK_AGAIN, CONFIRM, call()],
            "start absent ask confirm start applied",
        ),
        "a hold": ([DECLINED, ASK_AGAIN, decision("hold", "absent", HOUR)], "start absent hold"),
    },
)
async def test_request_after_a_failure_is_restored_if_it_was_answered_and_the_step_not_called_again(
    history, writes
):
    assert (await repair(history)).writes == writes


async def test_request_and_vote_are_repeated_as_they_were_made():
    done = await repair([request(), vote("waiting"), poll("expired")])

    [asked], [voted], [ended] = map(done.calls_to, ("ask", "decide", "restore_request_end"))
    assert_fields(asked, effect_key=KEY, caller_epoch=-1, asking_run="this-run", needed=2, seconds=5 * HOUR)
    assert json.loads(asked.for_people)["workflow"] == "order"
    assert_fields(voted, effect_key=KEY, seen_digest="old", who="anna", note="fine", word="update-1")
    assert_fields(ended, saga_id=SAGA_ID, effect_key=KEY)


async def test_vote_keeps_the_author_and_the_digest_that_the_worker_has_recorded():
    done = await repair([request(), vote("rejected", author=VERIFIED, digest="new")])

    assert_fields(done.calls[-1], who="anna@example.com", seen_digest="new")
    assert done.calls[-1].author["identity"] == "ssh"


async def test_vote_in_an_encrypted_ledger_has_the_keyed_digest_of_its_request():
    [asked] = (await repair(while_open(request()), keys=KEYS)).calls_to("ask")
    plain, stored = json.loads(asked.for_people)["digest"], {"approval": asked.asked_digest}
    *_, read, voted = (
        await repair(while_open(vote("waiting", digest=plain)), keys=KEYS, stored_digests=stored)
    ).calls

    assert read.effect_key == KEY
    assert voted.seen_digest == asked.asked_digest != plain


@pytest.mark.parametrize(("age", "left"), [(2, 3), (6, 0)])
async def test_open_request_gets_only_the_time_that_it_has_left(age, left):
    [asked] = (await repair(while_open(ended_ago(request(), age)))).calls_to("ask")

    assert asked.seconds == pytest.approx(left * HOUR, rel=0.1)


@table(
    "history, expected",
    {
        "no change": ([request(), vote("waiting"), poll("waiting")], "old anna"),
        "a reset that asks again": ([request(), request(digest="new")], "new"),
        "a change": ([request(), vote("waiting"), vote_after_deploy("ben")], "new ben"),
        "a change after an activity that failed": (
            [request(), timed_out(vote("waiting")), vote_after_deploy("ben")],
            "new ben",
        ),
        "a second vote on the new request": (
            [request(), vote_after_deploy("ben"), vote_after_deploy("cleo")],
            "new ben cleo",
        ),
        "a second change": (
            [request(), vote_after_deploy("ben"), vote_after_deploy("cleo", "newer")],
            "newer cleo",
        ),
        "a revert": (
            [request(), vote("waiting"), vote_after_deploy("ben"), vote_after_deploy("cleo", "old")],
            "old cleo",
        ),
        "a refused vote that finds the change": (
            [request(), vote("waiting"), vote_after_deploy("ben", refused="changed")],
            "new",
        ),
        "a request that the new code has made": (
            [request(digest="new"), vote("waiting"), vote_after_deploy("ben")],
            "new anna ben",
        ),
        "a request that the scan does not reach": ([vote_after_deploy("ben")], "ben"),
        "a request of another step": (
            [request(), request(digest="other", step="ship#1"), vote_after_deploy("ben")],
            "other new ben",
        ),
        "a request of another saga": (
            [request(), request(digest="other", saga="other/run"), vote_after_deploy("ben")],
            "other new ben",
        ),
    },
)
async def test_changed_request_replaces_the_old_one_and_its_votes(history, expected):
    """The expected words are the requests and the voters."""
    calls = [
        each for each in (await repair(while_open(*history))).calls if each.function in ("ask", "decide")
    ]

    assert [
        json.loads(each.for_people)["request"] if each.function == "ask" else each.who for each in calls
    ] == expected.split()


async def test_changed_request_belongs_to_the_run_that_found_the_change():
    found = replace(vote_after_deploy("ben", state="rejected"), run=make_run("reset-run"))
    done = await repair([request(), DECLINED, found])

    assert (done.writes, done.calls_to("ask")[0].asking_run) == ("start absent ask reject", "reset-run")


async def test_lookup_of_an_earlier_release_does_not_restore_an_undone_step_as_absent():
    assert (await repair([call(), undo(), settle("absent")])).writes == "start applied undone check check"


@pytest.mark.parametrize("recorded", ["absent", "undone"])
@pytest.mark.parametrize(
    "answer", [accepted("undone"), {"answer": "refused", "why": "not_fitting", "state": "undone"}]
)
async def test_step_that_is_declared_absent_after_its_undo_stays_undone(recorded, answer):
    history = [call(), undo(), decision("absent", recorded)]
    assert (
        await repair(history, "applied undoing undone", resolve=[answer])
    ).writes == "start applied absent"
