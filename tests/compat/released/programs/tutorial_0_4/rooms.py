import sqlite3

from temporalio import activity

from rescind import Absent, Applied, Call, Receipt, Request, Restoration, Result, Tool
from rescind.evidence import Conflict, Refused


class ReserveRoom(Request):
    hotel: str
    room: int


class Reservation(Result):
    room: int


def open_hotel(hotel: str) -> sqlite3.Connection:
    db = sqlite3.connect(f"{hotel}.sqlite", timeout=5)
    db.execute("create table if not exists taken (room integer primary key, key text not null)")
    return db


@activity.defn(no_thread_cancel_exception=True)
def reserve_room(call: Call[ReserveRoom]) -> Reservation:
    with open_hotel(call.request.hotel) as db:
        try:
            db.execute("insert into taken values (?, ?)", (call.request.room, call.key))
        except sqlite3.IntegrityError:
            raise Refused(f"room {call.request.room} is taken") from None
    return Reservation(room=call.request.room)


@activity.defn(no_thread_cancel_exception=True)
def release_room(receipt: Receipt[ReserveRoom, Reservation]) -> Restoration:
    room = receipt.result.room
    with open_hotel(receipt.call.request.hotel) as db:
        deleted = db.execute("delete from taken where room = ? and key = ?", (room, receipt.call.key))
        other_guest = db.execute("select key from taken where room = ?", (room,)).fetchone()
    if other_guest:
        raise Conflict(f"room {room} now belongs to another guest")
    return Restoration.exact() if deleted.rowcount else Restoration.nothing("already released")


@activity.defn(no_thread_cancel_exception=True)
def find_room(call: Call[ReserveRoom]) -> Applied[Reservation] | Absent:
    with open_hotel(call.request.hotel) as db:
        row = db.execute("select room from taken where key = ?", (call.key,)).fetchone()
    return Applied(result=Reservation(room=row[0])) if row else Absent()


RESERVE_ROOM = Tool(
    name="hotel.reserve_room",
    description="Reserve a room. The compensation releases it.",
    forward=reserve_room,
    compensate=release_room,
    lookup=find_room,
    is_reversible=True,
)


