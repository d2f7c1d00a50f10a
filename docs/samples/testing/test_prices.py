import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from prices import SET_PRICE, SetPrice


def sql(statement: str) -> list[tuple]:
    with closing(sqlite3.connect("prices.sqlite")) as db, db:
        db.execute("create table if not exists prices (article text primary key, cents int, writer text)")
        return db.execute(statement).fetchall()


class Prices:
    """All prices and their writers."""

    async def snapshot(self) -> list[tuple]:  # everything that the tool could change
        return sql("select * from prices order by article")

    async def reset(self) -> None:  # runs before each check
        sql("replace into prices values ('tea', 300, 'owner'), ('milk', 120, 'owner')")

    async def disturb(self) -> None:  # another writer changes the effect
        sql("replace into prices values ('tea', 280, 'colleague')")

    async def take_away(self) -> None:  # the effect is removed manually
        sql("replace into prices values ('tea', 300, 'owner')")

    async def already(self) -> None:  # the requested state exists before the call
        sql("replace into prices values ('tea', 350, 'colleague')")


@pytest.mark.asyncio
async def test_set_price(rescind_check_tool) -> None:
    report = await rescind_check_tool(SET_PRICE, SetPrice(article="tea", cents=350), Prices())
    report.require()
    report.write(Path())
