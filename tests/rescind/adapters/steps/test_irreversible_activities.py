"""An existing activity that is declared without an undo behaves like an irreversible `Tool`."""

import asyncio
from typing import Any

import pytest
from temporalio import activity
from temporalio.client import Client
from temporalio.worker import Worker

from rescind import Risk, get_saga_report, undoable, undoable_remote
from tests.rescind.adapters.steps.app import SECOND, App, call, get_outcome, in_saga
from tests.rescind.approvals.conftest import People
from tests.support.cases import one_quick

pytestmark = pytest.mark.ci

CASES = {
    "approved": ("sent", "applied"),
    "rejected": ("SagaUndone", "absent"),
    "rolled back": ("UndoIncomplete", "stuck"),
    "lost response": ("UndoIncomplete", "in_doubt"),
}


@pytest.mark.parametrize("is_remote", one_quick([False, True]), ids=["local", "remote"])
async def test_call_waits_for_approval_and_runs_once(app: App, *, is_remote: bool) -> None:
    sent: list[str] = []
    queue = f"{app.queue}-mail"

    @activity.defn
    async def send_email(case: str) -> str:
        sent.append(case)
        if case == "lost response":
            raise ConnectionError
        return "sent"

    async def run(case: str) -> tuple[Any, str]:
        options = {"task_queue": queue, "schedule_to_close_timeout": 60 * SECOND} if is_remote else {}
        handle = await app.start(
            in_saga(lambda: call(send_email, case, **options), fail=case == "rolled back")
        )
        people = People(handle)
        assert ((await people.asked("send_email#1")).risk, case in sent) == ("high", False)
        await people.say(
            "reject" if case == "rejected" else "approve", step="send_email#1", who="anna", note="checked"
        )
        return await get_outcome(handle), (await get_saga_report(handle)).steps[0].state

    if is_remote:
        undoable_remote(send_email, undo=None, idempotent=False, risk=Risk.HIGH)
    else:
        undoable(send_email, undo=None, risk=Risk.HIGH)
    plain = await Client.connect(app.address, namespace=app.namespace)
    async with (
        app.serve(*[] if is_remote else [send_email], cache=100),
        Worker(plain, task_queue=queue, activities=[send_email]),
    ):
        outcomes = await asyncio.gather(*map(run, CASES))
    assert dict(zip(CASES, outcomes, strict=True)) == CASES
    assert sorted(sent) == ["approved", "lost response", "rolled back"]
