"""Selects tests by tier: `pytest --tier fast`, `ci`, `release` or `soak`. Without the option, every tier runs.

A test is in the fast tier unless it has the marker of a later one. A marker can be put on a parameter, a test, a
module, or a folder as the `pytestmark` of its `conftest.py`. If several apply, the later tier wins.
"""

import importlib
import re
from collections import Counter
from collections.abc import Generator
from pathlib import Path

import pytest

TIERS = ("fast", "ci", "release", "soak")
_MODEL = "tests/system/model/test_random_scenarios.py"
# The restore drill and the incident are long too, but their single worker times out beside these.
_LONGEST_TRIALS = (
    "tests/system/model/cuts/test_cuts.py",
    "tests/rescind/worker/search/test_search.py",
    "tests/deploy/test_compose_up.py",
    "tests/system/applications/deploys/test_deploys.py",
    "tests/system/applications/test_trial.py",
    "tests/system/pivot/test_transfers.py",
    "tests/system/conversations/test_conversations.py",
    "tests/system/model/pivots/test_random_series.py",
    "tests/system/chaos/test_chaos.py",
    "tests/system/providers/test_provider_matrix.py",
    "tests/system/database/test_transfers.py",
)
_MODULE_MARKER = re.compile(r"^pytestmark = [\[\s]*pytest\.mark\.(ci|release|soak)\b", re.MULTILINE)


def get_tier(node: pytest.Item) -> str:
    """Return the tier of a test."""
    return max(("fast", *(mark.name for mark in node.iter_markers() if mark.name in TIERS)), key=TIERS.index)


def _get_selected_tiers(config: pytest.Config) -> list[str]:
    return config.getoption("tier") or list(TIERS)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", action="append", choices=TIERS, help="Run only this tier. May be repeated.")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Save the import of a module or folder whose `pytestmark` puts all of its tests in a later tier."""
    source = collection_path / "conftest.py" if collection_path.is_dir() else collection_path
    marker = source.suffix == ".py" and source.exists() and _MODULE_MARKER.search(source.read_text("utf-8"))
    latest = max(map(TIERS.index, _get_selected_tiers(config)))
    return True if marker and TIERS.index(marker[1]) > latest else None


@pytest.hookimpl(wrapper=True)
def pytest_collect_directory(
    path: Path, parent: pytest.Collector
) -> Generator[None, pytest.Collector | None, pytest.Collector | None]:
    """Apply a folder's marker."""
    folder = yield
    if not isinstance(folder, pytest.Package) or not (path / "conftest.py").exists():
        return folder
    conftest = importlib.import_module(
        ".".join((*path.relative_to(parent.config.rootpath).parts, "conftest"))
    )
    if marker := getattr(conftest, "pytestmark", None):
        folder.add_marker(marker)
    return folder


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    tiers = _get_selected_tiers(config)
    config.hook.pytest_deselected(items=[item for item in items if get_tier(item) not in tiers])
    items[:] = [item for item in items if get_tier(item) in tiers]
    if hasattr(config, "workerinput"):
        items[:] = _sort_for_processes(items, (_MODEL, *_LONGEST_TRIALS) if "release" in tiers else (_MODEL,))


def _sort_for_processes(items: list[pytest.Item], first_files: tuple[str, ...]) -> list[pytest.Item]:
    """Start with these files, and then with those that have most tests.

    xdist itself goes only by the number of tests, so a trial of one long test would run last and alone.
    """
    ranks, sizes = {name: rank for rank, name in enumerate(first_files)}, Counter(item.path for item in items)
    return sorted(
        items,
        key=lambda item: (
            ranks.get(item.nodeid.partition("::")[0], len(ranks)),
            -sizes[item.path],
            item.path,
        ),
    )
