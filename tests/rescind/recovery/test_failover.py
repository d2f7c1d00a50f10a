"""A standby is promoted. Each test runs several sagas through one failover."""

import asyncio
import base64

import pytest

from rescind.ledger import Ledger
from rescind.recovery import UndoSagaInput, start_undo
from tests.compat.released.workers import wait_for_approval_request
from tests.rescind.recovery.bank import ACCOUNTS, Account, ScriptedOrder
from tests.rescind.recovery.deployment import Deployment, list_charges, resume, wait_for_outcome
from tests.rescind.sagas import Handle, eventually, until
from tests.support.postgres_cluster import run_replicated_ledger

pytestmark = pytest.mark.release


async def _wait_for_retry(order: Handle) -> None:
    async def has_retried() -> bool:
        return any(
            pending.attempt > 1 for pending in (await order.describe()).raw_description.pending_activities
        )

    await until(has_retried)


async def _verify_journal(dsn: str) -> None:
    async with Ledger(dsn, connections=1) as ledger:
        assert (await ledger.verify()).differences == []


@pytest.mark.release
async def test_lost_writes_are_restored_from_history(stack_environment: dict[str, str]) -> None:
    """The worker is replaced too, so only Temporal knows what happened."""
    with run_replicated_ledger() as pair:
        bank = await Deployment.create(stack_environment, pair.dsn)
        async with bank.run_worker():
            regretted = await bank.start("charge", "wire")
            await regretted.result()
            await asyncio.to_thread(pair.stop_replication)
            saga = f"{regretted.id}/{regretted.result_run_id}"
            undo = UndoSagaInput(saga=saga, who="anna", why="returned", committed=True, let_stand=("wire#1",))
            await wait_for_outcome(await start_undo(bank.client, undo, join=False))
            failing, savepoint, terminated, keyed, holder, imaged = await asyncio.gather(
                bank.start_and_wait("blind", "wait", "fail"),
                bank.start_and_wait("charge", ["charge", "wait", "fail"], "charge"),
                bank.start_and_wait("charge", "wait"),
                bank.start_and_wait("charge", key="k"),
                bank.start_and_wait("wait", locks=["vault"]),
                bank.start_and_wait("image", "wait", "fail"),
            )
            completed, undone, asking = (
                await bank.start("charge"),
                await bank.start("charge", "fail"),
                await bank.start("payout"),
            )
            await asyncio.gather(
                completed.result(), wait_for_outcome(undone), wait_for_approval_request(asking)
            )
            await terminated.terminate()
        await asyncio.to_thread(pair.fail_over)
        assert await bank.view(completed) is None

        async with bank.run_worker():
            assert (await resume(failing), list_charges(failing)) == ("SagaUndone", [])
            assert (await resume(savepoint), list_charges(savepoint)) == ("completed", ["us", "us"])
            await bank.wait_for_states(terminated, "closed", "undone")
            await bank.wait_for_states(undone, "closed", "undone")
            await bank.wait_for_states(regretted, "closed", "undone", "resolved")
            await bank.sweep()
            for order in (completed, keyed):
                await bank.wait_for_states(order, "committed", "applied")
            assert [len(list_charges(order)) for order in (terminated, completed, keyed)] == [0, 1, 1]
            async with Ledger(pair.dsn, connections=1) as ledger:
                [lock] = await ledger.locks()
            assert (holder.id in lock.saga, lock.state) == (True, "held")
            await asking.execute_update("approve", {"step": "payout#1", "who": "anna"})
            assert await wait_for_outcome(asking) == "completed"
            assert (await resume(imaged), list_charges(imaged)) == ("UndoIncomplete", ["us"])
            await eventually(lambda: bank.pager.was_alerted(imaged))
        authors = "select body ->> 'who' from rescind.journal where event = 'repair' and body ? 'identity'"
        assert ("anna",) in pair.standby.sql(authors)
        await _verify_journal(pair.dsn)


@pytest.mark.trial
async def test_locks_order_and_approvers_are_restored(stack_environment: dict[str, str]) -> None:
    """No worker remembers the quick steps, whose requests are not in the history."""
    with run_replicated_ledger() as pair:
        bank = await Deployment.create(stack_environment, pair.dsn)
        async with bank.run_worker(quick_steps=True):
            await bank.start_and_wait("wait", locks=["released"])
            pair.primary.sql("select rescind.force_release(saga, path, '{}', 'hung') from rescind.locks")
            await asyncio.to_thread(pair.stop_replication)
            overwritten = await bank.start_and_wait("hold", "wait", "fail")
            await bank.start_and_wait("claim", key="k")
            holder = await bank.start_and_wait("claim", "wait", record="own")
            await wait_for_approval_request(approved := await bank.start("payout"))
            await approved.execute_update("approve", {"step": "payout#1", "who": "ben"})
            await approved.result()
        await asyncio.to_thread(pair.fail_over)
        async with bank.run_worker(quick_steps=True), Ledger(pair.dsn, connections=1) as ledger:
            assert (await resume(overwritten), list_charges(overwritten)) == ("UndoIncomplete", ["us"])
            assert [holder.id in lock.saga for lock in await ledger.locks()] == [True]
        assert pair.standby.sql("select state, given #>> '{0,who}' from rescind.gate") == [("used", "ben")]
        await _verify_journal(pair.dsn)


@pytest.mark.trial
@pytest.mark.parametrize("synchronous", [False, True])
async def test_no_saga_of_a_surviving_worker_fails(
    stack_environment: dict[str, str], synchronous: bool
) -> None:
    """Neither a call in flight nor one that waited for the database is repeated or doubted."""
    with run_replicated_ledger(synchronous=synchronous) as pair:
        bank, reply = await Deployment.create(stack_environment, pair.dsn), asyncio.Event()
        async with bank.run_worker(quick_steps=True):
            waiting = await bank.start_and_wait("charge", "wait", "wire")
            if not synchronous:
                await asyncio.to_thread(pair.stop_replication)
            quick = await bank.start_and_wait("quick", "wait", "fail")
            wire = await bank.start("wire", account=Account(reply=reply))
            imaged = await bank.start("image", "fail", account=Account(reply=reply))
            await eventually(lambda: bool(list_charges(wire) and list_charges(imaged)))
            await asyncio.to_thread(pair.primary.kill)
            reply.set()
            await waiting.signal(ScriptedOrder.go)
            await asyncio.gather(_wait_for_retry(wire), _wait_for_retry(waiting))
            await asyncio.to_thread(pair.standby.sql, "select pg_promote()")
            assert (await wait_for_outcome(wire), ACCOUNTS[wire.id].calls) == ("completed", 1)
            assert (await wait_for_outcome(waiting), ACCOUNTS[waiting.id].calls) == ("completed", 2)
            assert (await wait_for_outcome(imaged), list_charges(imaged)) == ("SagaUndone", [])
            assert (await resume(quick), list_charges(quick)) == ("SagaUndone", [])
        await _verify_journal(pair.dsn)


@pytest.mark.trial
async def test_call_whose_record_was_lost_in_failover_is_not_repeated(
    stack_environment: dict[str, str],
) -> None:
    """The attempt number is the only trace. A lookup resolves the step; without one it is in doubt."""
    with run_replicated_ledger() as pair:
        bank, reply = await Deployment.create(stack_environment, pair.dsn), asyncio.Event()
        async with bank.run_worker():
            await (await bank.start("charge")).result()
            await asyncio.to_thread(pair.stop_replication)
            found, blind = [
                await bank.start(tool, account=Account(reply=reply)) for tool in ("charge", "blind")
            ]
            await eventually(lambda: bool(list_charges(found) and list_charges(blind)))
            await asyncio.to_thread(pair.primary.kill)
            reply.set()
        await asyncio.to_thread(pair.standby.sql, "select pg_promote()")
        async with bank.run_worker():
            assert (await wait_for_outcome(found), ACCOUNTS[found.id].calls) == ("completed", 1)
            assert (await wait_for_outcome(blind), ACCOUNTS[blind.id].calls) == ("UndoIncomplete", 1)
            await bank.wait_for_states(blind, "unwinding", "in_doubt")
            await eventually(lambda: bank.pager.was_alerted(blind))


@pytest.mark.trial
async def test_undetected_data_loss_is_reported_and_repaired_on_request(
    stack_environment: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A missing row or seal proves nothing, and a forced repair needs the keys of encrypted histories."""
    key = base64.b64encode(bytes(range(32))).decode()
    monkeypatch.setenv("RESCIND_KEYS", f"one:{key} digest:{base64.b64encode(bytes(32)).decode()}")
    with run_replicated_ledger() as pair:
        bank = await Deployment.create(stack_environment, pair.dsn)
        async with bank.run_worker():
            completed = await bank.start_and_wait("charge", "wait")
            await asyncio.to_thread(pair.stop_replication)
            assert await resume(completed) == "completed"
            early, late = [await bank.start_and_wait("charge", "wait", "fail") for _ in range(2)]
        await asyncio.to_thread(pair.fail_over)
        pair.standby.sql("update rescind.watermark set timeline = null")
        async with bank.run_worker():
            assert await resume(early) == "UndoIncomplete"
            await bank.sweep()
            await eventually(
                lambda: bank.pager.was_alerted(early) and bank.pager.was_alerted(completed), within=60
            )
            assert (await bank.run_command("restored", "--force", RESCIND_KEYS="")).code == 2
            repaired = await bank.run_command("restored", "--force")
            assert repaired.code == 0, repaired.err
            assert (await resume(late), list_charges(late)) == ("SagaUndone", [])
            await bank.sweep()
            await bank.wait_for_states(completed, "committed", "applied")
        assert pair.standby.sql("select from rescind.journal where body::text like '%shared%'") == []
        await _verify_journal(pair.dsn)
