"""A decision waits for workers that are busy, but not for absent ones and not forever."""

import asyncio
from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock

import pytest

from rescind._operator import _submit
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

    monkeypatch.setattr(_submit, "_UPDATE_TIMEOUT_SECONDS", 0)
    monkeypatch.setattr(_submit, "has_workers", has_workers)
    monkeypatch.setattr(_submit, "build_start_operation", AsyncMock())
    is_accepted = periods_needed == periods_waited

    with nullcontext() if is_accepted else pytest.raises(Stopped):
        assert await submit(send) == "handle"
    assert (len(checks), accepted.cancelled()) == (periods_waited, not is_accepted)
