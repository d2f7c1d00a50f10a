"""Declared names, `acts_on` and inferred names identify the same resource in the same way."""

from typing import Any

import pytest

from rescind._core.adapters._record_names import infer_record_name
from rescind._core.protocol._locks import normalize_resource_names, render_resources
from tests.rescind.worker.isolation.club import TOOLS


@pytest.mark.parametrize(
    "value", ["ann", "a/b", "a%2Fb", "50%", "{member}", "\0\n", "\ud800", "é/" * 5000, 17], ids=range(9)
)
def test_value_stays_one_segment(value: Any) -> None:
    """The rendered name equals the tuple form, and an operator can pass it back as listed."""
    names = render_resources(TOOLS["set"], {"member": value})
    assert names == normalize_resource_names([("club", value)]) == normalize_resource_names(names)
    assert names[0].count("/") == 1
    assert names[0].isprintable()


@pytest.mark.parametrize(
    "names", ["club/ann", [""], ["/"], ["a//b"], ["a/"], [()], [("a", "")], [17], [*map(str, range(101))]]
)
def test_invalid_resource_names_are_rejected(names: Any) -> None:
    with pytest.raises((TypeError, ValueError)):
        normalize_resource_names(names)


@pytest.mark.parametrize("source", ["level", "new_level", "to"])
def test_inferred_name_ignores_the_written_value(source: str) -> None:
    def infer(member: int, level: int) -> str:
        return infer_record_name("tool", {"member": member, source: level}, {"level": level})

    assert infer(5, 5) == infer(5, 6) != infer(6, 6)
