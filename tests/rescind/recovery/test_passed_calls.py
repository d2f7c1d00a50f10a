"""A saga's own rollback alerts each time about a handler's declared call, and once about an undeclared call."""

import itertools
from datetime import timedelta
from typing import Any

import pytest
from temporalio import activity

from rescind import undoable
from rescind._core._timings import TIMINGS
from rescind._core.protocol._payloads import Notice, NoticeText
from rescind.reconciliation import Alert, Severity
from tests.rescind.alerts.notices import Channel
from tests.rescind.namespaces import define_task_queue
from tests.rescind.recovery.conftest import get_saga
from tests.rescind.saga.scripted import (
    COMMIT,
    FAIL,
    ROLLBACK,
    WAIT,
    WORKER,
    catch,
    finish,
    get_outcome,
    remove_scripted_thing,
    saga,
    savepoint,
    start,
)
from tests.rescind.sagas import Handle, Sagas, until_called
from tests.rescind.toy_world import TOOLS, World
from tests.support.app import define_client

CHANNEL = Channel()
PAY, TIP = ["call", "a"], ["call", "tip"]


def define_deposit(name: str) -> Any:
    @activity.defn(name=name)
    async def deposit(world: str, name: str) -> None: ...

    return deposit


NAMES = [f"passed_deposit_{number:02}" for number in range(30)]
_unused_names = itertools.cycle(NAMES)
RETIRED = define_deposit("passed_retired_deposit")
undoable(
    RETIRED, undo=remove_scripted_thing, idempotent=True, undo_idempotent=True, creates=True, retired=True
)

client = define_client(TOOLS, own_namespace="passed", alerts=[CHANNEL])
task_queue = define_task_queue(
    workflows=WORKER["workflows"], activities=[*WORKER["activities"], RETIRED, *map(define_deposit, NAMES)]
)


@pytest.fixture(autouse=True)
def _short_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TIMINGS, "late_call_wait", timedelta(milliseconds=1))


@pytest.fixture
def name() -> str:
    """An undeclared activity about which no other test has alerted."""
    return next(_unused_names)


async def list_alerts(sagas: Sagas, handle: Handle, name: str) -> list[Alert]:
    """Return the alerts that name a call, once the workflow has ended."""
    text = NoticeText(key=f"undeclared-call/{name}#Scripted")
    own = [Notice(saga=get_saga(handle) + key, untracked_calls=(name,)) for key in ("", "~k")]
    await CHANNEL.list_alerts(sagas.client, Notice(saga="", cause=text, is_shared=True), *own)
    return [alert for alert in CHANNEL.alerts if name in alert.text]


async def test_rollbacks_past_an_undeclared_call_share_one_low_alert(
    sagas: Sagas, world: World, name: str
) -> None:
    handles = []
    for end in (FAIL, ROLLBACK):
        handles.append(
            await start(sagas, world, saga(PAY, ["call_by_name", name], end), id=f"{name}-{end[0]}")
        )
        await get_outcome(handles[-1])
    [alert] = await list_alerts(sagas, handles[1], name)
    assert (alert.severity, alert.saga, world.things) == (Severity.LOW, get_saga(handles[0]), {})
    assert "read_only_calls" in alert.text


UNDECLARED = {
    "a keyed saga": (lambda call: saga(PAY, call, FAIL, key="k"), 1),
    "an earlier run's call": (lambda call: saga(PAY, call, ["continue_as_new", saga(FAIL)]), 1),
    "a completed child's call": (lambda call: saga(PAY, ["child", saga(call, COMMIT)], FAIL), 1),
    "a failed child without steps": (lambda call: saga(PAY, ["child", saga(call, FAIL)]), 1),
    "a child's own rollback": (lambda call: saga(catch(["child", saga(PAY, call, FAIL)]), COMMIT), 1),
    "a savepoint": (lambda call: saga(catch(savepoint(call, PAY, FAIL)), COMMIT), 1),
    "a mark": (lambda call: saga(["and_back", PAY, call], COMMIT), 1),
    "a call before the savepoint": (lambda call: saga(call, catch(savepoint(PAY, FAIL)), COMMIT), 0),
    "a call before the mark": (lambda call: saga(call, ["and_back", PAY], COMMIT), 0),
    "no step to undo": (lambda call: saga(call, FAIL), 0),
    "a listed read": (lambda call: saga(PAY, call, FAIL, read_only_calls=call[1:]), 0),
    "accepted by the root": (lambda call: saga(["child", saga(PAY, call, FAIL)], undoable_only=False), 0),
    "accepted by the child": (
        lambda call: saga(PAY, ["child", saga(call, COMMIT, undoable_only=False)], FAIL),
        0,
    ),
}


@pytest.mark.parametrize("case", UNDECLARED)
async def test_undeclared_call_alerts_if_an_undo_passes_it(
    sagas: Sagas, world: World, name: str, case: str
) -> None:
    build_script, alerts = UNDECLARED[case]
    handle = await start(sagas, world, build_script(["call_by_name", name]))
    await get_outcome(handle)
    assert (len(await list_alerts(sagas, handle, name)), world.things) == (alerts, {})


async def test_retired_declaration_alerts_nobody(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, saga(PAY, ["call_by_name", "passed_retired_deposit"], FAIL))
    await get_outcome(handle)
    assert await list_alerts(sagas, handle, "passed_retired_deposit") == []


@pytest.mark.parametrize(
    ("end", "options", "alerts"),
    [
        (FAIL, {}, 1),
        (["continue_as_new", saga(FAIL)], {}, 1),
        (COMMIT, {}, 0),
        (FAIL, {"undoable_only": False}, 0),
        (FAIL, {"key": "k"}, 0),
    ],
)
async def test_rollback_past_a_handlers_declared_call_alerts(
    sagas: Sagas, world: World, end: list, options: dict, alerts: int
) -> None:
    handle = await start(sagas, world, saga(PAY, WAIT, end, **options))
    await until_called(world, "make a")
    await handle.execute_update("update", [TIP])
    await finish(handle)
    sent = await list_alerts(sagas, handle, "add_scripted_thing")
    assert "tip" in world.things
    assert sum(alert.saga.startswith(get_saga(handle)) for alert in sent) == alerts
