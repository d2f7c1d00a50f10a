"""Declarations, and the saga itself, can be added and removed while workflows are running."""

from typing import Any

import pytest
from temporalio import workflow

from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from tests.rescind.adapters.steps.app import BODIES, App, RunBody, call, get_outcome, in_saga, pause
from tests.rescind.adapters.steps.bank import Bank


async def charge_around_a_deploy() -> None:
    await call("charge", "old")
    await pause()
    await call("charge", "new")


@pytest.mark.parametrize(
    ("first", "second", "untracked", "markers"),
    [
        (None, {}, ["old"], ["rescind-untracked-charge-1", "rescind-tracked-charge-2"]),
        ({}, {"retired": True}, ["new"], ["rescind-untracked-charge-2"]),
        ({"retired": True}, None, ["old", "new"], ["rescind-untracked-charge-1"]),
    ],
)
async def test_declaration_change_mid_run_affects_only_later_calls(
    app: App, first: Any, second: Any, untracked: list[str], markers: list[str]
) -> None:
    """The marker IDs are stored in histories, so they must not change."""
    bank = Bank()
    if first is not None:
        bank.declare(**first)
    async with app.serve(*bank.activities):
        handle = await app.start(in_saga(charge_around_a_deploy, fail=True))
        await handle.execute_update(RunBody.wait_until_paused)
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
    """This is what a worker of an earlier release of Rescind does during a rolling upgrade."""
    bank = Bank()
    async with app.serve(*bank.activities):
        handle = await app.start(in_saga(charge_around_a_deploy))
        await handle.execute_update(RunBody.wait_until_paused)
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
        old = await app.start(in_saga(charge_around_a_deploy))
        await old.execute_update(RunBody.wait_until_paused)
        BODIES[old.id] = transitional
        new = await app.start(transitional)
        await new.execute_update(RunBody.wait_until_paused)
        await old.signal(RunBody.resume)
        await old.result()
    async with app.serve(*bank.activities, tools=None):
        await new.signal(RunBody.resume)
        await new.result()
    assert len(bank.payments) == 4
