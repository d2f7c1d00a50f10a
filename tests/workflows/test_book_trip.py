"""A timeout is not a failure, and nothing stays booked of a failed trip. A hang lasts until the client's timeout."""

import pytest

import starter
from rescind import Outcome
from tests.rescind.sagas import until
from tests.support.commands import invoke_async
from tests.workflows.business import Business, new_paid_trip, new_trip, report_of, states
from workflows.book_trip import BookTrip, Trip

pytestmark = pytest.mark.release


@pytest.mark.parametrize("fault", ["drop_after", "hang_after", "late"])
async def test_hotel_timeout_after_booking_completes_with_one_booking(business: Business, fault: str) -> None:
    """The trip completes, with one booking."""
    wanted = new_trip("Grand")
    guest = wanted.hotels[0].guest
    await business.sandbox.inject_fault("hotels.book", fault, contains=guest)
    await business.run(BookTrip.run, wanted)
    assert await business.count_bookings(wanted) == {"flights": 1, "hotels": 1, "blind": 0}


async def test_hotel_timeout_without_booking_cancels_flight(business: Business) -> None:
    """Flight given back, no mail, and operations know which hotel it was."""
    wanted = new_trip("Grand")
    await business.sandbox.inject_fault("hotels.book", "hang", calls=None, contains=wanted.hotels[0].guest)
    report = await business.rollback(BookTrip.run, wanted)
    assert states(report) == {"book_seats#1": "undone", "book_stay#1": "absent"}
    assert str(report.error).startswith("the hotel supplier did not respond within ")
    assert await business.count_bookings(wanted) == {"flights": 0, "hotels": 0, "blind": 0}
    assert await business.sandbox.mails(wanted.email) == []
    assert len((await business.notices(wanted.trip))[0]) == 1


async def test_cancellation_without_a_key_is_retried_after_a_lost_response(business: Business) -> None:
    wanted = new_trip(blind=("Plaza", "Astoria"))
    await business.sandbox.inject_fault("blind.book", "hang", contains="Astoria")
    await business.sandbox.inject_fault("blind.cancel", "drop_after")
    cancelled = len(await business.sandbox.calls("blind.cancel"))
    report = report_of(await business.failure(BookTrip.run, wanted))
    assert len(await business.sandbox.calls("blind.cancel")) == cancelled + 2
    assert await business.count_bookings(wanted) == {"flights": 0, "hotels": 0, "blind": 0}
    assert states(report)["book_blind_stay#1"] == "undone"
    assert "twice" not in report.steps[1].restoration.detail


@pytest.mark.parametrize("fault", ["hang", "drop_after"])
async def test_supplier_without_lookup_is_called_once_and_left_in_doubt(
    business: Business, fault: str
) -> None:
    """Called once, in doubt, nothing cancelled that was perhaps never booked, the flight given back."""
    wanted = new_trip(blind=("Plaza",))
    await business.sandbox.inject_fault("blind.book", fault, contains=wanted.blind_hotels[0].guest)
    calls = len(await business.sandbox.calls("blind.book"))
    cancelled = len(await business.sandbox.calls("blind.cancel"))
    failure = await business.failure(BookTrip.run, wanted)
    report = report_of(failure)
    assert failure.type == "UndoIncomplete"
    assert list(states(report).values()) == ["undone", "in_doubt"]
    assert len(await business.sandbox.calls("blind.book")) == calls + 1
    assert len(await business.sandbox.calls("blind.cancel")) == cancelled
    assert await business.count_bookings(wanted) == {
        "flights": 0,
        "hotels": 0,
        "blind": int(fault == "drop_after"),
    }
    (left,) = report.left
    assert "hotel=Plaza" in str(left.error)
    assert "hotel=Plaza" in left.summary
    assert "rsc-" in str(left.error)


async def test_two_hotels_one_refused_the_other_slow(business: Business) -> None:
    """The slow one is waited for and given back; nothing arrives after the workflow has closed."""
    wanted = new_trip("Slow", "Refused")
    await business.sandbox.inject_fault("hotels.book", "late", contains='"Slow"', seconds=1.5)
    await business.sandbox.inject_fault("hotels.book", "refuse", contains='"Refused"', calls=None)
    await business.rollback(BookTrip.run, wanted)
    assert not any(each["under_way"] for each in await business.sandbox.calls("hotels.book"))
    assert await business.count_bookings(wanted) == {"flights": 0, "hotels": 0, "blind": 0}


async def test_mail_in_doubt_cancels_bookings_and_tells_operations(business: Business) -> None:
    """Flight and hotel are given back, and the mail, which may have said that they are booked, is left to a person."""
    wanted = new_trip("Grand")
    await business.sandbox.inject_fault("mail.end", "drop_after")
    failure = await business.failure(BookTrip.run, wanted)
    report = report_of(failure)
    assert report.outcome is Outcome.INCOMPLETE
    assert list(states(report).values()) == ["undone", "undone", "in_doubt"]
    assert await business.count_bookings(wanted) == {"flights": 0, "hotels": 0, "blind": 0}
    chat, mails = await business.notices(wanted.trip)
    assert (len(chat), len(mails)) == (1, 1)
    assert "operator action required" in chat[0]


async def count_payments(business: Business, trip: Trip) -> int:
    return sum(each["purpose"] == trip.trip for each in await business.sandbox.get("/payments/transfers"))


async def test_declined_payment_cancels_the_bookings(business: Business) -> None:
    trip = new_paid_trip()
    await business.sandbox.inject_fault("payments.transfer", "refuse", contains=trip.trip)
    await business.rollback(BookTrip.run, trip)
    assert await business.count_bookings(trip) == {"flights": 0, "hotels": 0, "blind": 0}
    assert await count_payments(business, trip) == 0


async def test_paid_trip_keeps_its_bookings_until_its_mail_is_resumed(business: Business) -> None:
    trip = new_paid_trip()
    await business.sandbox.inject_fault("payments.transfer", "drop_after", contains=trip.trip)
    await business.sandbox.inject_fault("mail.rcpt", "refuse", contains=trip.email)
    running = await business.start(BookTrip.run, trip)

    async def is_waiting() -> bool:
        # The list starts with the oldest sagas, and other tests leave theirs in this ledger.
        options = ("--tool", "email.send", "--limit", "10000", "--json")
        return running.id in (await invoke_async(starter.app, "unresolved", *options)).out

    await until(is_waiting)
    assert (await invoke_async(starter.app, "resume", running.id, "--yes")).code == 0
    await running.result()
    await business.failed(
        await business.client.start_workflow(
            BookTrip.run, trip, id=running.id, task_queue=business.task_queue
        )
    )
    assert await business.count_bookings(trip) == {"flights": 1, "hotels": 1, "blind": 0}
    assert await count_payments(business, trip) == len(await business.sandbox.mails(trip.email)) == 1
