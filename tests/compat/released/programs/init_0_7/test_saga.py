"""Injects every kind of fault at each step of the order."""

from pathlib import Path
from uuid import uuid4

import pytest
from rescind import RescindPlugin
from rescind.testing.plugin import CheckSaga

from activities import ACTIVITIES
from shop import list_records
from workflow import PlaceOrder


@pytest.fixture(autouse=True)
def isolate_database(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Give each test its own `shop.sqlite`."""
    monkeypatch.chdir(tmp_path)


def new_order() -> tuple[str, str]:
    """Return the workflow's arguments for one run."""
    return uuid4().hex, "chair"


def read_order(arguments: tuple[str, str]) -> list[str]:
    """Return the external state that belongs to one run."""
    return [kind for _, kind, order, _ in list_records() if order == arguments[0]]


async def test_order_completes_or_rolls_back(
    rescind_check_saga: CheckSaga,
    rescind_test_ledger: str,
) -> None:
    """No fault leaves part of an order behind without an alert."""
    plugin = RescindPlugin(ledger=rescind_test_ledger, sweeping=None)
    report = await rescind_check_saga(
        PlaceOrder, new_order, read_order, activities=ACTIVITIES, plugins=[plugin]
    )
    report.require()
