"""Without `acts_on`, an effect is identified by its returned ID, and a record by the request fields that were read."""

import copy
from collections.abc import Callable
from typing import Any

import pytest

from rescind._core.adapters._detection import ID_PREFIX, CompletedCall, detect_shared_effect
from rescind._core.contract._models import ALL_FIELDS, record_reads
from tests.rescind.worker.isolation.club import Update


def fingerprint(value: Any, undo: list[Any], *, has_lookup: bool = False) -> str:
    call = CompletedCall({"who": "ann", "cents": 4200}, value, lambda: undo, has_lookup, is_idempotent=False)
    return "".join(detect_shared_effect(call, "") or ())


@pytest.mark.parametrize(
    ("value", "undo"),
    [
        (1, [1]),
        (1, [1, 4200]),
        ("payment-ann", ["ann", "payment-ann"]),
        ("pi_3Nx7", ["ann"]),
        ({"id": 7}, ["ann"]),
    ],
)
def test_returned_id_is_fingerprinted_with_id_prefix(value: Any, undo: list[Any]) -> None:
    assert fingerprint(value, undo).startswith(ID_PREFIX)


@pytest.mark.parametrize("value", [None, True, "ok", "added 42", 42, "42.000", "ann", {"points": 42}, []])
def test_constant_or_amount_is_no_id(value: Any) -> None:
    assert not fingerprint(value, ["ann"])
    assert not fingerprint(value, ["ann", value], has_lookup=True).startswith(ID_PREFIX)


def test_name_built_from_the_arguments_needs_a_declaration() -> None:
    assert not fingerprint("credited-ann", ["ann"])
    assert fingerprint("payment-ann", ["ann"], has_lookup=True).startswith(ID_PREFIX)


def test_only_the_id_is_compared() -> None:
    first = fingerprint({"id": 7, "status": "created"}, [7])
    assert first == fingerprint({"id": 7, "status": "existed"}, [7]) != fingerprint({"id": 8}, [8])


@pytest.mark.parametrize(
    "use", [Update.model_dump, Update.model_dump_json, copy.copy, dict, hash, repr, vars]
)
def test_use_of_the_whole_request_reads_every_field(use: Callable[[Update], object]) -> None:
    request, reads = Update(member="ann", value="gold"), set[str]()
    with record_reads(request, reads):
        use(request)
    assert ALL_FIELDS in reads
