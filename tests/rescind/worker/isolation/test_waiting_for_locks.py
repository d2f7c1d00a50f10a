"""Sagas take turns on a locked resource, however the holder or a waiter ends."""

import asyncio
import json

import pytest
from temporalio.worker import Replayer

from rescind import RescindPlugin
from tests.rescind.ledger.contenders import Contender
from tests.rescind.sagas import eventually, until
from tests.rescind.worker.isolation.conftest import Club
from tests.rescind.worker.isolation.scripted import Scripted
from tests.support import forked

pytestmark = pytest.mark.release


async def test_more_waiters_than_slots_are_served_in_order(club: Club) -> None:
    """Every kind of step waits, although each has a single attempt."""
    holder = await club.hold("set gold", lock=True)
    waiters = [
        await club.queue("set 1", "commit", lock=True),
        await club.queue("locked 2", "commit"),
        await club.queue("quick 3", "commit"),
        await club.queue("locked_charge", "set 4", "commit"),
        await club.queue("set 5", "commit"),
    ]
    assert await club.end(holder, "fail") == "SagaUndone"
    assert [await club.end(waiter) for waiter in waiters] == ["completed"] * 5
    assert club.member.writes == ["gold", "undo gold", "1", "2", "3", "4", "5"]


async def test_free_lock_adds_no_activity_or_journal_entry(club: Club) -> None:
    """The lock of a completed workflow is free too, even for fail-fast and before any sweep."""
    unlocked = await club.launch("set bronze", "commit")
    await unlocked.result()
    for value in ("gold", "silver"):
        handle = await club.launch(f"locked {value}", "commit", timeout=0)
        assert await club.end(handle) == "completed"
        assert (
            len({(await club.events(run)).count("activity_task_scheduled") for run in (handle, unlocked)})
            == 1
        )
        assert [entry.event for entry in (await club.view(handle)).journal] == [
            "begin",
            "remember",
            "finish",
            "seal",
        ]
    assert await club.run("commit", lock=True, timeout=0) == "completed"


@pytest.mark.parametrize("seconds", [0, 1])
async def test_timeout_names_the_resource_and_holder(club: Club, seconds: float) -> None:
    holder = await club.hold("locked gold", "seal")
    (refusal,) = await (await club.launch("try locked silver", "commit", timeout=seconds)).result()
    failure = await club.failure(await club.launch("commit", lock=True, timeout=seconds))
    assert (failure.type, getattr(failure.cause, "type", None)) == ("SagaUndone", "StepFailed")
    assert all(
        name in message for name in (holder.id, club.resource) for message in (refusal, failure.message)
    )
    assert club.member.writes == ["gold"]


@pytest.mark.parametrize("lock", [True, False])
async def test_terminated_and_cancelled_sagas_make_way(club: Club, lock: bool) -> None:
    holder = await club.hold("locked gold")
    cancelled, terminated, last = [await club.queue(f"locked {n}", "commit", lock=lock) for n in range(3)]
    await cancelled.cancel()
    await club.cancelled(cancelled)
    assert not await club.is_waiting(cancelled)
    await terminated.terminate()
    await holder.terminate()
    assert await club.end(last) == "completed"
    assert club.member.writes == ["gold", "undo gold", "2"]


@pytest.mark.parametrize(
    "command", ["continue", "rollback locked silver", "child locked silver,commit", "reset"]
)
async def test_lock_lasts_as_long_as_the_saga(club: Club, command: str) -> None:
    holder = await club.hold("locked gold", *[command] * (command != "reset"))
    if command == "reset":
        holder = await club.reset(holder, before_activity=1)
    waiter = await club.queue("locked last", "commit")
    assert await club.end(holder, "locked again", "fail") == "SagaUndone"
    assert await club.end(waiter) == "completed"
    assert club.member.writes[-2:] == ["undo gold", "last"]


@pytest.mark.parametrize("irreversible", [False, True])
async def test_deadlock_undoes_one_saga(club: Club, irreversible: bool) -> None:
    other = f"{club.name}-2"
    first = await club.hold("locked a")
    second = await club.hold(f"locked b {other}", *[f"permanent b {club.name}-3"] * irreversible)
    await first.signal(Scripted.send, f"locked a {other}")
    await until(lambda: club.is_waiting(first))
    await first.signal(Scripted.send, "commit")
    await second.signal(Scripted.send, "locked b;commit")
    outcomes = [await club.end(first), await club.end(second)]
    assert outcomes == (["SagaUndone", "completed"] if irreversible else ["completed", "SagaUndone"])
    assert club.member.fields["plan"] == ("b" if irreversible else "a")


async def test_undo_after_commit_waits_for_the_holder(club: Club) -> None:
    first = await club.launch("set gold", "commit", lock=True)
    await first.result()
    holder = await club.hold("set silver", lock=True)
    undo = await club.undo(first)
    await until(lambda: club.is_waiting(first))
    assert (await club.view(first)).state == "committed"
    await club.end(holder, "fail")
    await undo.result()
    assert club.member.writes == ["gold", "silver", "undo silver", "undo gold"]


async def test_run_from_before_the_locks_were_declared_replays(club: Club) -> None:
    handle = await club.launch("set gold", "commit")
    await handle.result()
    history = await handle.fetch_history()
    (script,) = history.events[0].workflow_execution_started_event_attributes.input.payloads
    script.data = json.dumps(json.loads(script.data) | {"locks": [club.resource]}).encode()
    await Replayer(workflows=[Scripted], plugins=[RescindPlugin()]).replay_workflow(history)


async def test_invalid_name_fails_the_workflow(club: Club) -> None:
    assert await club.run("set gold", "commit", locks=["club/"]) == "SagaRefused"
    assert club.member.writes == []


async def test_operator_lists_locks_and_ends_a_quarantine(
    club: Club, stack_environment: dict[str, str]
) -> None:
    async def run_locks(*arguments: str) -> forked.CommandResult:
        environment = stack_environment | {"TEMPORAL_NAMESPACE": club.client.namespace, "COLUMNS": "200"}
        return await asyncio.to_thread(forked.run, ["-m", "rescind", "locks", *arguments], environment)

    holder = await club.hold("locked gold")
    waiter = await club.queue("locked silver", "commit")
    held, waiting = json.loads((await run_locks(club.resource, "--json")).out)
    assert (held["resource"], held["state"], waiting["blocked_by"]) == (club.resource, "held", held["saga"])
    assert waiter.id in (await run_locks()).out
    club.member.is_down = True
    assert (await club.end(holder, "fail"), await club.end(waiter)) == ("UndoIncomplete", "SagaUndone")
    for arguments, code in (
        ([holder.id], 2),
        ([waiter.id, "--note", "x"], 2),
        ([holder.id, "--note", "checked"], 0),
    ):
        assert (await run_locks(club.resource, "--who", "anna", "--release", *arguments)).code == code
    (entry,) = [entry for entry in (await club.view(holder)).journal if entry.event == "force_release"]
    assert entry.body.pop("path")
    assert entry.body == {"forced": club.resource, "who": "anna", "identity": "unverified", "why": "checked"}
    assert await club.run("locked silver", "commit") == "completed"


async def test_holder_is_recovered_although_the_first_waiter_is_gone(club: Club) -> None:
    holder = await club.hold("set gold", lock=True)
    gone = Contender(club.ledger, f"{(await club.saga_id(holder)).partition('/')[0]}/{club.name}/run")
    await club.ledger.acquire(gone.at("locks"), [club.resource])
    waiter = await club.queue("set silver", "commit", lock=True)
    await holder.terminate()
    await eventually(lambda: "undo gold" in club.member.writes, within=50)  # before the request expires
    await club.ledger.withdraw_request(gone.at("locks"))
    assert await club.end(waiter) == "completed"
