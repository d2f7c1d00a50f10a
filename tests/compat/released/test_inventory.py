"""The public interfaces and stored names of every release still exist unchanged.

If a test here fails, restore the entry or add an alias. Never edit a release's snapshot.
"""

from contextlib import suppress
from functools import cache, reduce
from itertools import count
from operator import getitem
from typing import Any

import pytest

from activities.catalogue import CATALOGUE
from tests.compat.released.compare import find_breaks, list_releases, load_snapshot
from tests.compat.released.interfaces import describe_commands, snapshot_interfaces
from tests.compat.released.inventory import describe_current_api
from tests.compat.released.stored_names import snapshot_stored_names

pytestmark = pytest.mark.ci

_REPLACED_IN_0_3 = [
    "starter_business",
    *(f"demo.{name}" for name in ("business", "case", "cases", "story", "workers")),
    *(f"demo.commands/{name}" for name in ("DIRECTORY", "Folder", "QUICK_DEATH", "QUICK_DEATHS")),
]

KNOWN_CHANGES = {
    "0.1.0/programs.json": [*_REPLACED_IN_0_3, "starter/provision", "demo.commands/up"],
    "0.2.0/programs.json": [*_REPLACED_IN_0_3, "demo.models", "demo.orders.by_hand", "demo.orders.compare"],
    "0.3.0/programs.json": ["demo.orders.by_hand"],
    "0.1.0/api.json": [
        # Internals of the fake AWS server and of `python -m embedded up`.
        *(f"embedded.aws/{name}" for name in ("Environ", "LOG", "NO_TOKEN", "READS", "StartResponse")),
        *(f"embedded.aws/{name}" for name in ("changes_something", "prepare_ec2", "prepare_ecs")),
        "embedded.aws/refuse_as_ecs_does",
        "embedded.commands/watch",
        # The defaults became None.
        "activities.ecs/DeployService/members/cpu",
        "activities.ecs/DeployService/members/memory",
        # The defaults are still empty lists, but come from a factory.
        "workflows.book_trip/Trip/members/hotels",
        "workflows.book_trip/Trip/members/blind_hotels",
        "workflows.provision_environment/Environment/members/pre_approved",
    ],
}
"""Entries that had changed in a release before a snapshot protected them. Do not add to this list.

Those of `programs.json` only implemented a command line, whose interface is its flags, output and exit codes.
`0.1.0/api.json` has the public modules that `0.1.0.json` omits.
"""

EQUIVALENT_DEFAULTS = {
    # None has the effect of False, and lets the worker warn only an author who has not chosen.
    f"{owner}/members/commit/final": "KEYWORD_ONLY optional = None"
    for owner in ("rescind/Saga", "rescind.saga/Saga", "rescind.agents/ChatTurn")
}
"""Parameters whose default has a new value with the same effect."""

current_interfaces, current_stored_names = cache(snapshot_interfaces), cache(snapshot_stored_names)


def list_snapshots(name: str) -> list[str]:
    return [f"{release}/{name}" for release in list_releases(name)]


def assert_compatible(released: dict[str, Any], current: dict[str, Any]) -> None:
    if breaks := find_breaks(released, current):
        pytest.fail("\n".join(breaks), pytrace=False)


@pytest.mark.parametrize("snapshot", list_snapshots("api.json") + list_snapshots("programs.json"))
def test_python_api_is_compatible_with_release_snapshot(snapshot: str) -> None:
    released = load_snapshot(snapshot)
    for path in KNOWN_CHANGES.get(snapshot, ()):
        *parents, name = path.split("/")
        del reduce(getitem, parents, released)[name]
    for path, default in EQUIVALENT_DEFAULTS.items():
        *parents, name = path.split("/")
        with suppress(KeyError):
            if (parameters := reduce(getitem, parents, released))[name]:
                parameters[name] = default
    assert_compatible(released, describe_current_api(released))


@pytest.mark.parametrize("snapshot", list_snapshots("interfaces.json"))
def test_non_python_interfaces_are_compatible_with_release_snapshot(snapshot: str) -> None:
    assert_compatible(load_snapshot(snapshot), current_interfaces())


@pytest.mark.parametrize("snapshot", list_snapshots("stored_names.json"))
def test_stored_names_are_compatible_with_release_snapshot(snapshot: str) -> None:
    assert_compatible(load_snapshot(snapshot), current_stored_names())


def test_0_1_0_exports() -> None:
    released = load_snapshot("0.1.0.json")["modules"]
    assert_compatible(released, describe_current_api(released))


def test_0_1_0_commands() -> None:
    """That snapshot names positional arguments, but users depend only on their positions."""
    released = {}
    for command, parameters in load_snapshot("0.1.0.json")["commands"].items():
        position = count(1)
        released[command] = {
            f"<{next(position)}>" if name[0] == "<" else name: entry for name, entry in parameters.items()
        }
    assert_compatible(released, describe_commands())


def test_0_1_0_tools() -> None:
    """No tool is gone, and none requires a field that an old request or result lacks."""
    for name, schemas in load_snapshot("0.1.0.json")["tools"].items():
        for side, old in schemas.items():
            new = getattr(CATALOGUE.get(name), f"{side}_type").model_json_schema()
            assert set(old["properties"]) <= set(new["properties"]), name
            assert set(new.get("required", ())) <= set(old.get("required", ())), name
