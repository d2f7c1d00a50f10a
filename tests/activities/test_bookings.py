"""Flights and hotel rooms against the sandbox: one booking for a key, given back with its fee, never guessed."""

import secrets
import uuid
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

import httpx
import pytest
from temporalio.testing import ActivityEnvironment

from activities._http import Unreadable
from activities.airline_seats import BOOK_SEATS, book_seats, cancel_seats
from activities.flights import BOOK_FLIGHT, BookFlight
from activities.hotel_stays import BOOK_BLIND_STAY, BOOK_STAY, book_stay, cancel_stay
from activities.hotels import BOOK_ROOM, BOOK_ROOM_BLIND, BookRoom
from rescind import Absent, Applied, Call, Grade, Receipt, Repeat, Tool
from rescind.evidence import REFUSED, UNKNOWN, Conflict, NothingHappened, classify_error
from tests.docs.errors.sockets import answering, get_refused_address, http
from tests.rescind.tools.fake_providers import FakeProviders, make_call, timeouts_for


@dataclass
class Kind:
    """One of the suppliers that have keys."""

    system: str
    tool: Tool[Any, Any]
    request: Callable[..., Any]


def flight(who: str, **more: Any) -> BookFlight:
    given: dict[str, Any] = {"flight": "LH123", "day": "2027-01-10", "passenger": who, **more}
    return BookFlight(**given)


def room(who: str, **more: Any) -> BookRoom:
    given: dict[str, Any] = {"hotel": "Grand", "arrival": "2027-01-10", "nights": 2, "guest": who, **more}
    return BookRoom(**given)


KINDS = [Kind("flights", BOOK_FLIGHT, flight), Kind("hotels", BOOK_ROOM, room)]
by_key = pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.system)


@pytest.fixture
def who() -> str:
    return f"Ada {uuid.uuid4()}"


def receipt(call: Call[Any], result: Any) -> Any:
    return Receipt(call=call, result=result)


@by_key
async def test_book_look_up_cancel(sandbox: FakeProviders, kind: Kind, who: str) -> None:
    """One booking for one key; cancelled with its fee as residue, once, and no late call books with the key again."""
    call = make_call(kind.request(who))
    made = await kind.tool.forward(call)
    assert await kind.tool.forward(call) == made
    assert len(await sandbox.list_active_bookings(kind.system, who)) == 1
    assert await kind.tool.lookup(call) == Applied(result=made)
    for _ in range(2):
        undone = await kind.tool.compensate(receipt(call, made))
        assert undone.grade is Grade.RESIDUE
        assert "cancellation fee" in undone.detail
        assert undone.detail.endswith(" EUR")
        assert await sandbox.list_active_bookings(kind.system, who) == []
    assert await kind.tool.lookup(call) == Absent()
    await kind.tool.forward(call)
    assert await sandbox.list_active_bookings(kind.system, who) == []


@by_key
async def test_undo_of_flexible_rate_booking_is_graded_equivalent(
    sandbox: FakeProviders, kind: Kind, who: str
) -> None:
    """Cancelled at no cost, only the cancelled booking is kept."""
    call = make_call(kind.request(who, rate="flexible"))
    made = await kind.tool.forward(call)
    assert (await kind.tool.compensate(receipt(call, made))).grade is Grade.EQUIVALENT


@by_key
async def test_twice_with_two_keys(sandbox: FakeProviders, kind: Kind, who: str) -> None:
    """The same request under two keys is two bookings, and undoing one leaves the other."""
    calls = [make_call(kind.request(who)) for _ in range(2)]
    made = [await kind.tool.forward(call) for call in calls]
    await kind.tool.compensate(receipt(calls[0], made[0]))
    (left,) = await sandbox.list_active_bookings(kind.system, who)
    assert left["reference"] == made[1].booking


@by_key
@pytest.mark.parametrize("fault", ["error_after", "drop_after", "hang_after", "garbage", "no_http"])
async def test_lookup_and_retry_after_lost_response_return_same_booking(
    sandbox: FakeProviders, kind: Kind, who: str, fault: str
) -> None:
    """It is unknown, the lookup finds it, and another attempt gets the same booking."""
    call = make_call(kind.request(who))
    await sandbox.inject_fault(f"{kind.system}.book", fault)
    with timeouts_for(fault), pytest.raises((httpx.HTTPError, Unreadable)) as lost:
        await kind.tool.forward(call)
    assert not classify_error(lost.value, kind.tool.proves).nothing_happened
    found = await kind.tool.lookup(call)
    assert isinstance(found, Applied)
    assert await kind.tool.forward(call) == found.result
    assert len(await sandbox.list_active_bookings(kind.system, who)) == 1


@by_key
@pytest.mark.parametrize("fault", ["refuse", "unavailable", "throttled", "drop_before", "hang"])
async def test_nothing_was_booked(sandbox: FakeProviders, kind: Kind, who: str, fault: str) -> None:
    """The lookup says absent, whatever the answer proved; an undo of it says that there was nothing."""
    call = make_call(kind.request(who))
    await sandbox.inject_fault(f"{kind.system}.book", fault)
    with timeouts_for(fault), pytest.raises(httpx.HTTPError) as refused:
        await kind.tool.forward(call)
    proven = classify_error(refused.value, kind.tool.proves)
    assert proven.nothing_happened == (fault in ("refuse", "throttled"))
    assert (proven.retry_after == 1) == (fault in ("unavailable", "throttled"))
    assert await kind.tool.lookup(call) == Absent()


@by_key
async def test_booking_with_huge_response_returns_small_result(
    sandbox: FakeProviders, kind: Kind, who: str
) -> None:
    """It says what was booked all the same, and the result is small."""
    await sandbox.inject_fault(f"{kind.system}.book", "huge")
    made = await kind.tool.forward(make_call(kind.request(who)))
    assert len(made.model_dump_json()) < 300


@by_key
async def test_booking_that_arrives_after_its_undo_is_rejected(
    sandbox: FakeProviders, kind: Kind, who: str
) -> None:
    call = make_call(kind.request(who))
    nothing = kind.tool.result_type(booking="x", price=1, currency="eur", **{kind.system[:-1]: "x"})
    with pytest.raises(Conflict):  # the receipt names a booking that the provider does not have
        await kind.tool.compensate(receipt(call, nothing))
    with pytest.raises(httpx.HTTPStatusError, match="410"):
        await kind.tool.forward(call)
    assert await sandbox.list_active_bookings(kind.system, who) == []


@by_key
async def test_undo_with_stale_read_still_cancels_booking(
    sandbox: FakeProviders, kind: Kind, who: str
) -> None:
    """A read that does not find the booking is not believed: it is cancelled."""
    call = make_call(kind.request(who))
    made = await kind.tool.forward(call)
    await sandbox.inject_fault(f"{kind.system}.find", "stale", seconds=600)
    try:
        await kind.tool.compensate(receipt(call, made))
    except Unreadable:
        await kind.tool.compensate(receipt(call, made))
    assert await sandbox.list_active_bookings(kind.system, who) == []


@by_key
async def test_undo_retry_after_lost_response_succeeds_with_residue(
    sandbox: FakeProviders, kind: Kind, who: str
) -> None:
    """The second try is success, with the same fee."""
    call = make_call(kind.request(who))
    made = await kind.tool.forward(call)
    await sandbox.inject_fault(f"{kind.system}.cancel_key", "drop_after")
    with pytest.raises(httpx.HTTPError):
        await kind.tool.compensate(receipt(call, made))
    assert (await kind.tool.compensate(receipt(call, made))).grade is Grade.RESIDUE


async def test_undo_of_modified_booking_raises_conflict(sandbox: FakeProviders, who: str) -> None:
    """Conflict, and it stays."""
    call = make_call(room(who))
    made = await BOOK_ROOM.forward(call)
    changed = call.model_copy(update={"request": room(who, nights=3)})
    with pytest.raises(Conflict, match="nights is 2 instead of 3"):
        await BOOK_ROOM.compensate(receipt(changed, made))
    assert len(await sandbox.list_active_bookings("hotels", who)) == 1


@pytest.mark.parametrize("kind", [*KINDS, Kind("blind", BOOK_ROOM_BLIND, room)], ids=lambda kind: kind.system)
async def test_sold_out_booking_is_classified_as_rejected(
    sandbox: FakeProviders, kind: Kind, who: str
) -> None:
    """The supplier's own words, no booking, and a refusal: its documentation says that nothing was booked."""
    name = f"XX{secrets.randbelow(10_000)}" if kind.system == "flights" else f"Full {who}"
    await sandbox.mark_sold_out(kind.system, name)
    call = make_call(kind.request(who, **{"flight" if kind.system == "flights" else "hotel": name}))
    with pytest.raises(httpx.HTTPStatusError, match="is sold out") as refused:
        await kind.tool.forward(call)
    assert classify_error(refused.value, kind.tool.proves) == REFUSED
    assert await sandbox.list_active_bookings(kind.system, who) == []


@by_key
@pytest.mark.parametrize(
    "body",
    [
        "",
        "[]",
        '{"detail": "sold_out"}',
        '{"detail": {"code": "exists"}}',
        '{"code": "sold_out"}',
        "sold_out",
    ],
)
async def test_unrecognized_409_is_classified_as_unknown(
    kind: Kind, who: str, body: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It proves nothing: it may be the answer to an attempt of ours that booked."""
    with answering(http(409, body)) as port:
        monkeypatch.setenv(f"RESCIND_{kind.system.upper()}_URL", f"http://127.0.0.1:{port}")
        with pytest.raises(httpx.HTTPStatusError) as refused:
            await kind.tool.forward(make_call(kind.request(who)))
    assert classify_error(refused.value, kind.tool.proves) == UNKNOWN


async def test_supplier_connection_failure_is_classified_as_no_effect(
    sandbox: FakeProviders, who: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing happened, and it may later."""
    monkeypatch.setenv("RESCIND_HOTELS_URL", f"http://{get_refused_address()}")
    with pytest.raises(httpx.ConnectError) as refused:
        await BOOK_ROOM.forward(make_call(room(who)))
    assert classify_error(refused.value, BOOK_ROOM.proves).outcome == NothingHappened("x").evidence.outcome


async def test_booking_without_lookup_is_never_retried_and_cancels_once(
    sandbox: FakeProviders, who: str
) -> None:
    """It has no lookup and is never asked twice; a booking that is known of is cancelled, once."""
    assert BOOK_ROOM_BLIND.lookup is None
    assert BOOK_ROOM_BLIND.repeats is Repeat.NEVER
    call = make_call(room(who))
    made = await BOOK_ROOM_BLIND.forward(call)
    assert len(await sandbox.list_active_bookings("blind", who)) == 1
    for _ in range(2):
        assert (await BOOK_ROOM_BLIND.compensate(receipt(call, made))).grade is Grade.RESIDUE
    assert await sandbox.list_active_bookings("blind", who) == []


@pytest.mark.parametrize("kind", [*KINDS, Kind("blind", BOOK_ROOM_BLIND, room)], ids=lambda kind: kind.system)
async def test_booking_that_the_provider_never_had_is_a_conflict(
    sandbox: FakeProviders, kind: Kind, who: str
) -> None:
    """Providers keep cancelled bookings, so it was made with another provider."""
    made = await kind.tool.forward(make_call(kind.request(who)))
    elsewhere = made.model_copy(update={"booking": "ELSEWHERE"})
    with pytest.raises(Conflict):
        await kind.tool.compensate(receipt(make_call(kind.request(who)), elsewhere))


@pytest.mark.parametrize(
    ("kind", "book", "cancel"), [(KINDS[0], book_seats, cancel_seats), (KINDS[1], book_stay, cancel_stay)]
)
async def test_plain_compensation_cancels_only_a_known_and_unmodified_booking(
    sandbox: FakeProviders, kind: Kind, book: Any, cancel: Any, who: str
) -> None:
    environment = ActivityEnvironment()
    environment.info = replace(environment.info, activity_id=str(uuid.uuid4()))
    made = await environment.run(book, kind.request(who))
    with pytest.raises(Conflict, match="was modified"):
        await environment.run(cancel, kind.request(who, rate="flexible"), made)
    with pytest.raises(Conflict, match="has no record"):
        await environment.run(cancel, kind.request(who), made.model_copy(update={"booking": "ELSEWHERE"}))
    assert len(await sandbox.list_active_bookings(kind.system, who)) == 1
    assert (await environment.run(cancel, kind.request(who), made)).grade is Grade.RESIDUE
    assert await sandbox.list_active_bookings(kind.system, who) == []


@pytest.mark.parametrize(
    ("plain", "tool"), [(BOOK_SEATS, BOOK_FLIGHT), (BOOK_STAY, BOOK_ROOM), (BOOK_BLIND_STAY, BOOK_ROOM_BLIND)]
)
async def test_plain_step_has_the_safeguards_of_its_tool(
    plain: Tool[Any, Any], tool: Tool[Any, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    for option in ("repeats", "provider_delay", "undo_timeout", "proves", "risk"):
        assert getattr(plain, option) == getattr(tool, option), option
    request = plain.request_type.model_construct()
    for port in (1, 2):
        monkeypatch.setenv(f"RESCIND_{tool.name.partition('.')[0].upper()}_URL", f"http://127.0.0.1:{port}")
        assert f":{port}" in await plain.system(request)
