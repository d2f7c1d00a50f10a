"""A rollback that a final commit rejects alerts once, and a block that relies on its commit alerts nobody."""

from datetime import timedelta

import pytest
from temporalio.common import RetryPolicy
from temporalio.worker import Replayer

from rescind import RescindPlugin
from rescind._core.protocol._payloads import Notice, NoticeText
from rescind.reconciliation import Alert, Severity
from tests.rescind.alerts.notices import Channel
from tests.rescind.namespaces import define_task_queue
from tests.rescind.recovery.conftest import get_saga
from tests.rescind.saga.scripted import (
    BUG,
    FAIL,
    FINAL_COMMIT,
    ROLLBACK,
    WAIT,
    WORKER,
    Interpreter,
    Scripted,
    catch,
    get_outcome,
    saga,
    start,
)
from tests.rescind.sagas import Handle, Sagas, until_called
from tests.rescind.toy_world import TOOLS, World
from tests.support.app import define_client

pytestmark = pytest.mark.ci

CHANNEL = Channel()

client = define_client(TOOLS, own_namespace="kept", alerts=[CHANNEL])
task_queue = define_task_queue(**WORKER, max_cached_workflows=0)

PAY, SHIP, COMMIT = ["call", "a"], ["log", "ship"], ["commit", None]
SHARE, WITHDRAW = ["share"], ["rollback_shared"]
REFUSED = "SagaRefused"
ci = pytest.mark.ci


def make_notice(saga_id: str) -> Notice:
    return Notice(saga=saga_id, cause=NoticeText(key="kept-commit"))


def booking(*script: list) -> list:
    return saga(SHARE, PAY, *script, key="k")


async def list_alerts(sagas: Sagas, handle: Handle, suffix: str = "~k") -> list[Alert]:
    return await CHANNEL.list_alerts(sagas.client, make_notice(get_saga(handle) + suffix))


@pytest.mark.parametrize(
    ("script", "outcome"),
    [
        ([booking(COMMIT, catch(ROLLBACK), catch(ROLLBACK))], [REFUSED, REFUSED]),
        pytest.param([booking(COMMIT, ROLLBACK)], REFUSED, marks=ci),
        pytest.param([booking(FINAL_COMMIT, SHIP, catch(ROLLBACK))], [REFUSED], marks=ci),
        pytest.param([booking(FINAL_COMMIT, ["gather", ROLLBACK])], REFUSED, marks=ci),
        pytest.param([booking(COMMIT, SHIP, catch(ROLLBACK)), ["continue_as_new"]], [], marks=ci),
        pytest.param(
            [catch(booking(COMMIT, SHIP, catch(ROLLBACK, BUG)))], [REFUSED, "OutOfStockError"], marks=ci
        ),
    ],
)
async def test_rejected_rollback_alerts_once(
    sagas: Sagas, world: World, script: list, outcome: object
) -> None:
    handle = await start(sagas, world, *script)
    assert (await get_outcome(handle), list(world.things)) == (outcome, ["a"])
    [alert] = await list_alerts(sagas, handle)
    assert alert.severity is Severity.HIGH
    assert all(word in alert.questions[0].to_do for word in ("rescind undo", "saga.commit()", "final=True"))


@ci
async def test_rejected_rollback_alerts_in_a_saga_without_a_key(sagas: Sagas, world: World) -> None:
    handle = await start(sagas, world, saga(PAY, FINAL_COMMIT, ROLLBACK))
    assert (await get_outcome(handle), len(await list_alerts(sagas, handle, ""))) == (REFUSED, 1)


@ci
@pytest.mark.parametrize(
    ("commit", "handler", "outcome", "alerts"),
    [
        (COMMIT, [catch(WITHDRAW), ["set"]], [REFUSED], 1),
        (COMMIT, [WITHDRAW], REFUSED, 1),
        (FINAL_COMMIT, [WITHDRAW], REFUSED, 1),
        (FINAL_COMMIT, [catch(WITHDRAW), ["set"]], [REFUSED], 0),
        (COMMIT, [FAIL], "Scripted", 0),
    ],
)
async def test_handler_alerts_unless_it_expects_the_rejection_of_a_commit_that_says_final(
    sagas: Sagas, world: World, commit: list, handler: list, outcome: object, alerts: int
) -> None:
    handle = await start(sagas, world, booking(commit, SHIP, WAIT))
    await until_called(world, "ship")
    await handle.signal("signal", handler)
    assert (await get_outcome(handle), list(world.things)) == (outcome, ["a"])
    assert len(await list_alerts(sagas, handle)) == alerts


@ci
async def test_workflow_that_waits_for_its_alert_is_still_not_retried(sagas: Sagas, world: World) -> None:
    policy = RetryPolicy(maximum_attempts=2, initial_interval=timedelta(milliseconds=1))
    handle = await start(sagas, world, booking(COMMIT, SHIP, WAIT), retry_policy=policy)
    await until_called(world, "ship")
    await handle.signal("signal", [catch(WITHDRAW, FAIL)])
    assert (await get_outcome(handle), world.log) == ("Scripted", ["make a", "ship"])


@ci
@pytest.mark.parametrize(
    ("script", "things"),
    [
        ([booking(COMMIT, SHIP, FAIL)], ["a"]),
        ([booking(COMMIT, SHIP), WITHDRAW], ["a"]),
        ([booking(COMMIT, ["undo", "add_scripted_thing#1"], ROLLBACK)], []),
        ([booking(ROLLBACK)], []),
    ],
)
async def test_other_ends_of_a_block_alert_nobody(
    sagas: Sagas, world: World, script: list, things: list
) -> None:
    handle = await start(sagas, world, *script)
    await get_outcome(handle)
    assert (list(world.things), await list_alerts(sagas, handle)) == (things, [])


@ci
async def test_history_with_the_alert_replays_after_the_commit_is_declared_final(
    sagas: Sagas, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    handle = await start(sagas, world, booking(COMMIT, ["gather", catch(ROLLBACK)]))
    await handle.result()
    assert await list_alerts(sagas, handle)
    monkeypatch.setattr(Interpreter, "commit", lambda self, _: self.shared.commit(final=True))
    replayer = Replayer(workflows=[Scripted], plugins=[RescindPlugin(TOOLS, ledger="dbname=never_opened")])
    await replayer.replay_workflow(await handle.fetch_history())
