"""The current example continues the sagas that a released one started.

The exception is a trip whose input lacked `"version": 2`. It no longer replays, but its steps can be undone.
"""

import asyncio
import json
import os
import sys
import uuid
from pathlib import Path

import pytest
from temporalio.client import Client

from rescind.cli import ExitCode
from rescind.ledger import install
from tests.compat.discovery import ROOT
from tests.compat.released.compare import FOLDER, list_releases, parse_version
from tests.compat.released.workers import create_environment, run_worker, wait_for_approval_request
from tests.rescind.ledger.postgres import Server, define_server
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import Sagas, until
from tests.rescind.tools.fake_providers import FakeProviders
from tests.support.forked import CommandResult, run
from tests.workflows.business import (
    Business,
    new_environment,
    new_order,
    new_paid_trip,
    new_trip,
    report_of,
    states,
)
from tests.workflows.conftest import sandbox
from tests.workflows.test_book_trip import count_payments

__all__ = ["sandbox"]

server = define_server("module")

pytestmark = pytest.mark.release


RELEASES = list_releases("application.zip")


@pytest.mark.parametrize("release", [each for each in RELEASES if parse_version(each) >= (0, 5)])
async def test_trips_of_a_killed_released_worker_are_finished_rolled_back_or_reset(
    release: str, sandbox: FakeProviders, server: Server, tmp_path: Path
) -> None:
    """The released worker dies during the hotel's call, after it has booked the flight.

    A reset to the first workflow task must not book that flight again under another step's name.
    """
    address = sandbox.environment["TEMPORAL_ADDRESS"]
    client = await Client.connect(address, namespace=await new_namespace(address, "trips"))
    environment = create_environment(server, uuid.uuid4().hex, address, client.namespace)
    business = Business(client, sandbox, "trips", "")
    kept, undone, reset = old = [new_trip("Grand") for _ in range(3)]
    new = new_trip("Grand", blind=("Plaza",))
    earlier_calls = len(await sandbox.calls("hotels.book"))

    async def have_all_called_the_hotel() -> bool:
        return len({call["key"] for call in (await sandbox.calls("hotels.book"))[earlier_calls:]}) == len(old)

    await sandbox.inject_fault("hotels.book", "hang_after", calls=None)
    released = environment | {"APPLICATION": str(FOLDER / release / "application.zip")}
    async with run_worker("trips.py", "trips", released, FOLDER / f"rescind-{release}.zip", tmp_path):
        inputs = [trip.model_dump(exclude={"payment"}) for trip in old]  # the oldest release lacks it
        finishing, failing, resetting = [await business.start("BookTrip", each) for each in inputs]
        await until(have_all_called_the_hotel)
    resetting = await Sagas(client, None, "trips").reset(resetting, before_activity=1)
    await sandbox.clear_faults()
    await sandbox.inject_fault("mail.rcpt", "refuse", contains=undone.email)

    async with run_worker("trips.py", "trips", environment | {"APPLICATION": str(ROOT)}, ROOT, tmp_path):
        await business.run("BookTrip", new.model_dump())
        await finishing.result()
        await resetting.result()
        report = report_of(await business.failed(failing))
    assert states(report) == {"book_seats#1": "undone", "book_stay#1": "undone", "send_email#1": "absent"}
    for trip in (kept, reset):
        assert await business.count_bookings(trip) == {"flights": 1, "hotels": 1, "blind": 0}
    assert await business.count_bookings(undone) == {"flights": 0, "hotels": 0, "blind": 0}
    assert await business.count_bookings(new) == {"flights": 1, "hotels": 1, "blind": 1}


@pytest.mark.parametrize("release", RELEASES)
async def test_released_trip_without_a_version_is_named_by_replay_and_can_be_undone(
    release: str, sandbox: FakeProviders, server: Server, tmp_path: Path
) -> None:
    """One trip has completed when the released worker dies, and another waits for the hotel."""
    address = sandbox.environment["TEMPORAL_ADDRESS"]
    client = await Client.connect(address, namespace=await new_namespace(address, "trips"))
    environment = create_environment(server, uuid.uuid4().hex, address, client.namespace)
    business = Business(client, sandbox, "trips", "")
    trips = [new_trip("Grand", blind=("Plaza",)), new_trip("Grand")]
    first, second = (trip.model_dump(exclude={"payment", "version"}) for trip in trips)

    async def run_rescind(*arguments: str) -> CommandResult:
        return await asyncio.to_thread(
            run, [sys.executable, "-m", "rescind", *arguments], os.environ | environment
        )

    async def is_room_booked() -> bool:
        return (await business.count_bookings(trips[1]))["hotels"] == 1

    released = environment | {"APPLICATION": str(FOLDER / release / "application.zip")}
    async with run_worker("trips.py", "trips", released, FOLDER / f"rescind-{release}.zip", tmp_path):
        completed = await business.start("BookTrip", first)
        await completed.result()
        await sandbox.inject_fault("hotels.book", "hang_after", calls=None)
        running = await business.start("BookTrip", second)
        await until(is_room_booked)
    await sandbox.clear_faults()

    await asyncio.to_thread(install, environment["RESCIND_LEDGER_ADMIN_DSN"], workers=["worker"])
    replayed = await run_rescind("replay", "--json", "worker.py", "--task-queue=trips")
    assert replayed.code == ExitCode.NOT_CLEAN, replayed
    assert [each["workflow_id"] for each in json.loads(replayed.out)[0]["broken"]] == [running.id]

    await running.terminate()
    async with run_worker("trips.py", "trips", environment | {"APPLICATION": str(ROOT)}, ROOT, tmp_path):
        for handle in (completed, running):
            undone = await run_rescind("undo", handle.id, "--yes")
            assert undone.code == ExitCode.DONE, undone
    for trip in trips:
        assert await business.count_bookings(trip) == {"flights": 0, "hotels": 0, "blind": 0}


async def test_three_stories_of_the_last_release_finish_after_its_worker_is_killed(
    sandbox: FakeProviders, server: Server, tmp_path: Path
) -> None:
    """The worker dies while a deployment awaits approval, an order sets its status, and a trip is being paid."""
    release = RELEASES[-1]
    address = sandbox.environment["TEMPORAL_ADDRESS"]
    client = await Client.connect(address, namespace=await new_namespace(address, "stories"))
    environment = create_environment(server, uuid.uuid4().hex, address, client.namespace)
    business = Business(client, sandbox, "stories", "")
    deployment, order, trip = new_environment(pre_approved=[]), await new_order(sandbox), new_paid_trip()

    async def are_both_calls_under_way() -> bool:
        calls = [await sandbox.calls(operation) for operation in ("crm.change", "payments.transfer")]
        return all(any(call["under_way"] for call in each) for each in calls)

    released = environment | {"APPLICATION": str(FOLDER / release / "application.zip")}
    async with run_worker("trips.py", "stories", released, FOLDER / f"rescind-{release}.zip", tmp_path):
        deploying = await business.start("ProvisionEnvironment", deployment)
        await wait_for_approval_request(deploying)
        await sandbox.inject_fault("crm.change", "hang_after", calls=None)
        await sandbox.inject_fault("payments.transfer", "hang_after", calls=None)
        ordering = await business.start("FulfilOrder", order.model_dump())
        booking = await business.start("BookTrip", trip.model_dump())
        await until(are_both_calls_under_way)
    await sandbox.clear_faults()

    async with run_worker("trips.py", "stories", environment | {"APPLICATION": str(ROOT)}, ROOT, tmp_path):
        await deploying.execute_update("approve", {"step": "notify#1", "who": "anna", "note": "checked"})
        for handle in (deploying, ordering, booking):
            await handle.result()
    world = business.world()
    assert deployment["bucket"]["bucket"] in world.buckets
    assert [message.text for message in world.messages].count(deployment["notification"]["text"]) == 1
    assert (await sandbox.order(order.order))["status"] == "confirmed"
    assert len(await sandbox.invoices(order.customer)) == len(await sandbox.mails(order.email)) == 1
    assert await business.count_bookings(trip) == {"flights": 1, "hotels": 1, "blind": 0}
    assert await count_payments(business, trip) == len(await sandbox.mails(trip.email)) == 1
