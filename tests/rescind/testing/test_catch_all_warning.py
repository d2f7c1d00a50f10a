"""`check_saga` warns of a catch-all, also if no chosen fault shows its mistake."""

import uuid

import pytest

from rescind.testing import Fault
from tests.rescind.testing.http_checkout import PAYMENTS, PayOverHttp, charge_wallet, pay_by_card, repay_card

pytestmark = [pytest.mark.release, pytest.mark.timeout(300)]


@pytest.mark.parametrize(("step", "is_warned"), [("charge_wallet", True), ("pay_by_card", False)])
async def test_report_warns_until_the_classifier_replaces_the_catch_all(check_rescind_saga, step, is_warned):
    report = await check_rescind_saga(
        PayOverHttp,
        lambda: (uuid.uuid4().hex, step),
        lambda arguments: {"paid": [*PAYMENTS.values()].count(arguments[0])},
        activities=[pay_by_card, charge_wallet, repay_card],
        faults=[Fault.LOST_ONCE],
    )
    warnings = [line for line in str(report.require()).splitlines() if line.startswith("WARN")]
    assert ["classify_error=http.proves" in line for line in warnings] == [True] * is_warned
    assert ("http.proves" in report.as_markdown()) is is_warned
