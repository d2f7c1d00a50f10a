"""Run this test with the key of a Stripe sandbox, because its steps really charge and refund."""

import pytest

from pay import Pay
from stripe_steps import charge_card, client, refund


def new_payment():
    return client.v1.customers.create().id, "pm_card_visa", 5000


def read_paid(arguments):
    charges = client.v1.charges.list({"customer": arguments[0]}).auto_paging_iter()
    return sum(each.amount - each.amount_refunded for each in charges if each.paid)


@pytest.mark.asyncio
async def test_pay(rescind_check_saga, rescind_test_plugin):
    report = await rescind_check_saga(
        Pay, new_payment, read_paid, activities=[charge_card, refund], at_a_time=4
    )
    report.require()
