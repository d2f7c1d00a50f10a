"""Without locks, an undo reports a conflict instead of removing another saga's work."""

import pytest

from tests.rescind.sagas import eventually
from tests.rescind.worker.isolation.conftest import Club

pytestmark = pytest.mark.release


@pytest.mark.parametrize("tool", ["set", "inferred"])
@pytest.mark.parametrize("later", [["silver", "gold"], ["gold"]], ids=["A-B-A", "no-op"])
async def test_committed_value_remains(club: Club, tool: str, later: list[str]) -> None:
    first = other = await club.hold(f"{tool} gold")
    for value in later:
        other = await club.launch(f"{tool} {value}", "commit")
        await other.result()
    assert await club.end(first, "fail") == "UndoIncomplete"
    assert other.id in str((await club.report(first)).steps[0].error)
    assert club.member.fields["plan"] == "gold"


async def test_conflict_is_retried_once_the_later_saga_is_undone(club: Club) -> None:
    first, second = await club.hold("inferred gold"), await club.hold("inferred basic")
    assert (await club.end(first, "fail"), await club.end(second, "fail")) == ("UndoIncomplete", "SagaUndone")
    await eventually(lambda: "undo gold" in club.member.writes, within=50)
    assert club.member.fields["plan"] == "basic"


@pytest.mark.parametrize(
    ("first", "second"), [("set gold", "phone 123"), ("inferred gold", "inferred gold another")]
)
async def test_other_fields_and_records_are_no_conflict(club: Club, first: str, second: str) -> None:
    failing = await club.hold(first)
    assert (await club.run(second, "commit"), await club.end(failing, "fail")) == ("completed", "SagaUndone")
    assert club.member.fields["plan"] == "basic"


async def test_counter_is_compensated_in_any_order(club: Club) -> None:
    failing = await club.hold("reward")
    await club.run("reward", "commit")
    await club.run("reward", "fail")
    await club.end(failing, "fail")
    assert club.member.points == 1


@pytest.mark.parametrize("charge", ["charge", "declared_charge"])
@pytest.mark.parametrize("committed", [0, 2])
async def test_shared_payment_is_not_refunded(club: Club, charge: str, committed: int) -> None:
    sagas = [await club.hold(charge) for _ in range(3)]
    assert await club.end(sagas.pop(committed), "commit") == "completed"
    assert [await club.end(saga, "fail") for saga in sagas] == ["UndoIncomplete"] * 2
    assert club.member.paid


@pytest.mark.parametrize("charge", ["charge", "declared_charge"])
@pytest.mark.parametrize("direction", [1, -1])
async def test_shared_payment_is_refunded_if_both_sagas_fail(club: Club, charge: str, direction: int) -> None:
    for saga in [await club.hold(charge) for _ in range(2)][::direction]:
        await club.end(saga, "fail")
    await eventually(lambda: not club.member.paid, within=50)


async def test_payment_that_was_refunded_during_the_call_is_not_committed(club: Club) -> None:
    first = await club.hold("charge")
    async with club.member.response:
        second = await club.launch("charge", "commit")
        await eventually(lambda: club.member.charges == 2, within=50)
        await club.end(first, "fail")
        assert not club.member.paid
    assert await club.end(second) == "SagaUndone"
    assert await club.run("charge", "commit") == "completed"
    assert club.member.paid


async def test_detection_can_be_turned_off(club: Club) -> None:
    await club.run("independent_charge", "commit")
    await club.run("independent_charge", "fail")
    assert not club.member.paid
