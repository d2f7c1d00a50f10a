"""Every program in the manual passes `check_saga`, or is listed with the reason why it is not checked."""

import os
import re
from pathlib import Path

import pytest

from tests.docs.pages import ROOT, find_blocks, replace_text, run_pytest, text, write_files
from tests.docs.test_agents_page import write_agent_project
from tests.docs.test_pages import PAGES
from tests.docs.test_scenarios import assert_scenarios_pass

COMMIT = [
    ("async with Saga():", "async with Saga() as saga:"),
    ('raise ApplicationError("out of stock")', "await saga.commit()"),
]
OWN_ACCOUNTS = [
    ('"ada", 3', 'f"{customer}-ada", 3'),
    ('"ada", 5', 'f"{customer}-ada", 5'),
    ('"ada", amount', 'f"{seller}-ada", amount'),
    ("days=30", "milliseconds=30"),
]

SCENARIOS = {
    "readme": ("README.md", "order.py", [("raise TimeoutError", "return payment")]),
    "provider_without_keys": (
        "docs/create.md",
        "lost_response.py",
        [("raise TimeoutError", "return payment"), *COMMIT],
    ),
    "stock_and_http": ("docs/recipes.md", "buy.py", []),
    "sale": ("docs/pivot.md", "market.py", OWN_ACCOUNTS),
    "subscription": ("docs/pivot.md", "market.py", OWN_ACCOUNTS),
    "payout_run": ("docs/pivot.md", "market.py", OWN_ACCOUNTS),
    "concurrent_payouts": ("docs/pivot.md", "market.py", OWN_ACCOUNTS),
    "provision": ("docs/pivot.md", "provision.py", [('{"dns"}', "set()")]),
    "invoice": ("docs/approvals.md", "invoices.py", [("Saga(", "Saga(approved=[send_invoice], ")]),
    "agent": ("docs/agents.md", "assistant.py", [("Saga()", 'Saga(approved=["ship_express"])')]),
    "pay_once": (
        "docs/agents.md",
        "workflow.py",
        [("charge, reserve, ship", "reserve, ship\n    from pay_once import charge_once as charge")],
    ),
    "loop": ("docs/agent-frameworks.md", "loop.py", []),
    "remote": ("docs/other-services.md", "checkout.py", COMMIT),
    "plan": ("docs/plans.md", "order.yaml", []),
}
"""For each test in `scenarios/faults.py`, its page, and a file with its edits.

The check needs a run that succeeds unattended, with state of its own. So the edits remove a staged failure, approve a
step in advance, or separate the runs' accounts. They change no declaration or compensation.
"""

CHECKED_BY = {
    "readme": {"README": "order.py:Order"},
    "provider_without_keys": {"create": "lost_response.py:Order"},
    "stock_and_http": {"recipes": "buy.py:Buy payments.py stock.py"},
    "sale": {"pivot": "market.py:Sale transfer.py"},
    "subscription": {"pivot": "market.py:Subscription"},
    "payout_run": {"pivot": "market.py:PayoutRun"},
    "provision": {"pivot": "provision.py:Provision"},
    "invoice": {"approvals": "invoices.py:InvoiceOrder"},
    "agent": {"agents": "assistant.py:Assistant toolbox.py"},
    "pay_once": {"agents": "pay_once.py"},
    "loop": {"agent-frameworks": "loop.py:Loop"},
    "plan": {"plans": "order.yaml"},
    "remote": {"other-services": "checkout.py:Checkout"},
    "docs/test_samples_pass_check_saga.py::test_guide_workflows_pass_check_saga": {
        "tools": "rooms.py stay.py:BookStay",
        "long-sagas": "fallback.py:BookWithFallback long_stays.py:BookGroup long_stays.py:BookInBatches "
        "long_stays.py:FrontDesk",
    },
    "docs/test_quick_start_page.py::test_quick_start_prints_shown_output_from_wheel": {
        "index": "activities.py workflow.py:PlaceOrder"
    },
    "docs/test_extending_the_example.py::test_new_workflow_passes_check_saga": {
        "example": "activities/reports.py workflows/publish_report.py:PublishReport"
    },
    "docs/test_learning_path.py::test_sale_passes_check_saga": {"tutorial": "steps.py tickets.py:SellTicket"},
    "docs/test_write_pages.py::test_stripe_step_passes_check_saga": {"create": "stripe_steps.py pay.py:Pay"},
    "docs/test_write_pages.py::test_declaration_passes_check_saga": {
        "get-or-create": "groups.py:JoinGroup",
        "overwrite": "subscriptions.py:ChangePlan contacts.py:SaveContact",
        "count": "points.py:Reward",
        "send": "vouchers.py:SendVoucher",
    },
    "docs/test_write_pages.py::test_each_kind_passes_check_saga_with_methods_and_a_request_object": {
        "declare": "accounts.py:Onboard"
    },
    "docs/test_write_pages.py::test_credit_passes_check_saga_and_waits_above_its_limit": {
        "approvals": "credits.py:GrantCredit"
    },
    "rescind/http_errors/test_mistakes.py::test_correct_step_passes_and_adds_no_point": {
        "errors": "labels.py"
    },
    "docs/test_existing_application_page.py::test_transfer_passes_check_saga": {
        "existing-application": "activities.py workflows.py:SendMoney"
    },
    "docs/test_database_samples.py::test_django_project_passes_check_saga_on_its_test_database": {
        "recipes": "steps.py"
    },
    "docs/test_database_samples.py::test_step_with_its_key_in_a_unique_column_passes_check_saga_on_sqlite": {
        "recipes": "bookings.py"
    },
    "docs/test_agents_page.py::test_agent_passes_the_pages_fault_test_without_faults_in_model_requests": {
        "agents": "own_account.py vouchers.py"
    },
    "system/webhooks/test_checks.py::test_recipe_passes_check_saga": {
        "webhooks": "payments.py by_signal.py:PayBySignal by_polling.py:PayByPolling by_completion.py:PayByCompletion"
    },
}
"""For each scenario or other test that calls `check_saga`, the programs that it covers, by page."""

NOT_CHECKED = {
    "It moves neither money nor stock.": {
        "agents": "receipts.py",
        "agent-frameworks": "notes.py",
        "get-or-create": "tenants.py:SignUp",
        "isolation": "two_orders.py:Order",
        "providers": "quirks.py",
        "mcp": "crm_workflow.py:RenameContact",
        "ready-made-tools": "preview.py:CreatePreview release.py:Release",
        "recipes": "addresses.py customers.py repricing.py:Reprice",
        "tools": "prices.py",
    },
    "It is a declaration without its functions.": {"errors": "declaration.py"},
    "The page shows it as the wrong way.": {"existing-application": "transfer_before.py:SendMoney"},
    "It declares no step, but offers those of the scenario `agent` to a model in another way.": {
        "agent-frameworks": "asking.py:Assistant guarded.py:Assistant openai_activities.py:Assistant "
        "strands_activities.py:Assistant with_langgraph.py:Assistant with_openai_agents.py:Assistant",
        "chats": "chat.py:Chat",
    },
}


SHIPPING = """
from datetime import timedelta
from temporalio import workflow
from rescind import Create, Saga, undoable_remote
import checkout

undoable_remote(
    "book", service="Shipping", undo="cancel", writes=Create(), idempotent=True, undo_idempotent=True,
    refused=["NoCourier"]
)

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
        report = (await rescind_check_saga(*arguments, plugins=plugins, faults=faults, **options)).require()
        assert any(point.fault is Fault.LOST_ONCE and point.step.startswith("undo of") for point in report.points)
        return report
    return run

def taken(hotel):
    with open_hotel(hotel) as db:
        return [room for (room,) in db.execute("select room from taken")]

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


@pytest.mark.release
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", SCENARIOS)
def test_program_passes_check_saga(name: str, tmp_path: Path) -> None:
    page, file, edits = SCENARIOS[name]
    write_agent_project(tmp_path)  # several pages extend it
    write_files(page, tmp_path)
    for old, new in edits:
        replace_text(tmp_path / file, old, new)
    assert_scenarios_pass("faults", tmp_path, f"test_page.py::test_{name}")


def list_programs(page: str) -> set[str]:
    """Return each workflow that a page shows, quotes or links to, and each other file with a declaration or a plan."""
    quoted = {path for path, _ in find_blocks(page, "quoted")}
    paths = {path for path in quoted if not path.startswith("rescind/_core/") and not path.endswith(".md")}
    paths |= {f"docs/{path}" for path in re.findall(r"\((samples/[\w/]+\.py)\)", text(page))}
    sources = [
        *find_blocks(page, "file"),
        *((Path(path).name.removesuffix(".txt"), text(path)) for path in paths),
    ]
    programs = set()
    for name, code in sources:
        if workflows := re.findall(r"@workflow\.defn.*\nclass (\w+)", code):
            programs |= {f"{name}:{workflow}" for workflow in workflows}
        elif re.search(r"\b(undoable\w*|Tool|Saga|ChatTurn)\(|^steps:", code, re.MULTILINE):
            programs.add(name)
    return programs


@pytest.mark.parametrize("page", PAGES)
def test_every_program_is_checked_or_listed_with_a_reason(page: str) -> None:
    entries = [*CHECKED_BY.values(), *NOT_CHECKED.values()]
    listed = [name for entry in entries for name in entry.get(Path(page).stem, "").split()]
    assert sorted(listed) == sorted(list_programs(page))


def test_every_named_check_exists_and_is_run() -> None:
    assert set(re.findall(r"def test_(\w+)", text("tests/docs/scenarios/faults.py"))) == set(SCENARIOS)
    for test in CHECKED_BY.keys() - SCENARIOS.keys():
        path, name = test.split("::")
        assert f"def {name}(" in (ROOT / "tests" / path).read_text()
