"""Each of the three example systems commits, and rolls back. The other files of this folder cover their faults."""

import uuid

import pytest

from embedded.world import difference
from rescind import get_saga_report
from rescind._core.protocol._payloads import Notice, NoticeText
from rescind._core.protocol._system_workflows import notice_id
from rescind._core.temporal_reads._workflow_status import describe_workflow_or_none
from tests.workflows.business import Business, new_environment, new_order, new_trip, report_of, states
from workflows.book_trip import BookTrip
from workflows.fulfil_order import FulfilOrder
from workflows.provision_environment import Environment, ProvisionEnvironment


async def test_environment_is_provisioned_in_all_five_systems(business: Business) -> None:
    wanted = Environment.model_validate(new_environment())
    made = await business.run(ProvisionEnvironment.run, wanted)
    world = business.world()
    assert world.git["app"][f"refs/heads/{wanted.branch.branch}"] == made.commit
    assert made.bucket in world.buckets
    assert f"public.{made.bucket}" in world.databases["app"].relations
    assert made.deployment in world.clusters["default"].services
    assert any(wanted.notification.text == message.text for message in world.messages)


async def test_environment_with_rejected_notification_leaves_all_systems_unchanged(
    business: Business,
) -> None:
    wanted, before = Environment.model_validate(new_environment()), business.world()
    await business.sandbox.inject_fault("chat.post", "refuse", contains=wanted.notification.text)
    failure = await business.failure(ProvisionEnvironment.run, wanted)
    assert (failure.type, report_of(failure).failed_at) == ("SagaUndone", "notify#1")
    assert list(states(report_of(failure)).values()) == [*["undone"] * 4, "absent"]
    assert difference(before, business.world()) == []


async def test_fulfilled_order_is_confirmed_with_one_invoice_and_mail(business: Business) -> None:
    order = await new_order(business.sandbox)
    done = await business.run(FulfilOrder.run, order)
    assert (await business.sandbox.order(order.order))["status"] == "confirmed"
    (invoice,) = await business.sandbox.invoices(order.customer)
    assert (invoice.id, invoice.status) == (done.invoice, "open")
    (mail,) = await business.sandbox.mails(order.email)
    assert mail["message_id"] == done.message_id
    assert f"{invoice.number} over 42.00 EUR" in " ".join(mail["text"].split())
    assert await business.notices(order.order) == ([], [])


async def test_order_with_rejected_mail_voids_invoice_restores_status_and_tells_operations(
    business: Business,
) -> None:
    order = await new_order(business.sandbox)
    before = await business.sandbox.order(order.order)
    await business.sandbox.inject_fault("mail.rcpt", "refuse", contains=order.email)
    failure = await business.failure(FulfilOrder.run, order)
    assert (failure.type, "550" in failure.message) == ("SagaUndone", True)
    assert await business.sandbox.order(order.order) == before
    assert [each.status for each in await business.sandbox.invoices(order.customer)] == ["void"]
    assert await business.sandbox.mails(order.email) == []
    for (notice,) in await business.notices(f"Order {order.order}"):
        assert [text for text in ("send_email#1 failed", "set_status#1", "exact") if text not in notice] == []


async def test_trip_books_flight_and_rooms_and_sends_one_mail(business: Business) -> None:
    """Flight, two rooms of one hotel under two keys, a room of the blind supplier, and one mail."""
    wanted = new_trip("Grand", "Grand", blind=("Plaza",))
    done = await business.run(BookTrip.run, wanted)
    assert await business.count_bookings(wanted) == {"flights": 1, "hotels": 2, "blind": 1}
    assert len(set(done.rooms)) == 3
    (mail,) = await business.sandbox.mails(wanted.email)
    assert all(room in mail["text"] for room in done.rooms)


@pytest.mark.parametrize(("call", "step"), [("flights.book", "book_seats#1"), ("hotels.book", "book_stay#1")])
async def test_booking_whose_responses_are_all_lost_alerts_nobody(
    business: Business, call: str, step: str
) -> None:
    wanted = new_trip("Grand")
    await business.sandbox.inject_fault(call, "drop_after", calls=None, contains=wanted.hotels[0].guest)
    running = await business.start(BookTrip.run, wanted)
    await running.result()
    assert await business.count_bookings(wanted) == {"flights": 1, "hotels": 1, "blind": 0}
    report = await get_saga_report(running)
    assert [each.step for each in report.steps if each.recovered_by_lookup] == [step]
    cause = NoticeText(key=f"unanswered-calls/{step}", what="", world="", to_do="")
    alert = notice_id(Notice(saga=report.saga, task_queue=business.task_queue, cause=cause))
    assert await describe_workflow_or_none(business.client, alert) is None


@pytest.mark.parametrize("fields", [{}, {"version": 1}, {"version": 2}], ids=str)
async def test_trip_of_any_client_books_seats_whatever_its_version(
    business: Business, fields: dict[str, int]
) -> None:
    running = await business.start("BookTrip", new_trip("Grand").model_dump(exclude={"version"}) | fields)
    await running.result()
    assert list(states(await get_saga_report(running))) == ["book_seats#1", "book_stay#1", "send_email#1"]


async def test_sold_out_hotel_is_called_once_and_flight_is_cancelled(business: Business) -> None:
    """Asked once: a refusal is final, and one lookup confirms it; the flight is given back."""
    wanted = new_trip(f"Full {uuid.uuid4()}")
    await business.sandbox.mark_sold_out("hotels", wanted.hotels[0].hotel)
    before = await calls_of_hotels(business)
    report = await business.rollback(BookTrip.run, wanted)
    assert "is sold out. Nothing was booked" in report.error
    assert states(report) == {"book_seats#1": "undone", "book_stay#1": "absent"}
    assert await calls_of_hotels(business) == [before[0] + 1, before[1] + 1]
    assert await business.count_bookings(wanted) == {"flights": 0, "hotels": 0, "blind": 0}


async def calls_of_hotels(business: Business) -> list[int]:
    """How often the supplier was asked to book, and how often for a booking."""
    return [len(await business.sandbox.calls(f"hotels.{name}")) for name in ("book", "find")]
