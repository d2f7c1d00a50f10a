"""A notice about a call outlasts an outage without failing that call's attempt."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.protocol._payloads import StepRef
from rescind._core.worker.coordination import _step_notices
from rescind._core.worker.runtime import _ledger
from rescind.ledger import LedgerUnavailable


async def test_notice_is_sent_once_temporal_is_back_although_the_ledger_is_down(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    outage, sent = [RPCError("down", RPCStatusCode.UNAVAILABLE, b"")], asyncio.Queue[Any]()

    async def describe_sagas(*_: object) -> None:
        raise LedgerUnavailable("down", ran=False)

    async def describe_workflow(*_: object) -> SimpleNamespace:
        if outage:
            raise outage.pop()
        return SimpleNamespace(task_queue="orders")

    monkeypatch.setattr(_step_notices, "SagaSearch", lambda _: SimpleNamespace(describe=describe_sagas))
    monkeypatch.setattr(_step_notices, "describe_workflow_or_none", describe_workflow)
    monkeypatch.setattr(_step_notices, "get_client", lambda: None)
    monkeypatch.setattr(_step_notices, "send_notice", lambda _, notice: sent.put(notice))
    steps = _ledger.StepStore(None)
    runtime = SimpleNamespace(can_alert=True, ledger=None, ledger_saga_id=str, catalogue={}, steps=steps)
    step = StepRef.model_construct(saga="order-1/run-1", step="hold#1", tool="hold")

    await _step_notices.report_overruled_error(runtime, step, "NoLicence")

    assert sent.empty()
    assert (await sent.get()).cause.key == "overruled-error/hold#1"
    await steps.close()
