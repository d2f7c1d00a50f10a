"""Saga IDs keep any workflow ID and key apart."""

import pytest

from rescind._core.protocol._keys import SagaId, escape_saga_key, parse_saga_id

KEYS = ["a", "a/b", "a=2Fb", "a~b@c#1", "ü\0\ud800 ", "x" * 500, "x" * 501]


@pytest.mark.parametrize("execution", ["", "previous-run"])
def test_ids_round_trip_and_differ(execution: str) -> None:
    ids = [SagaId("shop/a~b@c", "run", execution, escape_saga_key(key)) for key in ["", *KEYS]]
    assert [parse_saga_id(str(each)) for each in ids] == ids
    assert len(set(ids)) == len(ids)
    assert all(each.key.isascii() and len(each.key) <= 80 for each in ids)


def test_id_without_a_key_is_unchanged() -> None:
    assert str(SagaId("order-1", "run")) == "order-1/run"
