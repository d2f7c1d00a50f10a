"""A remote call is sent only for an attempt that the ledger has just recorded, with the same request."""

import dataclasses
from datetime import UTC, datetime, timedelta
from unittest.mock import AsyncMock, Mock

import pytest
from temporalio import workflow

from rescind._core._timings import TIMINGS
from rescind._core.protocol._keys import provider_key
from rescind._core.protocol._payloads import ForwardInput
from rescind._core.protocol._remote_calls import BeginRemoteResult
from rescind.evidence._classification import AttemptOutcome
from tests.rescind.adapters.remote.test_outcomes import MINUTE, converter, isolated_declarations, make_step

__all__ = ["converter", "isolated_declarations"]

NOW = datetime(2030, 1, 1, tzinfo=UTC)
STEP = {"saga": "order/run", "epoch": 0, "step": "charge#1", "seq": (1,), "tool": "remote.Charge"}
MARKER = f"rescind-changed-call-{provider_key('order/run/charge#1')[-8:]}-1"
REFUSED, UNMADE = AttemptOutcome.REFUSED, AttemptOutcome.UNMADE

# Each row says whether the request has changed, which markers a replay finds, and how many scheduling margins ago each
# attempt was recorded. None is an answer that admits no attempt. Then come the outcomes of the unsent attempts.
ADMISSIONS = {
    "nothing has changed": (False, None, [1], []),
    "a deploy changed the request": (True, None, [0, None], [REFUSED]),
    "it did so during a long wait": (True, None, [2, None], [REFUSED]),
    "the step was applied before a reset": (True, None, [None], []),
    "the call was sent before the deploy": (True, [], [0], []),
    "a refusal is replayed": (True, [MARKER], [0, None], [REFUSED]),
    "it is replayed after a revert, for its own attempt": (False, [MARKER], [0, 0], [REFUSED]),
    "a late attempt is replaced by one with twice the margin": (False, None, [2, 2], [UNMADE]),
}


@pytest.mark.parametrize(("has_changed", "history", "ages", "outcomes"), ADMISSIONS.values(), ids=ADMISSIONS)
async def test_changed_or_late_attempt_is_not_sent(monkeypatch, has_changed, history, ages, outcomes):
    monkeypatch.setattr(workflow, "now", lambda: NOW)
    monkeypatch.setattr(workflow, "info", lambda: Mock(task_timeout=MINUTE))
    monkeypatch.setattr(workflow, "patched", lambda marker: history is None or marker in history)
    monkeypatch.setattr(workflow.unsafe, "is_replaying", lambda: history is not None)
    margin = TIMINGS.remote_scheduling_margin
    answers = [
        BeginRemoteResult(state="applied")
        if age is None
        else BeginRemoteResult(state="intended", attempt=number, began_at=NOW - age * margin)
        for number, age in enumerate(ages, 1)
    ]
    step, begin = make_step({}, headers={}), AsyncMock(side_effect=answers)
    step._outbound, step._record_outcome = Mock(start_activity=begin), AsyncMock()
    params = ForwardInput(**STEP, request={}, has_changed=has_changed)

    assert await step._record_begin(dataclasses.replace(step._call, args=[params])) is answers[-1]

    assert [call.args for call in step._record_outcome.call_args_list] == [
        (params, answers[0], each) for each in outcomes
    ]
    [first] = begin.call_args_list[0].args[0].args
    assert (first.has_changed, timedelta(seconds=first.seconds)) == (has_changed, margin + 10 * MINUTE)
