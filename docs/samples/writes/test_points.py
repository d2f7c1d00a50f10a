from uuid import uuid4

import pytest

from fake_api import read_balance
from points import Reward, add_points, subtract_points


@pytest.mark.asyncio
async def test_reward(rescind_check_saga, rescind_test_plugin):
    report = await rescind_check_saga(
        Reward,
        lambda: (uuid4().hex, 50),
        lambda arguments: read_balance(arguments[0]),
        activities=[add_points, subtract_points],
    )
    report.require()
