import sqlite3

from temporalio import activity

from rescind import Absent, Applied, Call, Receipt, Request, Restoration, Result, Tool
from rescind.evidence import Refused

HOTEL = "create table if not exists taken (room integer primary key, key text)"


class ReserveRoom(Request):
    room: int


class Reservation(Result):
    room: int


def ask(sql: str, *values: object) -> list[tuple[int]]:
    with sqlite3.connect("hotel.sqlite") as hotel:
        hotel.execute(HOTEL)
        return hotel.execute(sql, values).fetchall()


@activity.defn(no_thread_cancel_exception=True)
def reserve_room(call: Call[ReserveRoom]) -> Reservation:
    try:
        ask("insert into taken values (?, ?)", call.request.room, call.key)
    except sqlite3.IntegrityError:
        raise Refused(
            f"room {call.request.room} is taken"
        ) from None  # nothing happened, and no retry will help
    return Reservation(room=call.request.room)


@activity.defn(no_thread_cancel_exception=True)
def release_room(receipt: Receipt[ReserveRoom, Reservation]) -> Restoration:
    ours = ask("delete from taken where key = ? returning room", receipt.call.key)
    return Restoration.exact() if ours else Restoration.nothing()


@activity.defn(no_thread_cancel_exception=True)
def find_room(call: Call[ReserveRoom]) -> Applied[Reservation] | Absent:
    ours = ask("select room from taken where key = ?", call.key)
    return Applied(result=Reservation(room=ours[0][0])) if ours else Absent()


RESERVE_ROOM = Tool(
    name="hotel.reserve_room",
    description="Reserve a room; it is given back if the trip is not completed.",
    forward=reserve_room,
    compensate=release_room,
    lookup=find_room,
    is_reversible=True,
)


