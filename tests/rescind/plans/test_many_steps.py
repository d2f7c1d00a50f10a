"""The work to check and preview a plan grows in proportion to its steps."""

from __future__ import annotations

import cProfile
from collections.abc import Callable
from typing import Any

import pytest

from rescind.plans import check, preview
from rescind.plans._plan import MAX_STEPS
from tests.rescind.plans.sample_tools import TOOLS, step


def side_by_side(count: int) -> list[dict[str, Any]]:
    """Steps that know nothing of each other, at one place each."""
    return [step(f"s{number}") for number in range(count)]


def in_a_row(count: int) -> list[dict[str, Any]]:
    """Each step uses the result of the one before it, and all are at one place: everything meets everything."""
    name: Any = "hut"
    made: list[dict[str, Any]] = []
    for number in range(count):
        uses = {"$join": [{"$ref": f"s{number - 1}.number"}, " again"]} if number else "first"
        made.append(step(f"s{number}", arguments={"place": "hill", "name": name, "labels": {"of": uses}}))
    return made


def in_layers(count: int) -> list[dict[str, Any]]:
    """Thirty steps at a time, each of which needs all thirty before it."""
    return [
        step(
            f"s{number}",
            "site.build",
            *(f"s{need}" for need in range(number // 30 * 30 - 30, number // 30 * 30) if need >= 0),
        )
        for number in range(count)
    ]


def all_wrong(count: int) -> list[dict[str, Any]]:
    """Nothing is right, and each name is looked for among a thousand."""
    return [
        step(
            f"step-{number}",
            "site.biuld",
            f"stepp-{number}",
            arguments={"place": {"$ref": f"stp-{number}.x"}},
        )
        for number in range(count)
    ]


def irrevocable(count: int) -> list[dict[str, Any]]:
    """Points of no return only."""
    return [step(f"s{number}", "radio.say") for number in range(count)]


def count_calls(work: Callable[[], object]) -> int:
    """Return how many function calls the work makes."""
    with cProfile.Profile() as profile:
        work()
    return sum(entry.callcount for entry in profile.getstats())


@pytest.mark.parametrize("shape", [side_by_side, in_a_row, in_layers, all_wrong, irrevocable])
def test_validation_work_is_linear(shape: Callable[[int], list[dict[str, Any]]]) -> None:
    """The longest plan needs about twice the function calls of one with half as many steps."""

    def count(steps: int) -> int:
        plan = {"steps": shape(steps), "points_of_no_return": MAX_STEPS}
        return count_calls(lambda: check(plan, TOOLS, pre_approved=[]))

    count(2)  # the schemas are built once for each tool
    assert count(MAX_STEPS) < 2.3 * count(MAX_STEPS // 2)


@pytest.mark.parametrize("shape", [side_by_side, in_a_row])
def test_preview_work_is_linear(shape: Callable[[int], list[dict[str, Any]]]) -> None:
    """Twice the steps need about twice the function calls."""

    def count(steps: int) -> int:
        checked = check({"steps": shape(steps)}, TOOLS)
        assert checked.problems == []
        return count_calls(lambda: preview(checked, TOOLS))

    assert count(200) < 2.3 * count(100)
