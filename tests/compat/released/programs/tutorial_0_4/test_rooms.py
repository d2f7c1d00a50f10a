import pytest

from rooms import RESERVE_ROOM, ReserveRoom, open_hotel


class Hotel:
    """All reservations and their owners."""

    def __init__(self, name: str) -> None:
        self.name = name

    def sql(self, statement: str) -> list[tuple]:
        with open_hotel(self.name) as db:
            return db.execute(statement).fetchall()

    async def snapshot(self) -> list[tuple]:
        return self.sql("select room, key from taken order by room")

    async def reset(self) -> None:
        self.sql("delete from taken")

    async def disturb(self) -> None:
        self.sql("update taken set key = 'another guest'")


@pytest.mark.asyncio
async def test_conformance(rescind_check_tool, tmp_path) -> None:
    hotel = str(tmp_path / "hotel")
    report = await rescind_check_tool(RESERVE_ROOM, ReserveRoom(hotel=hotel, room=7), Hotel(hotel))
    report.require()


