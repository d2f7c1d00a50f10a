from uuid import uuid4

import pytest

from fake_api import records
from subscriptions import ChangePlan, set_plan


def new_change():
    customer = uuid4().hex
    records[f"/plans/{customer}"] = {"plan": "basic"}
    return customer, "pro"


@pytest.mark.asyncio
async def test_change_plan(rescind_check_saga, rescind_test_plugin):
    report = await rescind_check_saga(
        ChangePlan, new_change, lambda arguments: records[f"/plans/{arguments[0]}"], activities=[set_plan]
    )
    report.require()
