from collections import Counter
from uuid import uuid4

import pytest
from rescind.testing import Fault
from rescind.testing.plugin import CheckSaga

from providers import entries
from steps import ACTIVITIES
from tickets import SellTicket

FAULTS = set(Fault) - {Fault.RESTARTED}  # REJECT_DUPLICATE rules out a restart


def new_sale() -> tuple[str, str]:
    return uuid4().hex, "opera"


def read_totals(sale: tuple[str, str]) -> dict[str, int]:
    totals = Counter(payment=0, ticket=0, payout=0)
    for order, kind, cents in list(entries.values()):
        if order == sale[0]:
            totals[kind] += cents
    return totals


@pytest.mark.asyncio
async def test_sale(rescind_check_saga: CheckSaga, rescind_test_plugin: None) -> None:
    report = await rescind_check_saga(SellTicket, new_sale, read_totals, activities=ACTIVITIES, faults=FAULTS)
    print(report.require())
