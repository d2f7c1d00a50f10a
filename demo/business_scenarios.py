"""Scenarios for the order and trip workflows."""

from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial

import httpx
import stripe

from demo.scenario import DemoContext, Scenario
from embedded import StandInError

EMAIL_REJECTED = {"operation": "mail.rcpt", "fault": "refuse"}
BOOKING_REJECTED = {"operation": "hotels.book", "fault": "refuse"}
BOOKING_RESPONSE_LOST = {"operation": "hotels.book", "fault": "drop_after"}
TRIP_OPTIONS = ("--flight", "LH123", "--day", "2027-01-10", "--nights", "2")


def build_business_scenarios() -> list[Scenario]:
    """Return an order that succeeds, and a trip that survives a lost response but fails at its last step."""
    return [
        Scenario(
            "order",
            "Orders: every step succeeds",
            setup=partial(_set_up_order, None),
            command="order",
        ),
        Scenario(
            "trip",
            "Trips: the hotel's response is lost, then the email fails",
            TRIP_OPTIONS,
            partial(_set_up_trip, [BOOKING_RESPONSE_LOST, EMAIL_REJECTED]),
            "send_email#1",
            "trip",
        ),
    ]


def build_business_failures() -> list[Scenario]:
    """Return an order and a trip that fail and roll back."""
    return [
        Scenario(
            "mail",
            "Orders: the mail server rejects the confirmation",
            (),
            partial(_set_up_order, EMAIL_REJECTED),
            "send_email#1",
            "order",
        ),
        Scenario(
            "hotel",
            "Trips: the hotel rejects the booking",
            TRIP_OPTIONS,
            partial(_set_up_trip, [BOOKING_REJECTED]),
            "book_stay#1",
            "trip",
        ),
    ]


def create_order(settings: Mapping[str, str], name: str) -> tuple[str, ...]:
    """Create an on-hold order and its Stripe customer, and return the starter arguments that fulfil it.

    Raises:
        StandInError: The order already exists.
    """
    email = f"{name}@example.com"
    order = {"id": name, "customer": "Ada", "email": email, "total": 4200, "status": "on_hold"}
    response = httpx.post(settings["RESCIND_CRM_URL"] + "/orders", json=order, trust_env=False)
    if response.is_client_error:
        raise StandInError(f"The CRM rejected the order {name!r}: {response.text}")
    response.raise_for_status()
    account = stripe.StripeClient(
        settings["RESCIND_STRIPE_API_KEY"], base_addresses={"api": settings["RESCIND_STRIPE_API_BASE"]}
    )
    customer = account.v1.customers.create({"name": "Ada", "email": email})
    return ("--order", name, "--customer", customer.id, "--email", email, "--amount", "4200")


@contextmanager
def _set_up_order(
    fault: dict[str, str] | None, context: DemoContext, name: str
) -> Generator[tuple[str, ...]]:
    options = create_order(context.environment, name)
    if fault:
        inject_fault(context.environment, fault | {"contains": f"{name}@"})
    yield options


@contextmanager
def _set_up_trip(
    faults: Sequence[dict[str, str]], context: DemoContext, name: str
) -> Generator[tuple[str, ...]]:
    """Inject the faults. The retry after a lost response is deduplicated and returns the first booking."""
    for fault in faults:
        inject_fault(context.environment, fault | {"contains": name})
    yield ("--trip", name, "--traveller", name, "--email", f"{name}@example.com", "--hotel", "Grand")


def inject_fault(settings: Mapping[str, str], fault: Mapping[str, object]) -> None:
    """Schedule a fault in the fake providers, or raise `StandInError` if they do not know it."""
    response = httpx.post(settings["RESCIND_SANDBOX_ADMIN_URL"] + "/faults", json=fault, trust_env=False)
    if response.is_client_error:
        raise StandInError(f"The fake providers rejected the fault, so none was scheduled: {response.text}")
    response.raise_for_status()
