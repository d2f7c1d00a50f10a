"""`Limits` accepts the names of its fields as well as the longer names of its arguments."""

from dataclasses import astuple, dataclass, replace

from temporalio.converter import DataConverter

from rescind.agents import Limits


def test_limits_accept_either_name() -> None:
    """Both spellings set the same fields, including to zero."""
    limits = Limits(max_rollbacks=0, max_output_bytes=9)
    assert limits == Limits(returns=0, heard=9) == Limits(100, 0, (), 9)
    assert astuple(replace(limits, calls=1)) == (1, 0, (), 9, ())
    assert astuple(Limits()) == (100, 5, (), 4_000, ())


def test_defer_survives_copies_and_leaves_the_fields_of_a_subclass_in_place() -> None:
    @dataclass(frozen=True)
    class Budget(Limits):
        dollars: int = 0

    limits, converter = Limits(keep=[], defer=["email.send"]), DataConverter.default.payload_converter
    [decoded] = converter.from_payloads(converter.to_payloads([limits]), [Limits])
    assert limits == Limits(*astuple(limits)) == replace(limits) == decoded
    assert Budget(1, 2, (), 3, 7).dollars == 7


def test_replace_with_a_new_name() -> None:
    """The new name overrides the copied field."""
    assert replace(Limits(returns=3), max_rollbacks=1) == Limits(returns=1)
