"""Which IDs are made of a call's arguments."""

import pytest

from rescind._core.adapters._detection import is_name


@pytest.mark.parametrize(
    ("identifier", "arguments"),
    [
        ("on-call/ada", ["on-call", "ada"]),
        ("groups/7/members/42", [7, 42]),
        ("7/42", {"group": 7, "user": 42}),
        ("groups/on-call/members/42", ["on-call", 42]),
        ("arn:aws:iam::123456789012:user/ada", ["ada"]),
        ("https://logs-2.s3.amazonaws.com/", ["logs-2"]),
        ("www.example.com.", [{"name": "WWW.example.com"}]),
        ("db_acme_corp", ["Acme Corp"]),
    ],
)
def test_id_that_repeats_the_arguments_is_a_name(identifier, arguments) -> None:
    assert is_name(identifier, arguments)


@pytest.mark.parametrize("identifier", ["pay_123", "ticket-1", "order-1-8f3a", "order-1/2", "abcdef", 17])
def test_id_with_a_part_of_its_own_is_no_name(identifier) -> None:
    assert not is_name(identifier, ["order-1", 1])
