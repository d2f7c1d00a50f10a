"""Each further run fails the step that has its mistake, and no correct step."""

import pytest

from rescind.testing import Fault, RunVerdict, check_saga
from tests.rescind.further_runs import steps

AFTER_RETRY = [Fault.LOST_ONCE, Fault.LOOKUP_LAGS, Fault.REGRETTED]
CONTRACT = [Fault.LOOKUP_CONTRACT, Fault.REGRETTED]


def in_ci(*values):
    return pytest.param(*values, marks=pytest.mark.ci)


def summarize(report):
    return [(point.step.removeprefix("further_"), point.fault, point.found) for point in report.wrong]


@pytest.mark.parametrize(
    ("name", "fault", "verdict"),
    [
        ("own_write", Fault.LOST_ONCE, RunVerdict.SILENT),
        in_ci("own_write_with_state", Fault.LOST_ONCE, RunVerdict.WRONG_RESULT),
        in_ci("lost_id", Fault.LOST_ONCE, RunVerdict.SILENT),
        in_ci("declined_id", Fault.LOST_ONCE, RunVerdict.WRONG_RESULT),
        in_ci("wrong_id", Fault.LOOKUP_LAGS, RunVerdict.WRONG_RESULT),
    ],
)
async def test_recovered_result_that_defeats_the_undo_fails(check, name, fault, verdict):
    report = await check(name, faults=[fault, Fault.REGRETTED])
    assert summarize(report) == [(name, fault, verdict)], str(report)
    assert report.wrong[0].left


async def test_recovered_step_passes_if_it_is_undone_or_asks_for_an_operator(check):
    report = await check("setter", "pay", "asks_operator", faults=AFTER_RETRY)
    assert "a lookup: 1 passed" in str(report.require())


@pytest.mark.parametrize(
    ("name", "fix"), [("unshared", "GetOrCreate"), in_ci("removes_both", "its own call")]
)
async def test_undo_of_the_first_saga_that_removes_the_seconds_work_fails(check, name, fix):
    report = await check(name, faults=[Fault.REPEATED])
    (point,) = report.wrong
    assert (point.step, point.fault, point.found) == (f"further_{name}", Fault.REPEATED, RunVerdict.LOST_WORK)
    assert (point.left, fix in point.advice) == ((), True)


async def test_undo_of_the_first_saga_passes_if_it_keeps_the_seconds_work(check):
    report = await check("pay", "shared", "setter", faults=[Fault.REPEATED])
    assert "a lookup: 1 passed" in str(report.require())


@pytest.mark.parametrize(
    "fixes",
    [
        {"raises_for_nothing": "return None", "any_record": "too broad"},
        in_ci(
            {"returns_false": "such a value", "wrong_type": "what the call returns", "resends": "only read"}
        ),
        in_ci(
            {"ignored_filter": "by the key alone", "blind": "missed the effect", "unsent_key": "never reads"}
        ),
    ],
    ids=", ".join,
)
async def test_each_wrong_lookup_fails_with_its_own_fix(check, fixes):
    report = await check(*fixes, faults=[Fault.LOOKUP_CONTRACT])
    assert summarize(report) == [(name, Fault.LOOKUP_CONTRACT, RunVerdict.WRONG_RESULT) for name in fixes]
    assert all(fix in point.advice for fix, point in zip(fixes.values(), report.wrong, strict=True)), report


async def test_lookup_that_reads_one_page_fails_and_the_earlier_records_are_undone(check):
    report = await check("first_page", "seat", "pay", faults=CONTRACT)
    assert [point.step for point in report.wrong] == ["further_first_page", "take_seat"], str(report)
    assert max(map(len, steps.RECORDS.values())) < steps.PAGE_SIZE


@pytest.mark.parametrize(
    "names", [("pay_once", "capture", "lags"), in_ci(("by_kind", "by_kind", "shared", "shared"))]
)
async def test_lookup_passes_if_it_is_late_consumed_or_sees_an_equal_call(check, names):
    report = await check(*names, faults=CONTRACT)
    assert "a lookup: 1 passed" in str(report.require())


@pytest.mark.ci
async def test_lookup_by_name_may_find_the_equal_call_of_another_run(checked_client):
    account = steps.open_account()
    report = await check_saga(
        steps.RunSteps,
        lambda: (account, ["by_kind"]),
        lambda: steps.read_account(account),
        activities=steps.ACTIVITIES,
        temporal=checked_client,
        faults=[Fault.LOOKUP_CONTRACT],
    )
    assert "a lookup: 1 passed" in str(report.require())


@pytest.mark.parametrize(
    ("name", "cause"), [("any_record", "may belong to another call"), in_ci("wrong_type", "not a result")]
)
async def test_operator_despite_a_lookup_is_reported_with_the_cause(check, name, cause):
    report = await check(name, faults=[Fault.LOOKUP_LAGS])
    assert [point.found for point in report.require().points] == [RunVerdict.TOLD]
    assert [cause in line for line in str(report).splitlines() if line.startswith("WARN")] == [True]


@pytest.mark.parametrize(
    ("name", "fault", "blame"),
    [
        ("unsent_key", Fault.LOST_ONCE, "The call never reads"),
        in_ci("false_decline", Fault.LOST, "counted as a decline"),
        in_ci("idle_undo", Fault.REGRETTED, "returned, but changed nothing"),
        in_ci("partial_undo", Fault.REGRETTED, "did not restore"),
    ],
)
async def test_advice_does_not_blame_a_correct_lookup(check, name, fault, blame):
    report = str(await check(name, faults=[fault]))
    assert blame in report
    assert "ake the lookup" not in report


@pytest.mark.parametrize(
    ("name", "blame"), [("lossy_state", "`state` does not show"), in_ci("unnoticed_fee", "but this remains")]
)
async def test_undo_that_fails_without_a_fault_is_blamed_in_every_run(check, name, blame):
    report = await check(name, faults=[*AFTER_RETRY, Fault.CANCELLED, Fault.REPEATED])
    assert f"undo of further_{name}" in {point.step for point in report.wrong}
    assert all(blame in point.advice for point in report.wrong), str(report)


async def test_each_result_is_reported_before_the_next_run_begins(check):
    lines = []

    def say(line):
        lines.append((line, len(steps.RECORDS)))

    report = await check("pay", faults=[Fault.FAILS, Fault.LOST_ONCE], say=say, at_a_time=1)
    (_, at_start), *results = lines
    assert len(results) == len(report.points)
    for number, (point, (line, accounts)) in enumerate(zip(report.points, results, strict=True), start=1):
        assert line.startswith(f"[{number}/")
        assert point.trouble in line
        assert accounts == at_start + number


@pytest.mark.parametrize(("options", "count"), [({}, 1), ({"model_requests": True}, 2)])
async def test_model_request_gets_faults_only_on_request(check, options, count):
    report = await check("pay", "model", faults=[Fault.FAILS], **options)
    assert [point.step for point in report.require().points] == [
        "further_pay",
        "agent__further__model_request",
    ][:count]
