"""Keys, digests and queue names are stored, so each has one right value. The hashes here are from `sha256sum`."""

import pytest

from rescind._core.protocol import _keys as keys

CHARGE = "order/run/charge#1"
LONG, LONG_HASH = "x" * 256, "85e62acd750c4eb56b7b6a1d66dca5bf"


def test_call_and_compensation_each_keep_their_own_idempotency_key() -> None:
    assert keys.provider_key(CHARGE) == "rsc-df1d98a1168b2cd858f804eb4052201f"
    assert keys.provider_undo_key(CHARGE) == "rsc-ab296e571c9832a50d50f9c7aea830dd"


def test_approval_covers_the_tool_the_request_and_the_step() -> None:
    """The hashed text is `["mail.send",{"to":"zoë","cc":null},"order/run/send#1"]`."""
    digest = keys.approval_digest("mail.send", {"to": "zoë", "cc": None}, "order/run/send#1")
    assert digest == "5dfa7920c50eb6b5a6ebf0d0bfc1e5a016a5c2fcd57f4c3ea386094159a95612"


def test_request_checksum_ignores_only_the_order_of_fields() -> None:
    """The hashed text is `{"cents": 5, "to": "ann"}`."""
    checksum = "35b06d1c89f3eb9ce83e80c3a8fa025aa0c981a4f0a32d999c55ca4939271e12"
    request = {"to": "ann", "cents": 5}
    assert keys.compute_request_checksum(request) == checksum
    assert keys.compute_request_checksum(request | {"cents": 500}) != checksum
    assert keys.compute_request_checksum(request | {"reason": "a gift"}) != checksum


def test_seal_ignores_the_order_and_repetition_of_keys() -> None:
    """The hashed text is `1:a,2:ä,`."""
    digest = "e834813294cee2e08f6d5c72d6250593ca57b4e247ed9a88cc55cbf9f42a766a"
    assert keys.seal_digest(["a", "ä"]) == keys.seal_digest(["ä", "a", "ä"]) == digest


def test_effect_has_the_same_key_when_another_namespace_recovers_it() -> None:
    own, foreign = "eu/order/run@retry~a", keys.make_foreign_saga_id("ns-1/eu/order/run@retry~a")
    assert foreign == "elsewhere:ns-1/eu/order/run@retry~a"
    assert [keys.get_foreign_namespace_id(saga) for saga in (own, foreign)] == [None, "ns-1"]
    assert {keys.make_effect_key(saga, "pay#1") for saga in (own, foreign)} == {"eu/order/run@retry~a/pay#1"}


@pytest.mark.parametrize(
    ("saga", "short_name", "activity_id"),
    [
        ("eu/order/run", "eu/order", "pay#1"),
        ("eu/order/run@retry", "eu/order", "pay#1"),
        ("eu/order/run@retry~may", "eu/order~may", "may~pay#1"),
    ],
)
def test_only_its_key_tells_a_saga_from_others_of_its_workflow(saga, short_name, activity_id) -> None:
    assert keys.split_saga_id(saga) == ("eu/order", "run")
    assert keys.parse_saga_id(saga).short_name == short_name
    assert keys.prefix_with_saga_key(saga, "pay#1") == activity_id


@pytest.mark.parametrize(
    ("key", "escaped"),
    [
        pytest.param("AZaz09_.:-", "AZaz09_.:-", id="safe characters"),
        pytest.param("/~@%=+\n", "=2F=7E=40=25=3D=2B=0A", id="separators"),
        pytest.param("ü\ud800", "=C3=BC=ED=A0=80", id="several bytes"),
        pytest.param("x" * 80, "x" * 80, id="longest"),
        pytest.param(LONG, f"{'x' * 47}+{LONG_HASH}", id="too long"),
    ],
)
def test_saga_key_is_escaped(key: str, escaped: str) -> None:
    assert keys.escape_saga_key(key) == escaped


def test_id_is_hashed_only_beyond_255_bytes_and_splits_no_character() -> None:
    assert keys.shorten_id("x" * 255) == "x" * 255
    assert keys.shorten_id(LONG) == keys.shorten_activity_id(LONG) == f"{'x' * 222}~{LONG_HASH}"
    assert keys.shorten_id("👩" * 64).startswith("👩" * 55 + "~")


@pytest.mark.parametrize("step", [f"{LONG}#12", f"trip#1/two\nlines{LONG}#1"], ids=["step", "child's step"])
def test_activities_of_a_step_share_its_shortened_name(step: str) -> None:
    short = keys.shorten_activity_id(step)
    assert (len(short), short[:183]) == (215, f"{step[:182]}~")
    assert keys.shorten_activity_id(f"{step}/settle-1") == f"{short}/settle-1"
    assert keys.shorten_activity_id("pay#1/undo") == "pay#1/undo"


def test_derived_queues_keep_their_suffix_within_255_bytes() -> None:
    assert keys.get_companion_queue("orders") == "orders.rescind"
    assert keys.get_companion_queue(LONG) == f"{'x' * 214}~{LONG_HASH}.rescind"
    assert keys.get_version_queue("orders", "shop.v1") == "orders.rescind@shop.v1"
    assert keys.get_version_queue("orders", LONG) == f"orders.rescind@{'x' * 87}~{LONG_HASH}"
    assert keys.get_version_queue(LONG, "é") == f"{'x' * 203}~{LONG_HASH}.rescind@é"


@pytest.mark.parametrize(
    ("queue", "version"),
    [
        ("orders", None),
        ("orders.rescind", None),
        ("orders.rescind@v1", "v1"),
        ("orders.rescind@v1.rescind", "v1"),
    ],
)
def test_derived_queue_leads_back_to_the_application(queue: str, version: str | None) -> None:
    assert keys.split_version_queue(queue) == ("orders", version)
    assert keys.get_application_queue(queue) == "orders"
