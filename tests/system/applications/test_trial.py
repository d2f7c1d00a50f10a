"""Rescind is never worse than a hand-written saga with the same activities, or than its last release."""

import inspect
import os
import random
import re

import pytest
from temporalio.api.workflowservice.v1 import GetSystemInfoRequest
from temporalio.client import Client

from rescind import undoable
from tests.compat.released.workers import LEDGER_VERSIONS
from tests.system.applications.judge import Case, Comparison, format_table
from tests.system.applications.program import list_programs, load_program
from tests.system.applications.provider import FAULTS
from tests.system.applications.trial import run_trial
from tests.system.field.trial import assert_none

pytestmark = pytest.mark.timeout(3600)

LAST_RELEASE = [*LEDGER_VERSIONS][-1]
SAMPLE_SIZE = 24
FAULTS_OF_0_6 = {
    "half a compensation is dropped": Case("trip", "sold out", "POST refunds #1", "503 before"),
    "a wrapped timeout skips the delay": Case("wire", "paid", "POST wires #1", "late arrival"),
    "a wrapped 504 counts as a decline": Case("checkout", "shipped", "POST charges #1", "504 after"),
    "a KeyError counts as a decline": Case("checkout", "shipped", "POST charges #1", "200 without fields"),
    "a late refund is doubled": Case("tickets", "seat taken", "POST credits #1", "late arrival"),
}
EAGER_FAULT_OF_0_6 = Case("rental", "licence expired")

# Three known limits of the first declarations. Their runs must alert, and the report explains them.
PARTIAL_WORK_IS_ADOPTED = {
    *(Case("rental", "licence expired", "POST checks #1", fault) for fault in FAULTS),
    *(
        Case("rental", "licence expired", "POST holds #1", fault)
        for fault in FAULTS.keys() - {"503 before", "late arrival"}
    ),
}
"""After an unknown outcome, a lookup that reports half of the work as all of it outranks the retry's final error."""
LATE_HALF_IS_NOT_REPEATED = {Case("trip", "sold out", "POST cancellations #1", "late arrival")}
"""The cancellation arrives during the wait before a repeat, so its refund needs an operator. 0.6.0 did not wait."""
LOST_REQUEST_IS_NOT_REPEATED = {
    Case("points", "redeemed", "POST debits #1", "503 before"),
    Case("points", "reward gone", "POST credits #1", "503 before"),
}
"""Without a key or a lookup, a request that did nothing looks like one that worked. A blind retry is right by luck."""
BLIND_REPEATS_OF_0_11 = {
    Case("points", "redeemed", "POST debits #1", "lost response"),
    Case("points", "reward gone", "POST credits #1", "lost response"),
}


def is_among(limit: set[Case], comparison: Comparison) -> bool:
    return comparison.declarations == "first" and comparison.case in limit


def draw_sample(cases: list[Case]) -> list[Case]:
    drawn = random.Random(int(os.environ.get("RESCIND_SEED", "1"))).sample(
        cases, min(SAMPLE_SIZE, len(cases))
    )
    limits = [*LATE_HALF_IS_NOT_REPEATED, *LOST_REQUEST_IS_NOT_REPEATED, min(PARTIAL_WORK_IS_ADOPTED)]
    return [*FAULTS_OF_0_6.values(), *BLIND_REPEATS_OF_0_11, *limits, *drawn]


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(draw_sample, id="sample"),
        pytest.param(list, id="whole", marks=pytest.mark.trial),
    ],
)
async def comparisons(request, servers, tmp_path_factory) -> list[Comparison]:
    programs = os.environ.get("RESCIND_TRIAL_PROGRAMS", "").split() or list_programs()
    folder = tmp_path_factory.mktemp("applications")
    compares_all = request.param is draw_sample or any(
        map(os.environ.get, ("RESCIND_SOAK", "RESCIND_TRIAL_PROGRAMS"))
    )
    found = await run_trial(servers, folder, programs, LAST_RELEASE, request.param, compares_all=compares_all)
    table = format_table(found, LAST_RELEASE) if compares_all else "Only the flawed cases were compared."
    print(f"\n{table}\nRuns and logs: {folder}")  # noqa: T201 - shown by `pytest -s`
    return found


def test_story_without_a_fault_ends_as_written_and_alerts_nobody(comparisons: list[Comparison]) -> None:
    assert_none(
        each
        for each in comparisons
        if each.case.fault is None
        for run in (each.by_hand, each.current)
        if (each.judge(run), run.has_completed)
        != ("right", load_program(each.case.program).stories[each.case.story].completes)
    )


def test_every_fault_was_injected(comparisons: list[Comparison]) -> None:
    assert any(each.current.case.fault for each in comparisons)
    assert_none(
        each
        for each in comparisons
        for run in (each.by_hand, each.released, each.current)
        if run.case.fault and run.case.request not in run.requests
    )


def test_no_run_hangs_or_has_wrong_books_without_an_alert(comparisons: list[Comparison]) -> None:
    assert_none(each for each in comparisons if each.judge(each.current) in ("wrong", "hangs"))


def test_books_that_were_right_on_the_last_release_are_right(comparisons: list[Comparison]) -> None:
    """An alert is an excuse only where that release has repeated a request on a guess."""
    assert_none(
        each
        for each in comparisons
        if each.released.has_right_books and not each.current.has_right_books
        if not is_among(LOST_REQUEST_IS_NOT_REPEATED, each)
    )


def test_known_limits_are_no_better_or_worse_than_reported(comparisons: list[Comparison]) -> None:
    limits = PARTIAL_WORK_IS_ADOPTED | LATE_HALF_IS_NOT_REPEATED
    assert_none(
        each
        for each in comparisons
        if is_among(limits, each) and each.judge(each.current) != "wrong, alerted"
    )
    assert_none(
        each
        for each in comparisons
        if is_among(LOST_REQUEST_IS_NOT_REPEATED, each) and not each.current.alerts
    )


def test_manual_needs_no_operator_where_the_hand_written_saga_is_right(comparisons: list[Comparison]) -> None:
    assert_none(
        each
        for each in comparisons
        if each.declarations == "manual" and each.judge(each.by_hand) == "right" != each.judge(each.current)
    )


def test_no_request_is_repeated_blindly(comparisons: list[Comparison]) -> None:
    assert_none(each for each in comparisons if each.current.has_blind_repeat)


def test_order_that_the_hand_written_saga_completes_is_not_rolled_back(comparisons: list[Comparison]) -> None:
    assert_none(
        each
        for each in comparisons
        if each.by_hand.has_completed and each.by_hand.has_right_books and not each.current.has_completed
        if not is_among(LOST_REQUEST_IS_NOT_REPEATED, each)
    )


def test_alert_names_a_declaration_where_the_hand_written_saga_is_right(
    comparisons: list[Comparison],
) -> None:
    options = "|".join(inspect.signature(undoable).parameters)
    assert_none(
        each
        for each in comparisons
        if each.judge(each.by_hand) == "right" and each.current.alerts
        if not re.search(
            rf"\b({options})=|declare `({options})`|idempotency_key\(\)", "\n".join(each.current.alerts)
        )
    )


@pytest.mark.trial
@pytest.mark.control
async def test_trial_finds_the_faults_of_0_6(servers, tmp_path) -> None:
    """This control shows that the trial can fail."""
    known = set(FAULTS_OF_0_6.values())
    client = await Client.connect(servers["TEMPORAL_ADDRESS"])
    version = (await client.workflow_service.get_system_info(GetSystemInfoRequest())).server_version
    # Later servers send an eager attempt its retry policy.
    if tuple(map(int, version.split(".")[:2])) < (1, 32):
        known.add(EAGER_FAULT_OF_0_6)
    found = await run_trial(
        servers, tmp_path, sorted({case.program for case in known}), "0.6.0", known.intersection
    )
    assert {each.case for each in found if each.judge(each.released) == "wrong"} == known
