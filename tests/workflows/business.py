"""Runs the example's workflows, builds their inputs, and looks at the fake providers."""

import uuid
from dataclasses import dataclass
from importlib.resources import files
from typing import Any

import pytest
from temporalio.client import Client, WorkflowFailureError
from temporalio.exceptions import ApplicationError

import starter
from activities.flights import BookFlight
from activities.hotels import BookRoom
from embedded.world import World
from rescind import Outcome, SagaReport, get_saga_report
from tests.rescind.sagas import Handle, until
from tests.rescind.tools.fake_providers import FakeProviders, new_address
from tests.support.application import Application
from tests.support.commands import invoke_async
from workflows.book_trip import Trip
from workflows.fulfil_order import CustomerOrder


@dataclass
class Business:
    """The example application, with a worker on `task_queue`."""

    client: Client
    sandbox: FakeProviders
    task_queue: str
    operations: str
    """The address to which operations' notices are mailed."""

    async def start(self, workflow: Any, *args: Any) -> Handle:
        """Start a workflow, given by its method or name, under an ID of its own."""
        return await self.client.start_workflow(
            workflow, args=args, id=f"business-{uuid.uuid4()}", task_queue=self.task_queue
        )

    async def run(self, workflow: Any, *args: Any) -> Any:
        """Run a workflow, and return its result."""
        return await (await self.start(workflow, *args)).result()

    async def failure(self, workflow: Any, *args: Any) -> ApplicationError:
        """Run a workflow that has to fail, and return its failure."""
        return await self.failed(await self.start(workflow, *args))

    async def failed(self, running: Handle) -> ApplicationError:
        """Wait for a workflow that has to fail, and return its failure."""
        with pytest.raises(WorkflowFailureError) as failed:
            await running.result()
        assert isinstance(failed.value.cause, ApplicationError)
        return failed.value.cause

    async def rollback(self, workflow: Any, *args: Any) -> SagaReport:
        """Run a workflow that has to fail and be undone, and return its report."""
        running = await self.start(workflow, *args)
        with pytest.raises(WorkflowFailureError):
            await running.result()
        report = await get_saga_report(running)
        assert report.outcome is Outcome.UNDONE
        return report

    async def decide(self, running: Handle, verb: str, *options: str) -> None:
        """Wait until the saga asks for an approval, then `approve` or `reject` with starter.py."""

        async def is_waiting() -> bool:
            return running.id in (await invoke_async(starter.app, "approvals", "--json")).out

        await until(is_waiting)
        decided = await invoke_async(starter.app, verb, running.id, *options)
        assert decided.code == 0, decided

    async def notices(self, reference: str) -> tuple[list[str], list[str]]:
        """What operations were told about a case, by chat and by mail."""
        chat = [str(each["body"]["text"]) for each in await self.sandbox.get("/messages")]
        mails = [each["text"] for each in await self.sandbox.mails(self.operations)]
        return [text for text in chat if reference in text], [text for text in mails if reference in text]

    async def count_bookings(self, trip: Trip) -> dict[str, int]:
        """Count the traveller's active bookings at each supplier."""
        who, systems = trip.flight.passenger, ("flights", "hotels", "blind")
        return {system: len(await self.sandbox.list_active_bookings(system, who)) for system in systems}

    def world(self) -> World:
        """Snapshot the external state."""
        return Application(self.sandbox.environment).world()


def report_of(failure: ApplicationError) -> SagaReport:
    """The report in a saga's failure."""
    return SagaReport.model_validate(failure.details[0])


def states(report: SagaReport) -> dict[str, str]:
    """The state of each step, by its name."""
    return {step.step: step.state.value for step in report.steps}


def new_trip(*hotels: str, blind: tuple[str, ...] = ()) -> Trip:
    who = f"Ada {uuid.uuid4()}"

    def room(hotel: str) -> BookRoom:
        return BookRoom(hotel=hotel, guest=who, arrival="2027-01-10", nights=2)

    return Trip(
        trip=f"T-{uuid.uuid4()}",
        email=new_address(),
        flight=BookFlight(flight="LH123", day="2027-01-10", passenger=who),
        hotels=[room(hotel) for hotel in hotels],
        blind_hotels=[room(hotel) for hotel in blind],
    )


async def new_order(sandbox: FakeProviders) -> CustomerOrder:
    """An order that is on hold, of a customer of its own."""
    name, customer = await sandbox.new_order("on_hold"), await sandbox.new_customer()
    return CustomerOrder(
        order=name, customer=customer, email=new_address(), amount=4200, description="A book"
    )


def new_environment(**changes: Any) -> dict[str, Any]:
    """An environment of a name that nothing else has."""
    name = f"e-{uuid.uuid4().hex[:8]}"
    table = f'CREATE TABLE "{name}" (id int)'
    plain = {
        "branch": {"remote": "app", "branch": f"env/{name}"},
        "bucket": {"bucket": name},
        "migrate": {"database": "app", "name": name, "up": table, "down": f'DROP TABLE "{name}"'},
        "service": {"cluster": "default", "service": name, "image": "web:1"},
        "notification": {"webhook": "ops", "text": f"{name} is there"},
        "pre_approved": ["chat.notify"],
    }
    return plain | changes


def new_paid_trip() -> Trip:
    """Return a new trip with the payment of `paid_trip.json`."""
    sample = Trip.model_validate_json(files("workflows").joinpath("paid_trip.json").read_text())
    trip = new_trip("Grand")
    return trip.model_copy(update={"payment": sample.payment.model_copy(update={"purpose": trip.trip})})
