"""The comparison with Temporal's histories finds what it is there to find."""

from dataclasses import replace
from typing import Any, TypeAlias

import pytest
from pydantic import JsonValue

from rescind import RecordState, Repeat
from tests.system.model.history import Histories
from tests.system.model.test_reference_model import row

Told: TypeAlias = tuple[str, dict[str, Any], Any]

ORDER: dict[str, Any] = {"saga": "w/r", "step": "make_thing#1", "seq": [1], "tool": "toy.make_thing"}
KEY = "w/r/make_thing#1"
REQUEST: JsonValue = {"step": "s0"}
RESULT: JsonValue = {"name": "s0"}
EXACT: JsonValue = {"grade": "exact", "detail": None}
ASKED: Told = ("make_thing#1", {**ORDER, "request": REQUEST}, None)
APPLIED: Told = ("make_thing#1", ORDER, {"state": "applied", "result": RESULT, "changed": True})
SETTLED: Told = ("make_thing#1/settle-1", ORDER, {"state": "applied", "result": RESULT, "changed": True})
UNDONE: Told = ("make_thing#1/undo-2", ORDER, EXACT)
FOUND_UNDONE: Told = ("make_thing#1/settle-1", ORDER, {"state": "undone", "result": None})


@pytest.mark.parametrize(
    ("told", "state", "committed", "said"),
    [
        ([APPLIED], RecordState.APPLIED, True, []),
        ([SETTLED], RecordState.APPLIED, True, []),
        ([APPLIED, UNDONE], RecordState.UNDONE, False, []),
        (
            [APPLIED],
            RecordState.ABSENT,
            False,
            ["took effect by its history, and the ledger has it as absent"],
        ),
        ([APPLIED], RecordState.UNDONE, True, ["is done by its history, and does not stand"]),
        ([APPLIED, UNDONE], RecordState.APPLIED, True, ["is committed, and its history has not done it"]),
        # A reset run may commit without a step that the earlier run has undone, but only if it has learned of that.
        ([APPLIED, UNDONE, APPLIED, FOUND_UNDONE], RecordState.UNDONE, True, []),
        (
            [APPLIED, UNDONE, APPLIED],
            RecordState.UNDONE,
            True,
            ["is done by its history, and does not stand"],
        ),
        ([APPLIED, FOUND_UNDONE], RecordState.UNDONE, True, ["is done by its history, and does not stand"]),
        ([], RecordState.APPLIED, True, ["is committed, and its history has not done it"]),
    ],
)
def test_row_that_contradicts_the_history_is_named(
    told: list[Told], state: RecordState, committed: bool, said: list[str]
) -> None:
    """What agrees is silent, and each contradiction is named."""
    found = Histories()
    for each in (ASKED, *told):
        found.add(each)
    restoration: JsonValue = EXACT if state is RecordState.UNDONE else None
    on_record = replace(row(state), key=KEY, request=REQUEST, result=RESULT, restoration=restoration)
    assert list(found.wrong([on_record], committed=committed, taken_over=False)) == [
        f"{KEY} {what}" for what in said
    ]


def test_row_with_other_request_result_or_restoration_is_named() -> None:
    """Another request, another result and another restoration are named."""
    found = Histories()
    for each in (ASKED, UNDONE, APPLIED):
        found.add(each)
    on_record = replace(row(RecordState.UNDONE), key=KEY, request={"step": "s1"}, result={"name": "s1"})
    assert list(found.wrong([on_record], committed=False, taken_over=False)) == [
        f"{KEY} is on record with {{'step': 's1'}}, and no history has asked for that",
        f"{KEY} is undone as None, and by its history as {EXACT}",
        f"{KEY} has the result {{'name': 's1'}}, and its history {RESULT}",
    ]
    another = replace(row(RecordState.ABSENT), key=KEY, request={"step": "s1"})
    found = Histories()
    found.add(ASKED)
    assert len(list(found.wrong([another], committed=False, taken_over=False, quick=["s2"]))) == 1
    assert list(found.wrong([another], committed=False, taken_over=False, quick=["s1"])) == []


@pytest.mark.parametrize(
    ("result", "agrees"),
    [
        ({"name": "s0", "note": ""}, True),
        ({"name": "s0"}, False),
        ({"name": "s1"}, False),
        ({"name": "s0", "note": "", "more": 1}, False),
    ],
)
def test_ledger_must_have_the_whole_result(result: JsonValue, agrees: bool) -> None:
    """A step returns only once its result is durable, so not even an outage can lose it."""
    found = Histories()
    long: JsonValue = {"name": "s0", "note": ""}
    for each in (ASKED, ("make_thing#1", ORDER, {"state": "applied", "result": long, "changed": True})):
        found.add(each)
    on_record = replace(row(RecordState.APPLIED), key=KEY, request=REQUEST, result=result)
    assert (not list(found.wrong([on_record], committed=True, taken_over=False))) == agrees


@pytest.mark.parametrize("has_last_acted", [False, True])
@pytest.mark.parametrize(
    ("in_row", "in_answer", "agrees"),
    [
        ({}, {}, True),
        ({}, {"changed": False}, False),
        ({}, {"result": {"name": "s1", "changed": True}}, False),
        ({"changed": False}, {}, False),
        ({"attempt": 1}, {}, False),
        ({"repeat": Repeat.NEVER}, {}, False),
        ({"result": None}, {}, False),
    ],
)
def test_deduplicated_attempts_may_differ_only_in_which_one_acted(
    in_row: dict[str, Any], in_answer: dict[str, Any], agrees: bool, has_last_acted: bool
) -> None:
    """A history that takes the step for a no-op is wrong, because a repair from it would skip the undo."""
    found = Histories()
    answer = {"state": "applied", "result": {"name": "s0", "changed": has_last_acted}, "changed": True}
    found.add(("make_thing#1", ORDER, answer | in_answer))
    stored: JsonValue = {"name": "s0", "changed": not has_last_acted}
    repeated = replace(
        row(RecordState.APPLIED), key=KEY, result=stored, repeat=Repeat.DEDUPLICATED, attempt=2
    )
    assert (not list(found.wrong([replace(repeated, **in_row)], committed=False, taken_over=False))) == agrees
