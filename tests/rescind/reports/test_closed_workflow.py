"""What a command says of a workflow that has closed with steps applied."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

from temporalio.exceptions import TerminatedError

from rescind import SagaReport
from rescind._operator import _saga_result


async def test_promise_of_an_undo_excepts_a_workflow_that_had_completed_before_a_reset(monkeypatch):
    step = {"step": "pay#1", "tool": "pay", "summary": "", "state": "applied"}
    report = SagaReport(saga="order/run", outcome="running", steps=[step])
    monkeypatch.setattr(_saga_result, "get_refreshed_report", AsyncMock(return_value=report))

    finished = await _saga_result._build_failure_result(
        None, SimpleNamespace(id="order"), TerminatedError("stopped")
    )

    assert "reset" in finished.remark
