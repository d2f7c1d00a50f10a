from uuid import uuid4

import pytest

import bank
from activities import Transfer, deposit, refund, withdraw
from workflows import SendMoney


@pytest.mark.asyncio
async def test_faults(rescind_check_saga) -> None:
    report = await rescind_check_saga(
        SendMoney,
        lambda: Transfer(uuid4().hex, uuid4().hex, uuid4().hex, 30),
        lambda transfer: {"from": bank.balances[transfer.source], "to": bank.balances[transfer.target]},
        activities=[withdraw, refund, deposit],
    )
    print(report.require())
