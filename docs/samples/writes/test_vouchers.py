from uuid import uuid4

import pytest

from fake_api import count_messages
from vouchers import SendVoucher, send_voucher


@pytest.mark.asyncio
async def test_send_voucher(rescind_check_saga, rescind_test_plugin):
    report = await rescind_check_saga(
        SendVoucher,
        lambda: (f"{uuid4().hex}@example.com", "SPRING"),
        lambda arguments: count_messages(arguments[0]),
        activities=[send_voucher],
    )
    report.require()
