"""The room tool, the `SetFields` sample and the early answer work. test_testing_page.py covers the price tool."""

import importlib
import sqlite3
import sys
import threading
from contextlib import closing
from pathlib import Path

import pytest
from temporalio.client import WorkflowFailureError
from temporalio.worker import Worker

from rescind import Tool, undo_reason
from rescind.testing import CertifiedGrade, check_tool
from tests.docs.pages import text, write_files
from tests.support.app import ConnectApp

pytestmark = pytest.mark.release


class Club:
    """A fake of the sample's client module, and its members."""

    def __init__(self) -> None:
        self.members: dict[str, dict[str, str]] = {}

    async def read_member(self, member: str) -> dict[str, str]:
        return dict(self.members[member])

    async def update_member(self, member: str, fields: dict[str, str]) -> None:
        assert undo_reason().kind == "unknown"  # a compensation may read it during the checks
        self.members[member] |= fields

    async def snapshot(self) -> dict[str, str]:
        return await self.read_member("anna")

    async def reset(self) -> None:
        self.members["anna"] = {"plan": "basic", "phone": "1"}

    async def disturb(self) -> None:
        self.members["anna"]["plan"] = "family"

    async def already(self) -> None:
        self.members["anna"]["plan"] = "gold"


class Hotel:
    """The reservations of the room tool, and their owners."""

    def sql(self, statement: str) -> list[tuple]:
        with closing(sqlite3.connect("grand.sqlite")) as db, db:
            return db.execute(statement).fetchall()

    async def snapshot(self) -> list[tuple]:
        return self.sql("select room, key from taken order by room")

    async def reset(self) -> None:
        self.sql("delete from taken")

    async def disturb(self) -> None:
        self.sql("update taken set key = 'another guest'")


@pytest.mark.filterwarnings("ignore:unclosed database:ResourceWarning")
async def test_room_tool_is_graded_exact(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_files("docs/tools.md", tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    rooms = importlib.import_module("rooms")
    with rooms.open_hotel("grand"):  # creates the table
        pass
    report = await check_tool(rooms.RESERVE_ROOM, rooms.ReserveRoom(hotel="grand", room=7), Hotel())
    assert report.require().grade is CertifiedGrade.EXACT


async def test_set_fields_sample(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A tool made of the sample's activities is graded exact."""
    (tmp_path / "members.py").write_text(text("docs/samples/tools/members.py"))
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


async def test_early_answer_sample(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, connect_app: ConnectApp
) -> None:
    """The caller has the failure while the compensation is still blocked, and a success after the commit."""
    write_files("docs/tools.md", tmp_path)
    (tmp_path / "repricing.py").write_text(text("docs/samples/recipes/repricing.py"))
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    with closing(sqlite3.connect("prices.sqlite")) as db, db:
        db.execute("create table prices as select 'tea' as article, 100 as cents, 'shop' as writer")
    prices, sample = map(importlib.import_module, ("prices", "repricing"))
    write, may_restore = prices.compare_and_set, threading.Event()

    def write_when_allowed(article, old, new) -> bool:
        return (new.writer != "shop" or may_restore.wait(120)) and write(article, old, new)

    monkeypatch.setattr(prices, "compare_and_set", write_when_allowed)
    tea, unknown = (prices.SetPrice(article=name, cents=200) for name in ("tea", "nothing"))
    client = await connect_app([prices.SET_PRICE], own_namespace="prices")
    async with Worker(client, task_queue="prices", workflows=[sample.Reprice]):
        assert "unknown article" in await sample.reprice(client, "first", [tea, unknown])
        assert prices.read_price("tea").cents == 200
        may_restore.set()
        with pytest.raises(WorkflowFailureError):
            await client.get_workflow_handle("first").result()
        assert prices.read_price("tea").cents == 100
        assert await sample.reprice(client, "second", [tea]) == "done"
        assert prices.read_price("tea").cents == 200
