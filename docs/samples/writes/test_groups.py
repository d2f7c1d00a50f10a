from uuid import uuid4

import pytest

from fake_api import records
from groups import JoinGroup, add_member, remove_member


@pytest.mark.asyncio
async def test_join_group(rescind_check_saga, rescind_test_plugin):
    report = await rescind_check_saga(
        JoinGroup,
        lambda: ("staff", uuid4().hex),
        lambda arguments: f"/groups/staff/{arguments[1]}" in records,
        activities=[add_member, remove_member],
    )
    report.require()
