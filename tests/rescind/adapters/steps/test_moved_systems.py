"""An operator can declare that a recorded system has another name now."""

import json
import shlex
from typing import Any

import pytest
from temporalio import activity

from rescind import RescindPlugin, undoable
from tests.rescind.adapters.steps.app import App, call, in_saga


@pytest.mark.release
async def test_entry_from_the_escalation_lets_only_that_system_undo(
    app: App, monkeypatch: pytest.MonkeyPatch
) -> None:
    names, refunds = ["the shop 'old'"], []

    @activity.defn
    async def pay() -> None: ...

    undoable(
        pay,
        undo=lambda: refunds.append(names[-1]),
        system=lambda _: names[-1],
        idempotent=True,
        undo_idempotent=True,
        creates=True,
    )
    async with app.serve(pay, operations=True):
        for handle in (handles := [await app.start(in_saga(lambda: call(pay))) for _ in range(3)]):
            await handle.result()
        names.append("the shop 'new'")
        report = await app.undo(handles[0])
    setting = report.steps[0].error.partition("RESCIND_MOVED_SYSTEMS=")[2].partition(", keeping")[0]
    [value] = shlex.split(setting)
    assert json.loads(value) == {names[0]: names[1]}
    monkeypatch.setenv("RESCIND_MOVED_SYSTEMS", value)
    async with app.serve(pay, operations=True):
        await app.undo(handles[1])
        names.append("another shop")
        await app.undo(handles[2])
    assert refunds == ["the shop 'new'"]


@pytest.mark.parametrize("value", [["a"], {"a": 1}, {"a": ""}])
def test_invalid_map_stops_the_plugin(value: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ValueError, match="moved_systems is invalid"):
        RescindPlugin(ledger="unused", moved_systems=value)
    monkeypatch.setenv("RESCIND_MOVED_SYSTEMS", json.dumps(value))
    with pytest.raises(ValueError, match="RESCIND_MOVED_SYSTEMS is invalid"):
        RescindPlugin(ledger="unused")
