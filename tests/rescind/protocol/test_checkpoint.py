"""What a checkpoint carries besides the steps of one workflow, which `saga/test_checkpoint.py` covers."""

import pytest

from rescind import Grade, Record, SagaRefused
from rescind._core.protocol._checkpoint import (
    KEYED_SAGAS_HEADER,
    SAGA_HEADER,
    ChildSagaPosition,
    KeyedSagasHeader,
    SagaCheckpoint,
    make_untracked_header,
)
from tests.rescind.protocol.released import check_payload

CHILD = SagaCheckpoint(steps=3, numbers={"book": 3}, gone={"book": [(1, 1)]}, idle={"book": [(2, 2)]})
PARENT = SagaCheckpoint(
    steps=5,
    numbers={"pay": 3, "trip": 10},
    gone={"pay": [(2, 2)], "trip": [(1, 10)]},
    parts={"trip#1": CHILD, "trip#10": SagaCheckpoint(steps=1, numbers={"room#a": 1})},
)
APPLIED = {"pay#1", "pay#3", "trip#1/book#2", "trip#1/book#3", "trip#10/room#a#1"}


def test_steps_of_a_child_saga_count_under_its_name() -> None:
    assert set(PARENT.standing()) == APPLIED
    assert PARENT.changes() == APPLIED - {"trip#1/book#2"}


@pytest.mark.parametrize("step", sorted(APPLIED))
def test_removing_a_step_keeps_all_others(step: str) -> None:
    assert set(PARENT.without(step).standing()) == APPLIED - {step}
    assert set(PARENT.standing()) == APPLIED


def test_removed_steps_join_their_neighbours_in_one_range() -> None:
    smaller = PARENT.without("pay#1").without("pay#3")
    assert (smaller.steps, smaller.gone["pay"]) == (3, ((1, 3),))


def test_next_run_adds_to_what_the_earlier_runs_knew() -> None:
    position = ChildSagaPosition(saga="order/run", epoch=0, step="tour#1", seq=(1,))
    earlier = CHILD.model_copy(update={"under": position, "parts": {"trip#1": CHILD}})
    records = [
        Record(step="book#4", seq=(4,), tool="book", summary="", state="undone"),
        Record(step="book#6", seq=(6,), tool="book", summary="", state="applied", changed=False),
        Record(step="book#7", seq=(7,), tool="book", summary="", state="applied"),
    ]
    later = earlier.and_then({"book": 7}, records, {"trip#2": PARENT}, ["send_mail"], [Grade.RESIDUE])
    assert later == SagaCheckpoint(
        steps=6,
        numbers={"book": 7},
        gone={"book": [(1, 1), (4, 5)]},
        idle={"book": [(2, 2), (6, 6)]},
        parts={"trip#1": CHILD, "trip#2": PARENT},
        beside=["send_mail"],
        grades=["residue"],
        under=position,
    )
    assert (later.step_prefix, PARENT.step_prefix) == ("tour#1/", "")


def test_header_is_plain_json_of_at_most_500_kb() -> None:
    name = "x" * (500_000 - len('{"numbers":{"":1}}'))
    assert dict(SagaCheckpoint(numbers={name: 1}).payload().metadata) == {"encoding": b"json/plain"}
    with pytest.raises(SagaRefused):
        SagaCheckpoint(numbers={name: 10}).payload()


def test_header_carries_the_whole_checkpoint() -> None:
    assert SagaCheckpoint.model_validate_json(PARENT.payload().data) == PARENT


def test_header_of_an_undeclared_call_has_the_hash_of_its_saga() -> None:
    assert make_untracked_header("order/run", "send_mail") == "rescind-untracked/e01154762ceea89d/send_mail"


def test_header_of_keyed_sagas_claims_no_commit_that_it_does_not_mention() -> None:
    header = KeyedSagasHeader.model_validate_json('{"interrupted": {"may": {"checkpoint": {}}}}')
    assert (header.interrupted["may"].is_committed, header.has_sealed_saga) == (False, False)
    assert (header.run_id, header.execution, header.resumable) == ("", "", {})
    assert KeyedSagasHeader.model_validate_json("{}").interrupted == {}


def test_headers_are_as_released() -> None:
    check_payload(SagaCheckpoint, "other payloads", f"header {SAGA_HEADER}")
    assert KEYED_SAGAS_HEADER == "rescind-keyed-sagas"
