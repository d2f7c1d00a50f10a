"""The `SetFields` sample passes the conformance checks. test_testing_page.py covers the price tool."""

import importlib
import sys
from pathlib import Path

import pytest

from rescind import Tool
from rescind.testing import CertifiedGrade, check_tool
from tests.docs.pages import write_files


class Club:
    """A fake of the sample's client module, and its members."""

    def __init__(self) -> None:
        self.members: dict[str, dict[str, str]] = {}

    async def read_member(self, member: str) -> dict[str, str]:
        return dict(self.members[member])

    async def update_member(self, member: str, fields: dict[str, str]) -> None:
        self.members[member] |= fields

    async def snapshot(self) -> dict[str, str]:
        return await self.read_member("anna")

    async def reset(self) -> None:
        self.members["anna"] = {"plan": "basic", "phone": "1"}

    async def disturb(self) -> None:
        self.members["anna"]["plan"] = "family"

    async def already(self) -> None:
        self.members["anna"]["plan"] = "gold"


@pytest.mark.slow
async def test_set_fields_sample(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A tool made of the sample's activities is graded exact."""
    write_files("docs/compensations.md", tmp_path)
    club = Club()
    monkeypatch.setitem(sys.modules, "club", club)
    monkeypatch.syspath_prepend(tmp_path)
    sample = importlib.import_module("members")
    tool = Tool(
        name="club.change_plan",
        description="Change a member's plan.",
        forward=sample.change_plan,
        compensate=sample.restore_plan,
        lookup=sample.find_plan,
        is_reversible=True,
    )
    report = await check_tool(tool, sample.ChangePlan(member="anna", plan="gold"), club)
    assert report.require().grade is CertifiedGrade.EXACT
