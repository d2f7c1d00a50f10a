"""The scenarios of `make demo`: a failed deployment, an unavailable mail server and a hotel that times out."""

from collections.abc import Generator
from contextlib import contextmanager
from functools import partial

from demo._environment_plan import GOAL, IMAGE, build_plan
from demo.business_scenarios import TRIP_OPTIONS, create_order, inject_fault
from demo.scenario import DemoContext, Scenario
from embedded._fakes import BROKEN_IMAGE

_EMAIL_ATTEMPTS = 4


def build_stories() -> list[Scenario]:
    """Return the three stories. The first and the last have two runs each."""
    return [
        Scenario(
            "broken",
            "Agent (scripted LLM): plans five steps; the deployment fails",
            (GOAL, "--yes"),
            partial(_script_plan, BROKEN_IMAGE),
            fails_at="deploy#1",
            command="agent",
        ),
        Scenario(
            "fixed",
            "Agent, second run: the message waits for approval",
            (GOAL, "--yes"),
            partial(_script_plan, IMAGE),
            command="agent",
            decision="approve",
            creates=("branch", "bucket", "table", "container", "message"),
        ),
        Scenario(
            "outage",
            "Order: the mail server stays unavailable",
            setup=_make_mail_unavailable,
            fails_at="send_email#1",
            command="order",
        ),
        Scenario(
            "lookup",
            "Trip: the hotel times out, and a lookup finds the booking",
            (*TRIP_OPTIONS, "--hotel", "Grand"),
            partial(_make_hotel_time_out, "hotels.book", ("hang_after", "refuse")),
            command="trip",
            creates=("booking", "booking", "email"),
        ),
        Scenario(
            "blind",
            "Trip: without a lookup, an operator is asked",
            (*TRIP_OPTIONS, "--blind-hotel", "Grand"),
            partial(_make_hotel_time_out, "blind.book", ("hang_after",)),
            fails_at="book_blind_stay#1",
            command="trip",
            decision="confirm",
        ),
    ]


@contextmanager
def _script_plan(image: str, context: DemoContext, name: str) -> Generator[tuple[str, ...]]:
    context.model.answers = [build_plan(name, image)]
    yield ("--workflow-id", f"agent-{name}")


@contextmanager
def _make_mail_unavailable(context: DemoContext, name: str) -> Generator[tuple[str, ...]]:
    options = create_order(context.environment, name)
    fault = {
        "operation": "mail.rcpt",
        "fault": "unavailable",
        "calls": _EMAIL_ATTEMPTS,
        "contains": f"{name}@",
    }
    inject_fault(context.environment, fault)
    yield options


@contextmanager
def _make_hotel_time_out(
    operation: str, faults: tuple[str, ...], context: DemoContext, name: str
) -> Generator[tuple[str, ...]]:
    """The hotel books and never responds. Refusing the retry saves the wait for three more timeouts."""
    for fault in faults:
        inject_fault(context.environment, {"operation": operation, "fault": fault, "contains": name})
    yield ("--trip", name, "--traveller", name, "--email", f"{name}@example.com")
