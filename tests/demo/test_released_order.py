"""The order saga of 0.2.0 and 0.3.0 still runs under its released names."""

import uuid
from pathlib import Path

import pytest

from demo.orders import shop, with_rescind
from rescind import RescindPlugin
from rescind.testing import Fault, check_saga


async def test_released_order_saga_is_undone_after_a_failure_at_each_step(
    stack_environment: dict[str, str], ledger_dsn: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shop, "FILE", tmp_path / "orders.sqlite")
    check = await check_saga(
        with_rescind.PlaceOrder,
        lambda: uuid.uuid4().hex,
        shop.stands,
        activities=shop.ACTIVITIES,
        temporal=stack_environment["TEMPORAL_ADDRESS"],
        plugins=[RescindPlugin(ledger=ledger_dsn, sweeping=None)],
        faults=[Fault.FAILS],
    )
    check.require()
    assert len(check.points) == 3
    assert shop.FILE.exists()
