"""How a sweep's findings become an alert, and what one sweep passes to the next."""

from datetime import timedelta
from unittest.mock import AsyncMock, Mock

import pytest

from rescind._core.alerts._models import AlertConfig
from rescind._core.sweeper import _incidents, _workflow
from rescind._core.sweeper._activity import Sweeper
from rescind._core.sweeper._findings import sealed_orphan_finding, sweep_error_finding
from rescind._core.sweeper._workflow import SweepInput, SweepResult, SweepWorkflow
from rescind.recovery import Sweeping
from tests.rescind.alerts.pager import Pager

CONFIG = AlertConfig((Pager("pager"),), approval_channels=(Pager("mail"),))
FINDING = sweep_error_finding("order/run", "card 4242")


async def sweep(params, findings, *, config=CONFIG, has_keys=False, cursor=""):
    """Run the activity, as if its pages had these findings and it stopped at the cursor."""
    ledger = AsyncMock(has_keys=has_keys)
    ledger.compare.return_value, ledger.unattended.return_value = 7, []
    ledger.read_digest.return_value = Mock(causes=[], is_due=False)
    ledger.watch_timeline.return_value.is_paused = False
    sweeper = Sweeper(Mock(ledger=ledger), Mock(namespace="default"), params, config)
    sweeper.tally.findings, sweeper._sweep_pages = [*findings], AsyncMock(return_value=cursor)
    return await sweeper.run()


@pytest.fixture
def run_workflow(monkeypatch):
    """Runs the workflow after the `last` result. Returns its result, its activity's input and its alert's number."""

    async def run(last, *findings, can_start=True, **options):
        async def run_activity(_spec, params, *_):
            inputs.append(params)
            return await sweep(params, findings, **options)

        start, inputs = AsyncMock(return_value=can_start), []
        monkeypatch.setattr(_workflow.workflow, "get_last_completion_result", lambda _: last)
        monkeypatch.setattr(_workflow, "start_internal_activity", run_activity)
        monkeypatch.setattr(_workflow, "start_sweep_alert", start)
        result = await SweepWorkflow().run(Sweeping())
        return result, inputs[0], start.call_args.args[0].alert.number if start.called else None

    monkeypatch.setattr(_incidents, "recall_incidents", AsyncMock(return_value={}))
    return run


@pytest.mark.parametrize("has_keys", [False, True])
async def test_encryption_keeps_errors_out_of_the_alert_and_its_log(caplog, has_keys):
    params = SweepInput(sweeping=Sweeping(), after="", incidents={})
    [sent] = (await sweep(params, [FINDING], has_keys=has_keys)).alerts.values()
    assert (sent.channels, sent.limit) == (["pager"], CONFIG.pace.alert_for)
    for text in (sent.alert.model_dump_json(), caplog.text):
        assert ("order/run" in text, "card 4242" in text) == (True, not has_keys)


# Each sweep has its findings, its circumstances, and the number of the alert that it tries to start.
SWEEPS = {
    "each is started once": [([FINDING], {}, 1), ([FINDING], {}, None), ([], {}, 0), ([], {}, None)],
    "an alert cannot start": [
        ([FINDING], {"can_start": False}, 1),
        ([FINDING], {}, 2),
        ([FINDING], {}, None),
    ],
    "an all-clear cannot start": [
        ([FINDING], {}, 1),
        ([], {"can_start": False}, 0),
        ([], {}, 0),
        ([], {}, None),
    ],
    "the sweep has not read every page": [([FINDING], {}, 1), ([], {"cursor": "a"}, None), ([], {}, 0)],
    "there is no channel": [([FINDING], {"config": AlertConfig()}, None)],
}


@pytest.mark.parametrize("sweeps", SWEEPS.values(), ids=SWEEPS)
async def test_next_sweep_sends_only_what_is_still_due(run_workflow, sweeps):
    last = SweepResult()
    for findings, circumstances, expected in sweeps:
        last, _, number = await run_workflow(last, *findings, **circumstances)
        assert number == expected


async def test_undelivered_alert_loses_neither_the_cursor_nor_the_count(run_workflow):
    last, _, _ = await run_workflow(SweepResult(), FINDING, can_start=False, cursor="order")
    _, params, _ = await run_workflow(last)
    assert (params.after, params.looks) == ("order", 7)


async def test_each_kind_has_its_own_incident_and_all_clear(run_workflow):
    old = [sealed_orphan_finding(f"{number}/run") for number in range(120)]
    first, _, _ = await run_workflow(SweepResult(), *old)
    second, _, _ = await run_workflow(first, *old, FINDING)
    third, _, _ = await run_workflow(second, *old)

    [earlier], [opened], [closed] = (each.alerts.values() for each in (first, second, third))
    assert earlier.alert.incident_key != opened.alert.incident_key == closed.alert.incident_key
    assert (opened.alert.total, opened.alert.group_key) == (1, "sweep/not-looked-at")
    assert (closed.alert.is_all_clear, closed.limit) == (True, timedelta(days=1))
    assert [*third.incidents] == ["sealed-and-gone"]


async def test_stored_shared_incident_takes_no_new_finding_and_is_closed(run_workflow):
    [reported] = (await run_workflow(SweepResult(), FINDING))[0].incidents.values()
    before = SweepResult(asking=reported)
    new = sweep_error_finding("new/run", "")
    upgraded, _, _ = await run_workflow(before, FINDING, new)
    resolved, _, _ = await run_workflow(upgraded, new)

    assert (upgraded.ask, upgraded.alerts["not-looked-at"].alert.total, resolved.alerts) == (None, 1, {})
    assert resolved.ask.alert.is_all_clear
    assert resolved.ask.alert.reference == "the sweeper of the namespace default"  # which determines its key


async def test_all_clear_of_a_recalled_incident_is_repeated_if_it_cannot_start(run_workflow):
    _incidents.recall_incidents.return_value = (await run_workflow(SweepResult(), FINDING))[0].incidents
    last = SweepResult()
    for can_start, expected in ((False, 0), (True, 0), (True, None)):
        last, _, number = await run_workflow(last, can_start=can_start)
        assert number == expected
