"""A decision waits for workers that are busy, but not for absent ones and not forever."""

import asyncio
from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock

import pytest
from temporalio.api.workflow.v1 import PendingWorkflowTaskInfo
from temporalio.api.workflowservice.v1 import DescribeWorkflowExecutionResponse

from rescind._operator import _deadlines, _submit
from rescind._operator._errors import Stopped
from rescind.approvals import Verdict
from rescind.reconciliation import Action


async def send_retry(send):
    client = Mock(start_update_with_start_workflow=send)
    return await _submit._start_decision_update(client, Mock(min_version=0), Action.RETRY, {})


async def send_approval(send):
    server, describe = Mock(), AsyncMock(return_value=Mock(task_queue="orders"))
    server.client.get_workflow_handle.return_value = Mock(execute_update=send, describe=describe)
    return await _submit.send_approval(server, Verdict.APPROVE, Mock(shown={"workflow": "order-1"}), {})


@pytest.mark.parametrize("submit", [send_retry, send_approval])
@pytest.mark.parametrize(
    ("is_polling", "periods_needed", "periods_waited"), [(True, 3, 3), (False, 3, 1), (True, 100, 6)]
)
async def test_decision_waits_while_workers_take_tasks(
    monkeypatch, submit, is_polling, periods_needed, periods_waited
):
    accepted, checks = asyncio.get_running_loop().create_future(), []

    async def send(*_, **__):
        return await accepted

    async def has_workers(*_, **__):
        checks.append(is_polling)
        if len(checks) == periods_needed:
            accepted.set_result("handle")
        return is_polling

    monkeypatch.setattr(_deadlines, "_PERIOD_SECONDS", 0)
    monkeypatch.setattr(_deadlines, "has_workers", has_workers)
    monkeypatch.setattr(_submit, "build_start_operation", AsyncMock())
    is_accepted = periods_needed == periods_waited

    with nullcontext() if is_accepted else pytest.raises(Stopped):
        assert await submit(send) == "handle"
    assert (len(checks), accepted.cancelled()) == (periods_waited, not is_accepted)


@pytest.mark.parametrize(
    ("task_attempt", "is_polling", "periods_waited"),
    [(None, False, 30), (1, True, 30), (1, False, 1), (2, True, 1)],
)
async def test_result_is_awaited_while_its_workflow_is_served(
    monkeypatch, task_attempt, is_polling, periods_waited
):
    task = task_attempt and PendingWorkflowTaskInfo(attempt=task_attempt)
    run = Mock(raw_description=DescribeWorkflowExecutionResponse(pending_workflow_task=task))
    client, describe = Mock(), AsyncMock(return_value=run)
    client.get_workflow_handle.return_value = Mock(describe=describe)
    monkeypatch.setattr(_deadlines, "_PERIOD_SECONDS", 0)
    monkeypatch.setattr(_deadlines, "has_workers", AsyncMock(return_value=is_polling))

    with pytest.raises(_deadlines.NoReplyError):
        await _deadlines.await_result(client, asyncio.Event().wait(), "preview")
    assert describe.await_count == periods_waited
