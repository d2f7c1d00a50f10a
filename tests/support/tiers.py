"""Selects tests by tier: `pytest --tier fast`, `--tier ci` or `--tier release`. Without the option, every tier runs.

A test is in the fast tier unless it has the marker `ci` or `release`. A marker can be put on a parameter, a test, a
module, or a folder as the `pytestmark` of its `conftest.py`. If several apply, the later tier wins.
"""

import importlib
from collections.abc import Generator
from pathlib import Path

import pytest

TIERS = ("fast", "ci", "release")


def get_tier(node: pytest.Item | pytest.Collector) -> str:
    """Return the tier of a test, or the earliest tier that the tests of a folder can have."""
    return max(("fast", *(mark.name for mark in node.iter_markers() if mark.name in TIERS)), key=TIERS.index)


def _get_selected_tiers(config: pytest.Config) -> list[str]:
    return config.getoption("tier") or list(TIERS)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--tier", action="append", choices=TIERS, help="Run only this tier. May be repeated.")


@pytest.hookimpl(wrapper=True)
def pytest_collect_directory(
    path: Path, parent: pytest.Collector
) -> Generator[None, pytest.Collector | None, pytest.Collector | None]:
    """Apply a folder's marker, and do not import the modules of a folder that has no test of a selected tier."""
    folder = yield
    if not isinstance(folder, pytest.Package) or not (path / "conftest.py").exists():
        return folder
    conftest = importlib.import_module(
        ".".join((*path.relative_to(parent.config.rootpath).parts, "conftest"))
    )
    if marker := getattr(conftest, "pytestmark", None):
        folder.add_marker(marker)
    latest = max(map(TIERS.index, _get_selected_tiers(parent.config)))
    is_named = parent.session.isinitpath(path, with_parents=True)  # pytest would report it as not found
    return folder if is_named or TIERS.index(get_tier(folder)) <= latest else None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    tiers = _get_selected_tiers(config)
    config.hook.pytest_deselected(items=[item for item in items if get_tier(item) not in tiers])
    items[:] = [item for item in items if get_tier(item) in tiers]
