"""The manual's HTTP step passes `check_saga`."""

import uuid

from rescind.testing import Fault
from tests.rescind.testing.http_checkout import PAYMENTS, PayOverHttp, pay_by_card, repay_card


async def test_step_with_a_classifier_passes_without_a_warning(check_rescind_saga):
    report = await check_rescind_saga(
        PayOverHttp,
        lambda: uuid.uuid4().hex,
        lambda order: {"paid": [*PAYMENTS.values()].count(order)},
        activities=[pay_by_card, repay_card],
        faults=[Fault.LOST_ONCE],
    )
    assert "WARN" not in str(report.require())
