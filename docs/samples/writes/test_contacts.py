from uuid import uuid4

import pytest

from contacts import SaveContact, put_contact, restore_contact
from fake_api import records


@pytest.mark.asyncio
@pytest.mark.parametrize("old", [None, {"city": "Rome"}])
async def test_save_contact(rescind_check_saga, rescind_test_plugin, old):
    def new_contact():
        email = f"{uuid4().hex}@example.com"
        if old:
            records[f"/contacts/{email}"] = old
        return email, {"city": "Oslo"}

    report = await rescind_check_saga(
        SaveContact,
        new_contact,
        lambda arguments: records.get(f"/contacts/{arguments[0]}"),
        activities=[put_contact, restore_contact],
    )
    report.require()
