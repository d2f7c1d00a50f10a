"""`check_saga` accepts the workflows in the guides."""

import os

import pytest

from tests.docs.pages import run_pytest, write_files

SHIPPING = """
from datetime import timedelta
from temporalio import workflow
from rescind import Saga, undoable_remote
import checkout

undoable_remote("book", service="Shipping", undo="cancel", idempotent=True, refused=["NoCourier"])

@workflow.defn
class ChargeAndShip:
    @workflow.run
    async def run(self, order: str) -> None:
        shipping = workflow.create_nexus_client(service="Shipping", endpoint="shipping")
        options = {"schedule_to_close_timeout": timedelta(minutes=2)}
        async with Saga() as saga:
            await workflow.execute_activity("Charge", order, task_queue="payments", **options)
            await shipping.execute_operation("book", order, **options)
            await saga.commit()
"""

CHECKS = """
import os
from itertools import count

import pytest
from nexusrpc.handler import StartOperationContext, service_handler, sync_operation
from temporalio import activity
from temporalio.api.operatorservice.v1 import CreateNexusEndpointRequest
from temporalio.client import Client

from fallback import BookWithFallback
from long_stays import BookGroup, BookInBatches, BookStay, FrontDesk
from rescind import RescindPlugin
from rescind.testing import Fault
from rooms import RESERVE_ROOM, open_hotel
from shipping import ChargeAndShip

pytestmark = pytest.mark.asyncio
numbers = count(100)
SLOW = () if os.environ["ALL_FAULTS"] else (Fault.KILLED, Fault.LOST)

@pytest.fixture
def check(rescind_check_saga, rescind_test_ledger):
    async def run(*arguments, **options):
        plugins = [RescindPlugin([RESERVE_ROOM], ledger=rescind_test_ledger, sweeping=None)]
        faults = [fault for fault in Fault if fault not in SLOW]
        return (await rescind_check_saga(*arguments, plugins=plugins, faults=faults, **options)).require()
    return run

def taken(hotel):
    return [room for (room,) in open_hotel(hotel).execute("select room from taken")]

def read_rooms(rooms):
    if isinstance(rooms, int):
        return rooms in taken("grand")
    return dict(enumerate(map(read_rooms, rooms)))

class Hotels:
    async def snapshot(self):
        return {hotel: taken(hotel) for hotel in ("grand", "plaza")}

    async def reset(self):
        for hotel in ("grand", "plaza"):
            with open_hotel(hotel) as db:
                db.execute("delete from taken")

async def test_stay(check):
    await check(BookStay, lambda: [next(numbers), next(numbers)], read_rooms)

@pytest.mark.parametrize("workflow", [BookGroup, BookInBatches])
async def test_children_and_continue_as_new(check, workflow):
    await check(workflow, lambda: [[next(numbers)], [next(numbers)]], read_rooms, workflows=[BookStay])

async def test_fallback(check):
    await check(BookWithFallback, lambda: [1, 2], Hotels())

async def test_entity(check):
    book = lambda desk: desk.execute_update(FrontDesk.book, args=["b-1", [1]])
    await check(FrontDesk, lambda: None, Hotels(), people=book, long_lived=True)

ROWS = set()

def define(name, function):
    async def call(order: str):
        return function((order, "payment", activity.info().activity_id))
    return activity.defn(name=name)(call)

@service_handler
class Shipping:
    @sync_operation
    async def book(self, ctx: StartOperationContext, order: str) -> None:
        ROWS.add((order, "parcel", ctx.headers["rescind-step-key"]))

    @sync_operation
    async def cancel(self, ctx: StartOperationContext, order: str) -> None:
        ROWS.discard((order, "parcel", ctx.headers["rescind-step-key"]))

async def test_other_services(check, rescind_test_temporal):
    client = await Client.connect(rescind_test_temporal)
    spec = {"name": "shipping", "target": {"worker": {"namespace": "default", "task_queue": "payments"}}}
    await client.operator_service.create_nexus_endpoint(CreateNexusEndpointRequest(spec=spec))
    functions = {"Charge": ROWS.add, "Refund": ROWS.discard, "FindCharge": lambda row: row in ROWS or None}
    payments = {"activities": [define(*item) for item in functions.items()], "nexus_service_handlers": [Shipping()]}
    read = lambda order: [kind for owner, kind, _ in list(ROWS) if owner == order]
    report = await check(ChargeAndShip, lambda: str(next(numbers)), read, workers={"payments": payments})
    assert report.without_faults == ("book",)
"""


@pytest.mark.release
@pytest.mark.timeout(300)
@pytest.mark.parametrize("selection", ["not fallback and not services", "fallback", "services"])
def test_guide_workflows_pass_check_saga(tmp_path, selection):
    """Every run passes. The two faults that mostly wait are injected only with RESCIND_SOAK."""
    for page in ("tools", "long-sagas", "other-services"):
        write_files(f"docs/{page}.md", tmp_path)
    (tmp_path / "shipping.py").write_text(SHIPPING)
    (tmp_path / "test_guides.py").write_text(CHECKS)
    soak = os.environ.get("RESCIND_SOAK", "")
    process = run_pytest(tmp_path, "test_guides.py", "--tb=short", "-k", selection, ALL_FAULTS=soak)
    assert process.returncode == 0, process.stdout + process.stderr
