"""Declarations, and the saga itself, can be added and removed while workflows are running."""

from typing import Any

import pytest
from temporalio import workflow
from temporalio.exceptions import ActivityError

from rescind import Saga, SagaUndone
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from tests.rescind.adapters.steps.app import BODIES, App, RunBody, call, get_outcome, in_saga, pause, retries
from tests.rescind.adapters.steps.bank import Bank
from tests.support.cases import one_quick

pytestmark = pytest.mark.ci


async def charge_around_a_deploy() -> None:
    await call("charge", "old")
    await pause()
    await call("charge", "new")


@pytest.mark.parametrize(
    ("first", "second", "untracked", "markers"),
    one_quick(
        [
            (None, {}, ["old"], ["rescind-untracked-charge-1", "rescind-tracked-charge-2"]),
            ({}, {"retired": True}, ["new"], ["rescind-untracked-charge-2"]),
            ({"retired": True}, None, ["old", "new"], ["rescind-untracked-charge-1"]),
        ]
    ),
)
async def test_declaration_change_mid_run_affects_only_later_calls(
    app: App, first: Any, second: Any, untracked: list[str], markers: list[str]
) -> None:
    """The marker IDs are stored in histories, so they must not change."""
    bank = Bank()
    if first is not None:
        bank.declare(**first)
    async with app.serve(*bank.activities):
        handle = await app.start_paused(in_saga(charge_around_a_deploy, fail=True))
    UNDOABLE_ACTIVITIES.clear()
    if second is not None:
        bank.declare(**second)
    async with app.serve(*bank.activities):
        await handle.signal(RunBody.resume)
        assert await get_outcome(handle) == ("SagaUndone" if second is None else "Later")
    assert [payment[:3] for payment in bank.payments] == untracked
    history = str((await handle.fetch_history()).events)
    assert [marker for marker in markers if marker not in history] == []


async def test_code_that_does_not_know_the_marker_replays(app: App) -> None:
    """This is what a worker without the plugin does during a rolling deploy."""
    bank = Bank()
    async with app.serve(*bank.activities):
        handle = await app.start_paused(in_saga(charge_around_a_deploy))
    BODIES[handle.id] = charge_around_a_deploy
    async with app.serve(*bank.activities, tools=None):
        await handle.signal(RunBody.resume)
        assert await get_outcome(handle) is None


async def test_running_workflows_complete_while_rescind_is_removed(app: App) -> None:
    async def transitional() -> None:
        await (charge_around_a_deploy if workflow.patched("no-saga") else in_saga(charge_around_a_deploy))()

    bank = Bank()
    bank.declare()
    async with app.serve(*bank.activities):
        old = await app.start_paused(in_saga(charge_around_a_deploy))
        BODIES[old.id] = transitional
        new = await app.start_paused(transitional)
        await old.signal(RunBody.resume)
        await old.result()
    async with app.serve(*bank.activities, tools=None):
        await new.signal(RunBody.resume)
        await new.result()
    assert len(bank.payments) == 4


@pytest.mark.release
async def test_workflow_started_before_conversion_finishes_without_saga(app: App) -> None:
    async def transitional() -> None:
        await (
            in_saga(charge_around_a_deploy, fail=True)
            if workflow.patched("in-a-saga")
            else charge_around_a_deploy
        )()

    bank = Bank()
    async with app.serve(*bank.activities, tools=None):
        old = await app.start_paused(charge_around_a_deploy)
    BODIES[old.id] = transitional
    bank.declare()
    async with app.serve(*bank.activities):
        new = await app.start_paused(transitional)
        for handle in (old, new):
            await handle.signal(RunBody.resume)
        assert (await get_outcome(old), await get_outcome(new)) == (None, "Later")
    assert (len(bank.payments), len(bank.refunds)) == (2, 2)


@pytest.mark.release
async def test_failures_before_and_after_the_first_declaration_both_replay(app: App) -> None:
    async def order(key: str) -> None:
        try:
            async with Saga(key=key):
                await call("unregistered", retry_policy=retries(1))
        except SagaUndone:
            await workflow.sleep(0.01)
        except ActivityError:
            await call("refund", None)

    async def body() -> str:
        await order("first")
        await pause()
        await order("second")
        return "completed"

    bank = Bank()
    async with app.serve(*bank.activities):
        handle = await app.start_paused(body)
    bank.declare()
    async with app.serve(*bank.activities):
        await handle.signal(RunBody.resume)
        assert await get_outcome(handle) == "completed"
