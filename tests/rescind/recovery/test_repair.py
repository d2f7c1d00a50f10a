"""A ledger is rebuilt from Temporal's histories. An empty ledger stands for one that has lost every write."""

import asyncio
from collections.abc import AsyncIterator
from copy import copy, deepcopy
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import psycopg
import pytest
from temporalio.api.failure.v1 import Failure

from rescind._core._timings import TIMINGS
from rescind._core.failover._history_scan import HistoryScan
from rescind._core.failover._ledger_rebuild import LedgerRebuilder
from rescind._core.failover._watcher import repair_ledger
from rescind._core.protocol._locks import BLOCKED_FAILURE_TYPE
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE
from rescind._core.recovery._keep import KeepSagaInput, KeepSagaWorkflow
from rescind._core.temporal_reads._history_call import Role
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._core.temporal_reads._workflow_status import list_runs
from rescind._core.worker.runtime._ledger import WorkerLedger
from rescind._operator._submit import send_resolution
from rescind.cli import Server
from rescind.ledger import Ledger, LedgerBehind
from rescind.reconciliation import Action, reconciliation_id
from rescind.recovery import UndoSagaInput, reconcile_restored_ledger, start_undo
from tests.rescind.encryption.vault import make_keys
from tests.rescind.recovery.bank import Account
from tests.rescind.recovery.conftest import get_saga
from tests.rescind.recovery.deployment import Deployment, list_charges, resume, wait_for_outcome
from tests.rescind.recovery.staged import install_ledger
from tests.rescind.sagas import Handle, eventually, until

Orders = dict[str, Handle]


@pytest.fixture(autouse=True)
def no_other_workers(monkeypatch: pytest.MonkeyPatch) -> None:
    """A repair need not wait for their reports, and the tests wait for visibility themselves."""
    monkeypatch.setattr(TIMINGS, "failover_report_seconds", 0)


async def wait_until_listed(bank: Deployment, workflow_ids: set[str]) -> None:
    async def are_listed() -> bool:
        return workflow_ids <= {run.execution.workflow_id async for run in list_runs(bank.client, "")}

    await until(are_listed)


@pytest.fixture(scope="module")
async def bank(stack_environment: dict[str, str], ledger_dsn: str) -> Deployment:
    return await Deployment.create(stack_environment, ledger_dsn)


@pytest.fixture(scope="module")
async def orders(bank: Deployment) -> AsyncIterator[Orders]:
    """One saga for each kind of write that a repair restores."""

    async def undo(name: str, **fields: Any) -> Handle:
        params = UndoSagaInput(
            saga=get_saga(orders[name]), who="anna", why="returned", committed=True, **fields
        )
        await wait_for_outcome(undoing := await start_undo(bank.client, params, join=False))
        return undoing

    reply = asyncio.Event()
    async with bank.run_worker(), Ledger(bank.dsn, connections=1) as ledger:
        orders = {
            "sealed": await bank.start("charge"),
            "failed": await bank.start("charge", "fail"),
            "waived": await bank.start("wire"),
            "reopened": await bank.start("wire"),
            "partial": await bank.start("charge", "charge"),
            "approved": await bank.start("payout"),
            "asking": await bank.start("payout"),
            "flying": await bank.start("wire", account=Account(reply=reply)),
            "open": await bank.start_and_wait("charge", "wait", locks=["vault"]),
            "keyed": await bank.start_and_wait("charge", key="k"),
            "kept": await bank.start_and_wait("charge", "wait"),
            "conflict": await bank.start_and_wait("hold", "wait", "fail"),
            "overwriting": await bank.start("hold"),
        }
        namespace_id = await fetch_namespace_id(bank.client)
        for name in ("approved", "asking"):
            await until(lambda name=name: ledger.gates(f"{namespace_id}/{orders[name].id}"))
        await orders["approved"].execute_update("approve", {"step": "payout#1", "who": "ben"})
        for name in ("sealed", "failed", "waived", "reopened", "partial", "approved", "overwriting"):
            await wait_for_outcome(orders[name])
        await resume(orders["conflict"])
        decision = KeepSagaInput(saga=get_saga(orders["kept"]), who="anna", note="ours")
        await bank.client.execute_workflow(
            KeepSagaWorkflow.run, decision, id="keep", task_queue=OPERATIONS_QUEUE
        )
        undos = [await undo("waived", let_stand=("wire#1",)), await undo("partial", steps=("charge#2",))]
        undos.append(await undo("reopened", let_stand=("wire#1",)))
        correction = {"step": "wire#1", "who": "anna", "note": "a mistake"}
        view = await ledger.show(f"{namespace_id}/{get_saga(orders['reopened'])}")
        for action, fields in ((Action.REOPEN, {}), (Action.HOLD, {"seconds": 3600})):
            await send_resolution(Server(bank.client, "", bank.dsn), view, action, correction | fields)
        undos.append(bank.client.get_workflow_handle(reconciliation_id(get_saga(orders["reopened"]))))
        await eventually(lambda: bool(list_charges(orders["flying"])))
        await wait_until_listed(bank, {"keep", *(handle.id for handle in (*orders.values(), *undos))})
        yield orders
        reply.set()


async def summarize(dsn: str, orders: Orders) -> dict[str, Any]:
    """Return what recovery relies on in each saga's records."""
    summary: dict[str, Any] = {}
    async with Ledger(dsn, connections=1) as ledger:
        for name, order in orders.items():
            [saga] = await ledger.sagas_of(order.id) or [None]
            view = saga and await ledger.show(saga.id)
            summary[name] = view and {
                "saga": (view.state, view.epoch, view.part),
                "steps": [
                    (row.key, row.seq, row.state, row.request, row.result, row.changed)
                    for row in view.effects
                ],
                "unproven": [bool(row.unproven) for row in view.effects],
                "grades": [row.restoration and row.restoration["grade"] for row in view.effects],
                "holders": [row.hold and row.hold.who for row in view.effects],
                "locks": [lock.state for lock in await ledger.locks() if lock.saga == view.id],
                "requests": [gate.digest for gate in await ledger.gates(view.id)],
                "approvers": [line.body["who"] for line in view.journal if line.event == "approve"],
            }
            assert not view or not (await ledger.verify(view.id)).differences
    return summary


async def test_repair_restores_what_the_original_ledger_has(
    bank, orders, stack_environment, monkeypatch
) -> None:
    """A second repair finds nothing missing."""
    monkeypatch.setattr(TIMINGS, "tool_settings_seconds", 0)
    dsn, namespace_id = install_ledger(stack_environment)[1], await fetch_namespace_id(bank.client)
    original = await summarize(bank.dsn, orders)

    async with Ledger(dsn, connections=1) as ledger:
        for is_first in (True, False):
            restored = await repair_ledger(
                bank.client, ledger, namespace_id, "anna", forced=timedelta(hours=1)
            )

            assert await summarize(dsn, orders) == original
            assert (get_saga(orders["open"]) in restored) is is_first
            assert not (await ledger.watch_timeline(namespace_id)).is_paused

        assert (await ledger.look_again([f"{namespace_id}/{get_saga(orders['flying'])}"]))[0].in_flight > 0


async def test_scan_returns_only_the_steps_that_were_active_since_the_last_surviving_write(
    bank, orders
) -> None:
    found = await HistoryScan(bank.client, datetime.now(UTC)).run()

    assert {activity.saga for activity in found if activity.role} == {get_saga(orders["flying"])}


async def test_restored_backup_gets_every_saga_back_and_lists_the_call_in_flight(
    bank, orders, stack_environment
) -> None:
    dsn, namespace_id = install_ledger(stack_environment)[1], await fetch_namespace_id(bank.client)
    async with Ledger(dsn, connections=1) as ledger:
        with pytest.raises(LedgerBehind):
            await ledger.compare(namespace_id, 5, is_look=False)

        marked = await reconcile_restored_ledger(bank.client, ledger, namespace_id)

    assert marked == {f"{get_saga(orders['flying'])}/wire#1": "intended"}
    assert await summarize(dsn, orders) == await summarize(bank.dsn, orders)


@pytest.mark.ci
async def test_worker_repairs_the_ledger_after_a_failover_and_recovers_its_sagas(
    stack_environment, ledger_dsn
) -> None:
    """A changed timeline stands in for the promotion of a standby, which test_failover.py performs."""
    bank = await Deployment.create(stack_environment, ledger_dsn)
    async with bank.run_worker():
        failing, terminated = [await bank.start_and_wait("charge", "wait", "fail") for _ in range(2)]
        await terminated.terminate()
    await wait_until_listed(bank, {failing.id, terminated.id})
    admin_dsn, dsn = install_ledger(stack_environment)
    async with Ledger(dsn, connections=1) as ledger:
        await ledger.watch_timeline(await fetch_namespace_id(bank.client), "worker")
    with psycopg.connect(admin_dsn) as connection:
        connection.execute(
            "update rescind.watermark set timeline = 'old', complete_at = now() - interval '1h'"
        )

    async with (standby := replace(bank, dsn=dsn)).run_worker():
        await standby.wait_for_states(terminated, "closed", "undone")
        assert await resume(failing) == "SagaUndone"

    assert list_charges(failing) == list_charges(terminated) == []


@pytest.mark.ci
async def test_second_repair_adds_nothing_to_an_interrupted_undo_that_later_got_stuck(
    bank, orders, stack_environment
) -> None:
    saga, namespace_id = get_saga(orders["failed"]), await fetch_namespace_id(bank.client)
    found = await HistoryScan(bank.client, datetime.now(UTC) - timedelta(hours=1)).run()
    call, undo = (
        next(item for item in found if item.saga == saga and item.role is role)
        for role in (Role.FORWARD, Role.UNDO)
    )
    interrupted = replace(undo, ending="canceled", output_json=None)
    stuck = replace(
        undo, ending="failed", failure=Failure(message="down"), output_json={"state": "stuck", "facts": {}}
    )
    admin_dsn, dsn = install_ledger(stack_environment)
    async with Ledger(dsn, connections=1) as ledger:
        await ledger.force_repair(namespace_id, timedelta(hours=1), "anna")
        await LedgerRebuilder(ledger, namespace_id).apply([call])
        with psycopg.connect(admin_dsn, autocommit=True, options="-c search_path=rescind") as connection:
            connection.execute("update effect set state = 'undoing', undo_try = 1")
            rows = []
            for _ in range(2):
                await LedgerRebuilder(ledger, namespace_id).apply([call, interrupted, stuck])
                rows += connection.execute("select state, facts from effect")
    assert (rows[0][0], rows[0]) == ("stuck", rows[1])


async def test_step_whose_decision_does_not_fit_goes_to_an_operator(bank, orders, stack_environment) -> None:
    """The waiver is in no history, so the reopening finds nothing to reopen. A second repair changes nothing."""
    saga, namespace_id = get_saga(orders["reopened"]), await fetch_namespace_id(bank.client)
    found = await HistoryScan(bank.client, datetime.now(UTC) - timedelta(hours=1)).run()
    history = [item for item in found if item.saga == saga and item.input_json.get("verb") != Action.WAIVE]
    async with Ledger(install_ledger(stack_environment)[1], connections=1) as ledger:
        await ledger.force_repair(namespace_id, timedelta(hours=1), "anna")
        for expected in ({f"{saga}/wire#1": "stuck"}, {}):
            await (rebuilder := LedgerRebuilder(ledger, namespace_id)).apply(history)
            assert rebuilder.handed_over == expected
        [effect] = (await ledger.desk())[0].effects
        assert (effect.is_handed_over, effect.is_reopened, "reopen" in effect.error) == (True, True, True)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("repeat", "expected"),
    [
        ({"attempts": 0}, [("intended", [1])]),
        ({"attempts": 1}, [("intended", [1])]),
        ({"ending": "failed", "failure": Failure(), "output_json": {"state": "absent"}}, []),
        (
            {"ending": "failed", "failure": Failure(application_failure_info={"type": BLOCKED_FAILURE_TYPE})},
            [],
        ),
    ],
    ids=["not started", "started", "absent", "blocked"],
)
async def test_call_before_a_reset_is_restored_unless_its_repeat_proves_that_it_had_no_effect(
    bank, orders, stack_environment, repeat, expected
) -> None:
    namespace_id = await fetch_namespace_id(bank.client)
    [call] = [item for item in await HistoryScan(bank.client, datetime.now(UTC)).run() if item.role]
    repeated = replace(call, run=copy(call.run), event=deepcopy(call.event), **repeat)
    call.run.close_time, repeated.run.run_id = datetime.now(UTC), "reset"
    repeated.event.event_time.GetCurrentTime()
    admin_dsn, dsn = install_ledger(stack_environment)
    async with Ledger(dsn, connections=1) as ledger:
        await ledger.force_repair(namespace_id, timedelta(hours=1), "anna")
        for _ in range(2):
            await LedgerRebuilder(ledger, namespace_id).apply([call, repeated])
            with psycopg.connect(admin_dsn) as connection:
                assert connection.execute("select state, unproven from rescind.effect").fetchall() == expected


@pytest.mark.ci
@pytest.mark.parametrize("client", [Ledger, WorkerLedger])
async def test_repair_of_an_encrypted_ledger_keeps_a_request_and_its_vote_with_any_client(
    bank, orders, stack_environment, client
) -> None:
    """`reconcile_restored_ledger` gets a plain `Ledger`, whereas the requests were recorded by a worker."""
    saga, namespace_id = get_saga(orders["approved"]), await fetch_namespace_id(bank.client)
    found = await HistoryScan(bank.client, datetime.now(UTC) - timedelta(hours=1)).run()
    request, vote = (item for item in found if item.saga == saga and item.name.endswith("_approval"))
    request.run.close_time, request.input_json["people"] = None, 2
    (admin_dsn, dsn), rows = install_ledger(stack_environment), []
    for kind, activities in ((WorkerLedger, [request]), (client, [request, vote]), (client, [request, vote])):
        async with kind(dsn, connections=1, keys=make_keys("one")) as ledger:
            await LedgerRebuilder(ledger, namespace_id).apply(activities)
        with psycopg.connect(admin_dsn) as connection:
            rows += connection.execute("select digest, jsonb_array_length(given) from rescind.gate")
    keyed = rows[0][0]
    assert keyed != request.output_json["digest"]
    assert rows == [(keyed, 0), (keyed, 1), (keyed, 1)]
