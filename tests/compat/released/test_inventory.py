"""Programs, commands and tools that were written against a release go on working."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.compat.released.inventory import inventory

RELEASES = sorted(Path(__file__).parent.glob("*.json"))


@pytest.fixture(scope="module")
def today() -> dict[str, Any]:
    """What there is now, as a release's file has it."""
    return json.loads(json.dumps(inventory()))


def broken(then: Any, now: Any, place: str = "") -> list[str]:
    """What worked then and does not now."""
    if not isinstance(then, dict):
        if then == now or (then == "required" and now in {"optional", "field"}) or f"{then} optional" == now:
            return []
        return [f"{place} was {then!r} and is {now!r}"]
    if not isinstance(now, dict):
        return [f"{place} is no longer what it was"]
    found = [
        each
        for name, was in then.items()
        for each in (
            broken(was, now[name], f"{place}/{name}") if name in now else [f"{place}/{name} is gone"]
        )
    ]
    demanded = [name for name, what in now.items() if name not in then and _has_to_be_given(what)]
    return found + [f"{place}/{name} has to be given now" for name in demanded] + _moved(then, now, place)


def _has_to_be_given(what: Any) -> bool:
    return what == "required" or (
        isinstance(what, str) and what.endswith(("ONLY", "KEYWORD")) and "optional" not in what
    )


def _moved(then: dict[str, Any], now: dict[str, Any], place: str) -> list[str]:
    """Arguments that are given by place have to stay where they are."""
    old, new = (
        [name for name, what in each.items() if isinstance(what, str) and what.startswith("POSITIONAL")]
        for each in (then, now)
    )
    return [] if new[: len(old)] == old else [f"{place} takes {new} in place of {old}"]


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.stem)
def test_what_was_written_against_it_works(release: Path, today: dict[str, Any]) -> None:
    """Names, arguments, fields, options and values are there; what is new can be left out."""
    then = json.loads(release.read_text())
    assert broken(then["modules"], today["modules"]) == []
    assert broken(then["commands"], today["commands"]) == []


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.stem)
def test_what_its_tools_recorded_can_be_read(release: Path, today: dict[str, Any]) -> None:
    """No tool is gone, and none asks for a field that an older request or result does not have."""
    for name, tool in json.loads(release.read_text())["tools"].items():
        for side in ("request", "result"):
            then, now = tool[side], today["tools"][name][side]
            assert set(then["properties"]) <= set(now["properties"]), name
            assert set(now.get("required", ())) <= set(then.get("required", ())), name


@pytest.mark.parametrize(
    ("then", "now", "found"),
    [
        ({"a": {}}, {}, "/a is gone"),
        ({"a": {"x": "KEYWORD_ONLY optional"}}, {"a": {"x": "KEYWORD_ONLY"}}, "/a/x was"),
        ({"a": {}}, {"a": {"x": "KEYWORD_ONLY"}}, "/a/x has to be given now"),
        (
            {"f": {"x": "POSITIONAL_OR_KEYWORD"}},
            {"f": {"y": "POSITIONAL_OR_KEYWORD optional", "x": "POSITIONAL_OR_KEYWORD"}},
            "/f takes ['y', 'x'] in place of ['x']",
        ),
        ({"STATE": "open"}, {"STATE": "opened"}, "/STATE was 'open' and is 'opened'"),
    ],
)
def test_a_break_is_found(then: dict[str, Any], now: dict[str, Any], found: str) -> None:
    """Each kind of change that would end a program."""
    assert [each for each in broken(then, now) if each.startswith(found)]
