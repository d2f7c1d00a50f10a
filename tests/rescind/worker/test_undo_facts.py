"""Each fact that an undo attempt passes to `decide` changes whether it compensates and how it ends."""

from datetime import UTC, datetime, timedelta

import pytest

from rescind import Absent, Applied, Call, Receipt, Restoration, Unknown
from rescind._core.ledger._results import UndoGo
from rescind._core.protocol._evidence import Finding
from rescind._core.protocol._payloads import ReturnedCompensation, UndoInput, build_undo_spec
from rescind._core.worker._compensation import Compensation, UndoCalls
from rescind._core.worker._lookup import Sighting
from tests.rescind.toy_world import MAKE_DEDUPLICATED, MAKE_THING, MakeThing, Thing

NOW = datetime(2026, 1, 1, tzinfo=UTC)
THING = Thing(name="a")
RECEIPT = Receipt(call=Call(request=MakeThing(world="", name="a"), key="do", undo_key="undo"), result=THING)
FOUND, GONE = Sighting(Finding.OWN_EFFECT, Applied(result=THING)), Sighting(Finding.NOTHING, Absent())
ELSEWHERE = Sighting(Finding.OTHER_SYSTEM, Unknown(why="another account"))
VERIFIED = MAKE_THING.model_copy(update={"verify_within": timedelta(minutes=1)})
WITH_SYSTEM = MAKE_THING.model_copy(update={"system": lambda _: "eu"})
UNSURE = MAKE_THING.model_copy(update={"undo_if_unsure": True})
REMAINDER = MAKE_THING.model_copy(update={"undoes_remainder": True})
OVERLAP = {"overlapping_call": "unmake_thing"}
ORIGIN = {
    **dict.fromkeys(("task_queue", "workflow_id", "run_id", "workflow_type", "activity_id"), "x"),
    "risk": "medium",
}


class ScriptedCalls(UndoCalls):
    """A provider whose lookup always gives the same result."""

    def __init__(self, tool, sighting, *, look_first):
        super().__init__(tool, None, UndoInput.model_construct(look_first=look_first), deadline=0)
        self.sighting, self.compensations = sighting, 0

    def now(self):
        return NOW

    async def check_system(self, call):
        return self.sighting if self.sighting is ELSEWHERE else None

    async def look_up(self, call, *, share):
        return self.sighting

    async def compensate(self, receipt, arguments, attempt):
        self.compensations += 1
        return Restoration.exact()

    async def record_fact(self, name, value):
        pass


def returned(seconds_ago):
    """Return the facts of a step whose compensation returned in an earlier attempt."""
    at = NOW - timedelta(seconds=seconds_ago)
    undo = ReturnedCompensation(effects=(None,), restoration=Restoration.exact(), was_seen=True, at=at)
    return {"undo": undo.model_dump(mode="json")}


CASES = {
    "usual": (MAKE_THING, FOUND, {}, (1, "exact")),
    "other system": (WITH_SYSTEM, ELSEWHERE, {}, (0, "UndoBlocked")),
    "conflict": (MAKE_THING, FOUND, {"conflict": "ns/other/run"}, (0, "Conflict")),
    "overlap": (MAKE_THING, FOUND, {"facts": OVERLAP}, (0, "UndoBlocked")),
    "overlap, undoes the remainder": (REMAINDER, FOUND, {"facts": OVERLAP}, (1, "exact")),
    "escalated, gone": (MAKE_THING, GONE, {"look_first": True}, (0, "nothing")),
    "escalated, still there": (MAKE_THING, FOUND, {"look_first": True}, (1, "exact")),
    "escalated, gone, undo if unsure": (UNSURE, GONE, {"look_first": True}, (1, "exact")),
    "escalated, gone, system not recorded": (WITH_SYSTEM, GONE, {"look_first": True}, (1, "exact")),
    "returned, gone": (VERIFIED, GONE, {"facts": returned(1)}, (0, "exact")),
    "returned, still there": (VERIFIED, FOUND, {"facts": returned(59)}, (0, "EffectRemains")),
    "returned, overdue": (VERIFIED, FOUND, {"facts": returned(60)}, (0, "StillFound")),
    "retried, idempotent": (
        MAKE_DEDUPLICATED,
        GONE,
        {"unproven": (1,), "may_duplicate": False},
        (1, "exact"),
    ),
    "retried, may duplicate": (
        MAKE_DEDUPLICATED,
        GONE,
        {"unproven": (1,), "may_duplicate": True},
        (1, "PossibleDuplicate"),
    ),
    "not retried, may duplicate": (MAKE_DEDUPLICATED, GONE, {"may_duplicate": True}, (1, "exact")),
    "duplicate on record": (
        MAKE_DEDUPLICATED,
        GONE,
        {"unproven": (1,), "may_duplicate": True, "dirty": True},
        (1, "exact"),
    ),
}


@pytest.mark.parametrize(("tool", "sighting", "recorded", "expected"), CASES.values(), ids=CASES)
async def test_recorded_facts_decide_the_undo(tool, sighting, recorded, expected):
    """The result is the number of compensation calls, and the grade or the type of the error."""
    recorded = {"unproven": ()} | recorded
    calls = ScriptedCalls(tool, sighting, look_first=recorded.pop("look_first", False))
    if "may_duplicate" in recorded:
        undo = build_undo_spec(tool).model_dump(mode="json")
        recorded["origin"] = ORIGIN | {"undo": undo, "may_duplicate": recorded.pop("may_duplicate")}
    admission = UndoGo(attempt=1, request={}, before=None, result={}, tool=tool.name, version=1, **recorded)
    compensation = Compensation(calls, admission, RECEIPT)
    try:
        ending = (await compensation.run()).grade.value
    except Exception as error:  # noqa: BLE001  (its type is the result)
        ending = type(error).__name__
    assert (calls.compensations, ending) == expected
