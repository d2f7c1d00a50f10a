"""A restarted workflow ID acts only after its predecessor's outcome is decided. No sweeper runs."""

import uuid

import pytest

from tests.rescind.ledger.contenders import Contender
from tests.rescind.sagas import eventually
from tests.rescind.worker.isolation.conftest import Club
from tests.rescind.worker.isolation.scripted import LateReward

pytestmark = pytest.mark.release


@pytest.mark.parametrize("once", [False, True])
@pytest.mark.parametrize(
    "ending", ["terminated", "sealed, then terminated", "sealed, then failed", "in a child"]
)
async def test_restart_keeps_its_payment(club: Club, ending: str, once: bool) -> None:
    if ending == "in a child":
        first = await club.launch("child charge,inferred gold")
        await eventually(lambda: bool(club.member.writes), within=60)
    else:
        first = await club.hold("charge", "inferred gold", *["seal"] * ending.startswith("sealed"))
    await (club.end(first, "fail") if ending.endswith("failed") else first.terminate())
    assert await club.run("charge", "inferred gold", "commit", restart=first, once=once) == "completed"
    assert (await club.view(first)).state == "closed"
    assert (club.member.paid, club.member.writes) == (True, ["gold", "undo gold", "gold"])


async def test_once_waits_for_an_undo_after_commit(club: Club) -> None:
    first = await club.launch("inferred gold", "commit")
    await first.result()
    assert await club.run("commit", restart=first, once=True) == "SagaRefused"
    assert len(await club.ledger.sagas_of(first.id)) == 1
    await club.undo(first)
    assert await club.run("inferred gold", "commit", restart=first, once=True) == "completed"
    assert club.member.writes == ["gold", "undo gold", "gold"]


@pytest.mark.parametrize("terminated", [False, True])
async def test_once_rejects_after_an_incomplete_undo(club: Club, terminated: bool) -> None:
    first = await club.hold("permanent gold")
    await (first.terminate() if terminated else club.end(first, "fail"))
    assert await club.run("permanent gold", "commit", restart=first, once=True) == "SagaRefused"
    assert club.member.writes == ["gold"]
    assert await club.run("inferred silver", "commit", restart=first) == "completed"


async def test_restart_waits_for_the_retry_of_a_failed_undo(club: Club) -> None:
    club.member.is_down = True
    first = await club.launch("inferred gold", "fail")
    assert await club.end(first) == "UndoIncomplete"
    assert (
        first.id
        in (await club.failure(await club.launch("inferred silver", restart=first, timeout=0))).message
    )
    club.member.is_down = False
    assert await club.run("inferred silver", "commit", restart=first) == "completed"
    assert club.member.writes == ["gold", "undo gold", "silver"]


async def test_failed_rerun_keeps_the_completed_runs_payment(club: Club) -> None:
    first = await club.launch("charge", "commit")
    await first.result()
    assert await club.run("charge", "fail", restart=first) == "UndoIncomplete"
    assert club.member.paid


async def test_late_first_step_of_an_abandoned_child_is_rejected(club: Club) -> None:
    first = await club.launch("abandon")
    await club.until(first, "child_workflow_execution_started")
    await first.terminate()
    assert await club.run("charge", "commit", restart=first) == "completed"
    child = club.client.get_workflow_handle(f"{first.id}/abandoned")
    await child.signal(LateReward.proceed)
    assert await club.end(child) == "SagaTakenOver"
    assert (club.member.paid, club.member.points) == (True, 0)


async def test_sealed_predecessor_past_retention_counts_as_completed(club: Club) -> None:
    forgotten = club.client.get_workflow_handle(club.name, first_execution_run_id=str(uuid.uuid4()))
    saga = Contender(club.ledger, await club.saga_id(forgotten))
    await saga.write("")
    await saga.seal()
    assert await club.run("commit", restart=forgotten, once=True) == "SagaRefused"
    assert await club.run("inferred gold", "commit", restart=forgotten, timeout=0) == "completed"
