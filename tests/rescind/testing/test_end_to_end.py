"""`check_saga` finds a fault in a saga. The release checks in test_check_saga*.py cover the other verdicts."""

from pathlib import Path
from typing import Any

from rescind.testing import Fault, RunVerdict
from tests.rescind.testing.small_sagas import AddOne, add
from tests.rescind.testing.trips import Trip, snapshot_trip


async def test_effect_duplicated_by_lost_response_fails_check(check_saga, tmp_path: Path) -> None:
    """It completes, and is wrong, since there is more than without trouble; an application can say that it is told."""
    trip = Trip(str(tmp_path / "trip"))

    def everything() -> list[str]:
        return snapshot_trip(trip)

    options: dict[str, Any] = {"activities": [add], "faults": [Fault.LOST_ONCE]}
    check = await check_saga(AddOne, lambda: trip, everything, **options)
    (point,) = check.wrong
    assert (point.found, len(point.left)) == (RunVerdict.DIFFERENT, 2)
    check = await check_saga(
        AddOne, lambda: trip, everything, told=lambda point: point.step == "add", **options
    )
    assert check.require().points[0].found is RunVerdict.TOLD
