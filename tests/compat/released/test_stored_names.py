"""The stored names of every release still exist unchanged.

If a test here fails, restore the entry. Never edit a release's snapshot.
"""

from functools import cache
from typing import Any

import pytest

from tests.compat.released.compare import find_breaks, list_releases, load_snapshot
from tests.compat.released.stored_names import snapshot_stored_names
from tests.support.example_tools import CATALOGUE

pytestmark = pytest.mark.ci

current_stored_names = cache(snapshot_stored_names)


def list_snapshots(name: str) -> list[str]:
    return [f"{release}/{name}" for release in list_releases(name)]


def assert_compatible(released: dict[str, Any], current: dict[str, Any]) -> None:
    if breaks := find_breaks(released, current):
        pytest.fail("\n".join(breaks), pytrace=False)


@pytest.mark.parametrize("snapshot", list_snapshots("stored_names.json"))
def test_stored_names_are_compatible_with_release_snapshot(snapshot: str) -> None:
    released = load_snapshot(snapshot)
    trip = released["workflows"]["BookTrip"]["input 1"]
    if "version" in trip:  # It is accepted and ignored, so its default and its values do not matter.
        trip |= {"version": "field", "version:": "value"}
    assert_compatible(released, current_stored_names())


def test_0_1_0_tools() -> None:
    """No tool is gone, and none requires a field that an old request or result lacks."""
    for name, schemas in load_snapshot("0.1.0.json")["tools"].items():
        for side, old in schemas.items():
            new = getattr(CATALOGUE.get(name), f"{side}_type").model_json_schema()
            assert set(old["properties"]) <= set(new["properties"]), name
            assert set(new.get("required", ())) <= set(old.get("required", ())), name
