"""Negative controls: the snapshots detect removals and changes, and accept additions and aliases."""

from typing import Any, Literal

import pytest
from pydantic import create_model

import rescind
from tests.compat.released.compare import find_breaks, load_snapshot
from tests.compat.released.inventory import describe_current_api, describe_parameters
from tests.compat.released.stored_names import describe_payload

pytestmark = pytest.mark.ci


@pytest.mark.parametrize(
    ("parameters", "is_compatible"),
    [
        ("a, b=1, c=2", True),
        ("a=0, b=1", True),
        ("a, renamed=1, *, b=None", True),
        ("a, b=1, **options", True),
        ("a, b=None, *, alias=None", True),
        ("a, b=None", False),
        ("a", False),
        ("a, b", False),
        ("a, b=10", False),
        ("a, renamed=1", False),
        ("a, renamed=2, *, b=None", False),
        ("a, c=1, b=1", False),
        ("a, *, b=1", False),
        ("a, b=1, *, c", False),
    ],
)
def test_signature_change_is_flagged_only_if_incompatible(parameters: str, is_compatible: bool) -> None:
    old, new = (describe_parameters(eval(f"lambda {text}: None")) for text in ("a, b=1", parameters))
    assert (find_breaks(old, new) == []) is is_compatible


@pytest.mark.parametrize(("parameters", "is_compatible"), [("*c, **d", True), ("*a", False), ("**b", False)])
def test_variadic_signature_change_is_flagged_only_if_incompatible(
    parameters: str, is_compatible: bool
) -> None:
    old, new = (describe_parameters(eval(f"lambda {text}: None")) for text in ("*a, **b", parameters))
    assert (find_breaks(old, new) == []) is is_compatible


STATE = (Literal["open", "closed"], "open")


@pytest.mark.parametrize(
    ("fields", "is_compatible"),
    [
        ({"state": STATE}, True),
        ({"state": STATE, "extra": (int, 0)}, True),
        ({"state": (Literal["open", "new", "closed"], "open")}, True),
        ({"status": STATE}, False),
        ({"state": STATE, "extra": (int, ...)}, False),
        ({"state": (Literal["open", "done"], "open")}, False),
        ({"state": (STATE[0], "closed")}, False),
        ({"state": (int, "open")}, False),
    ],
)
def test_nested_payload_change(fields: dict[str, Any], is_compatible: bool) -> None:
    old, new = (
        describe_payload(create_model("Outer", steps=(list[inner] | None, None)))
        for inner in (create_model("Step", state=STATE), create_model("Renamed", **fields))
    )
    assert (find_breaks(old, new) == []) is is_compatible


def test_removed_names_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    released = {"rescind": load_snapshot("0.2.0/api.json")["rescind"], "rescind.removed": {}}
    monkeypatch.delattr(rescind.Saga, "commit")
    monkeypatch.delattr(rescind, "undoable")
    assert find_breaks(released, describe_current_api(released)) == [
        "/rescind/Saga/members/commit is gone",
        "/rescind/undoable is gone",
        "/rescind.removed is gone",
    ]


@pytest.mark.parametrize(
    ("old", "new"), [("open", "opened"), (3, 4), (["a", "b"], ["b", "a"]), ({}, "value")]
)
def test_changed_value_is_reported(old: Any, new: Any) -> None:
    assert find_breaks({"entry": old}, {"entry": new})
