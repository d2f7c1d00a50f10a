"""A decision waits for workers that are busy, but not for absent ones and not forever."""

import asyncio
from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock

import pytest

from rescind._operator import _submit
from rescind._operator._errors import Stopped
from rescind.reconciliation import Action


@pytest.mark.parametrize(
    ("is_polling", "periods_needed", "periods_waited"), [(True, 3, 3), (False, 3, 1), (True, 100, 6)]
)
async def test_decision_waits_while_workers_take_tasks(
    monkeypatch, is_polling, periods_needed, periods_waited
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
    client, is_accepted = Mock(start_update_with_start_workflow=send), periods_needed == periods_waited

    with nullcontext() if is_accepted else pytest.raises(Stopped):
        assert await _submit._start_decision_update(client, Mock(min_version=0), Action.RETRY, {}) == "handle"
    assert (len(checks), accepted.cancelled()) == (periods_waited, not is_accepted)
