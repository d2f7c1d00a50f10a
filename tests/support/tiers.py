"""Selects tests by tier: `pytest --tier fast`, `ci`, `release`, `trial` or `soak`. By default, every tier runs.

A test is in the fast tier unless it has the marker of a later one. A marker can be put on a parameter, a test, a
module, or a folder as the `pytestmark` of its `conftest.py`. If several apply, the later tier wins.

Of a release test with the marker `one_case`, only the first case stays in the release check. The others are trials.
"""

import importlib
import re
from collections.abc import Generator
from pathlib import Path

import pytest

TIERS = ("fast", "ci", "release", "trial", "soak")
_MODULE_MARKER = re.compile(r"^pytestmark = [\[\s]*pytest\.mark\.(ci|release|trial|soak)\b", re.MULTILINE)


def get_tier(node: pytest.Item) -> str:
    """Return the tier of a test."""
    return max(("fast", *(mark.name for mark in node.iter_markers() if mark.name in TIERS)), key=TIERS.index)


def is_release_or_later(node: pytest.Item) -> bool:
    """Return whether a test is in one of the tiers that CI does not run."""
    return TIERS.index(get_tier(node)) >= TIERS.index("release")


def get_selected_tiers(config: pytest.Config) -> list[str]:
    """Return the tiers of this run."""
    return config.getoption("tier") or list(TIERS)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", action="append", choices=TIERS, help="Run only this tier. May be repeated.")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Save the import of a module or folder whose `pytestmark` puts all of its tests in a later tier."""
    source = collection_path / "conftest.py" if collection_path.is_dir() else collection_path
    marker = source.suffix == ".py" and source.exists() and _MODULE_MARKER.search(source.read_text("utf-8"))
    latest = max(map(TIERS.index, get_selected_tiers(config)))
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


def _move_further_cases_to_trials(items: list[pytest.Item]) -> None:
    tests_with_a_case: set[str] = set()
    for item in items:
        if get_tier(item) == "release" and item.get_closest_marker("one_case"):
            test = item.nodeid.partition("[")[0]
            if test in tests_with_a_case:
                item.add_marker(pytest.mark.trial)
            tests_with_a_case.add(test)


@pytest.hookimpl(tryfirst=True)  # before `-k` deselects a first case
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    _move_further_cases_to_trials(items)
    tiers = get_selected_tiers(config)
    config.hook.pytest_deselected(items=[item for item in items if get_tier(item) not in tiers])
    items[:] = [item for item in items if get_tier(item) in tiers]
