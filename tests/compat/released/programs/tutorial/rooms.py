"""Reserve hotel rooms, kept in a SQLite file."""

import sqlite3

from temporalio import activity

from rescind import Absent, Applied, Call, Receipt, Request, Restoration, Result, Tool
from rescind.evidence import Refused


class ReserveRoom(Request):
    """What is asked for. Unknown fields are refused; nothing is converted silently."""

    hotel: str
    room: int


class Reservation(Result):
    """What comes back. Everything that the undo needs besides the request is in here."""

    room: int


def register(hotel: str) -> sqlite3.Connection:
    """Open a hotel's register; a row is a room that is taken, with the key of the call that took it."""
    opened = sqlite3.connect(f"{hotel}.sqlite", timeout=5)
    opened.execute("create table if not exists taken (room integer primary key, key text not null)")
    return opened


@activity.defn(no_thread_cancel_exception=True)
def reserve_room(call: Call[ReserveRoom]) -> Reservation:
    """Reserve the room, unless somebody has it."""
    with register(call.request.hotel) as hotel:
        try:
            hotel.execute("insert into taken values (?, ?)", (call.request.room, call.key))
        except sqlite3.IntegrityError:
            raise Refused(f"room {call.request.room} is taken") from None
    return Reservation(room=call.request.room)


@activity.defn(no_thread_cancel_exception=True)
def release_room(receipt: Receipt[ReserveRoom, Reservation]) -> Restoration:
    """Give the room back if it is still ours."""
    with register(receipt.call.request.hotel) as hotel:
        gone = hotel.execute(
            "delete from taken where room = ? and key = ?", (receipt.result.room, receipt.call.key)
        )
    return Restoration.exact() if gone.rowcount else Restoration.nothing("it was given back already")


@activity.defn(no_thread_cancel_exception=True)
def find_room(call: Call[ReserveRoom]) -> Applied[Reservation] | Absent:
    """Look whether this call reserved it."""
    with register(call.request.hotel) as hotel:
        ours = hotel.execute("select room from taken where key = ?", (call.key,)).fetchone()
    return Applied(result=Reservation(room=ours[0])) if ours else Absent()


RESERVE_ROOM = Tool(
    name="hotel.reserve_room",
    description="Reserve a room; it is given back if the stay is not completed.",
    forward=reserve_room,
    compensate=release_room,
    lookup=find_room,
    is_reversible=True,
)


