"""Fault injection tests for the whole saga and for a single activity."""

from itertools import count
from pathlib import Path
from typing import Any

import pytest
from rescind import RescindPlugin
from rescind.testing.plugin import CheckSaga, CheckTool

from activities import ACTIVITIES, CHARGE, execute_sql
from workflow import FulfilOrder

order_numbers = count()


def new_order() -> tuple[str, str]:
    """Return workflow arguments with a unique order ID."""
    return f"test-{next(order_numbers)}", "chair"


def read_order_state(order: tuple[str, str]) -> list[tuple[str, str]]:
    """Return an order's records without its ID, so that runs can be compared."""
    return [
        (key.partition("/")[0], value)
        for key, value in execute_sql(
            "select key, value from records where key like ?", f"%/{order[0]}/%"
        )
    ]


class ShopDatabase:
    """The external state that a compensation must restore."""

    async def snapshot(self) -> list[tuple[str, str]]:
        """Return all records."""
        return execute_sql("select key, value from records order by key")


@pytest.fixture(autouse=True)
def isolate_database(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Give each test its own `shop.sqlite`."""
    monkeypatch.chdir(tmp_path)


async def test_all_or_nothing(
    rescind_check_saga: CheckSaga, rescind_test_ledger: str
) -> None:
    """A fault at any step leaves no partial order behind unless it is reported."""
    report = await rescind_check_saga(
        FulfilOrder,
        new_order,
        read_order_state,
        activities=ACTIVITIES,
        plugins=[RescindPlugin(ledger=rescind_test_ledger, sweeping=None)],
    )
    report.require()


async def test_refund_undoes_charge(rescind_check_tool: CheckTool) -> None:
    """A refund restores the database, even after crashes and lost responses."""

    def new_charge() -> Any:
        return CHARGE.request_type(order=new_order()[0], cents=4200)

    report = await rescind_check_tool(CHARGE, new_charge, ShopDatabase())
    report.require()
