"""Runs the conformance checks on each declaration of `quirks.py`, which is in the current folder."""

import pytest
from quirks import accounts, mailboxes, members, points, rows, tickets

from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES


class Providers:
    """The state of all the fakes."""

    async def snapshot(self) -> list[object]:
        return [
            *map(sorted, (tickets.values(), members, accounts, mailboxes, rows.values())),
            sum(points.values()),
        ]

    async def reset(self) -> None:
        for store in (tickets, members, points, accounts, mailboxes, rows):
            store.clear()


@pytest.mark.asyncio
@pytest.mark.parametrize("name", list(UNDOABLE_ACTIVITIES))
async def test_declaration_passes_conformance_checks(rescind_check_tool, name: str) -> None:
    tool = UNDOABLE_ACTIVITIES[name].tool
    values = {"order": "17", "group": "staff", "user": "ada", "amount": 5, "name": "blue"}
    request = tool.request_type(**{field: values[field] for field in tool.request_type.model_fields})
    (await rescind_check_tool(tool, request, Providers())).require()
