"""The order example of `rescind init`, the README and the first guide is safe, also over HTTP and from a web route."""

import ast
from pathlib import Path

import pytest

from tests.docs.pages import replace_text, run_pytest, text, use_recipe, write_files, write_project

CONFTEST = """
import asyncio, json, os, threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

import pytest
from temporalio.worker import Worker

import shop
from activities import ACTIVITIES
from rescind import RescindPlugin
from rescind.cli import connect
from workflow import PlaceOrder

IN_PROGRESS = set()

class PaymentsApi(BaseHTTPRequestHandler):
    def reply(self, status, value):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(value).encode())

    def do_GET(self):
        found = shop.payments.find(key=parse_qs(urlsplit(self.path).query)["key"][0])
        self.reply(200, [{"id": found}] if found else [])

    def do_POST(self):
        key = self.headers["Idempotency-Key"]
        try:
            if self.path == "/payments":
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                if body["item"] == "late" and not shop.payments.find(key=key):
                    if key in IN_PROGRESS:
                        self.reply(409, "a request with this key is in progress")
                        return shop.payments.create(**body, key=key)  # only now does the first request end
                    IN_PROGRESS.add(key)
                    return self.reply(502, "bad gateway")
                self.reply(201, {"id": shop.payments.create(**body, key=key)})
            else:
                self.reply(200, shop.payments.cancel(self.path.split("/")[2], key=key))
        except shop.Declined as error:
            self.reply(402, str(error))

@pytest.fixture(scope="session", autouse=True)
def payments_api():
    ThreadingHTTPServer.request_queue_size = 64
    with ThreadingHTTPServer(("127.0.0.1", 0), PaymentsApi) as server:
        os.environ.update(PAYMENTS_URL=f"http://127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield
        server.shutdown()

@pytest.fixture
async def client(rescind_test_ledger, rescind_test_temporal, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TEMPORAL_ADDRESS", rescind_test_temporal)
    monkeypatch.setenv("RESCIND_LEDGER_DSN", rescind_test_ledger)
    client = await connect(plugins=[RescindPlugin(sweeping=None)])
    threads = ThreadPoolExecutor(100)
    async with Worker(
        client, task_queue="orders", workflows=[PlaceOrder], activities=ACTIVITIES, activity_executor=threads
    ):
        yield client
"""

TESTS = """
import httpx
import pytest
from temporalio.client import WorkflowFailureError

import shop
from rescind import Outcome, Restoration, get_saga_report
from web import app, lifespan
from workflow import PlaceOrder

ITEMS = ["chair", "piano", "safe"]

@pytest.mark.parametrize("lost", ["request", "response"])
async def test_second_submission_keeps_first_order(client, monkeypatch, lost):
    await client.execute_workflow(PlaceOrder.run, args=[lost, "chair"], id=f"first-{lost}", task_queue="orders")
    before, create, errors = shop.list_records(), shop.Service.create, [TimeoutError(f"the {lost} was lost")]

    def create_once_lost(*args, **options):
        if errors and lost == "request":
            raise errors.pop()
        try:
            return create(*args, **options)
        finally:
            if errors:
                raise errors.pop()

    monkeypatch.setattr(shop.Service, "create", create_once_lost)
    second = await client.start_workflow(PlaceOrder.run, args=[lost, "chair"], id=f"second-{lost}", task_queue="orders")
    with pytest.raises(WorkflowFailureError):
        await second.result()
    assert (len(before), errors) == (3, [])
    assert shop.list_records() == before
    assert (await get_saga_report(second)).outcome is Outcome.UNDONE

async def test_charge_that_lands_after_502_and_409_completes_order(client):
    await client.execute_workflow(PlaceOrder.run, args=["late", "late"], id="late", task_queue="orders")
    assert [kind for _, kind, _, _ in shop.list_records()] == ["reservation", "payment", "parcel"]

async def test_route_tells_rollback_from_remaining_effects(client):
    transport = httpx.ASGITransport(app)
    async with lifespan(app), httpx.AsyncClient(transport=transport, base_url="http://shop") as web:
        responses = [await web.post(f"/orders/{item}", params={"item": item}) for item in ITEMS * 2]
    assert [response.status_code for response in responses] == [200, 422, 500, 409, 409, 409]
    assert [(kind, item) for _, kind, _, item in shop.list_records()] == [
        ("reservation", "chair"), ("payment", "chair"), ("parcel", "chair"), ("payment", "safe")
    ]

async def test_route_does_not_call_residue_a_rollback(client, monkeypatch):
    cancel = shop.Service.cancel

    def cancel_with_fee(service, record, *, key):
        cancel(service, record, key=key)
        return Restoration.residue("a restocking fee") if service is shop.warehouse else None

    monkeypatch.setattr(shop.Service, "cancel", cancel_with_fee)
    async with lifespan(app), httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop") as web:
        response = await web.post("/orders/fee", params={"item": "piano"})
    assert (await get_saga_report(client.get_workflow_handle("order-fee"))).outcome is Outcome.UNDONE
    assert response.status_code == 500

async def test_route_says_that_an_undo_is_unverified(client, monkeypatch):
    monkeypatch.setattr(shop.Service, "find", lambda service, *, key: None)  # as a lagging search does
    async with lifespan(app), httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop") as web:
        response = await web.post("/orders/unseen", params={"item": "piano"})
    assert (await get_saga_report(client.get_workflow_handle("order-unseen"))).grades == ["unverified"]
    assert (response.status_code, shop.list_records()) == (422, [])
    assert "not be verified" in response.text and "rolled back" not in response.text
"""

CANCELLATION_TESTS = """
import asyncio, threading

import httpx
import pytest

import shop
from rescind import get_saga_report
from rescind.recovery import UndoSagaInput, start_undo
from web import app, get_status, lifespan

@pytest.fixture
async def post(client):
    async def post(path, **params):
        return (await web.post(f"/orders/{path}", params=params)).status_code

    async with lifespan(app), httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop") as web:
        yield post

def hold(monkeypatch, method):
    # Returns the kinds of record that the shop's method was called for, and the gate at which it waits.
    calls, gate, original = [], threading.Event(), getattr(shop.Service, method)

    def held(service, *args, key):
        calls.append(service.kind)
        assert gate.wait(60)
        return original(service, *args, key=key)

    monkeypatch.setattr(shop.Service, method, held)
    return calls, gate

async def until_called(calls):
    async with asyncio.timeout(60):
        while not calls:
            await asyncio.sleep(0.02)

def list_kinds():
    return [kind for _, kind, _, _ in shop.list_records()]

async def test_double_click_and_repeated_request_undo_once(post, monkeypatch):
    assert await post("twice", item="chair") == 200
    cancelled, gate = hold(monkeypatch, "cancel")
    clicks = asyncio.as_completed([post("twice/cancel"), post("twice/cancel")])
    assert await next(clicks) == 409
    gate.set()
    assert (await next(clicks), list_kinds()) == (200, [])
    assert (await post("twice/cancel"), cancelled) == (200, ["parcel", "payment", "reservation"])

async def test_unknown_and_failed_orders_are_not_cancelled(post):
    assert await post("unknown/cancel") == 404
    assert [await post("piano", item="piano"), await post("piano/cancel")] == [422, 409]
    assert [await post("safe", item="safe"), await post("safe/cancel")] == [500, 409]
    assert list_kinds() == ["payment"]

async def test_running_order_is_not_cancelled(post, monkeypatch):
    created, gate = hold(monkeypatch, "create")
    placing = asyncio.create_task(post("running", item="chair"))
    await until_called(created)
    assert await post("running/cancel") == 409
    gate.set()
    assert (await placing, list_kinds()) == (200, ["reservation", "payment", "parcel"])

async def test_operators_undo_of_one_step_is_not_taken_for_a_refund(client, post, monkeypatch):
    assert await post("part", item="chair") == 200
    cancelled, gate = hold(monkeypatch, "cancel")
    saga = (await get_saga_report(client.get_workflow_handle("order-part"))).saga
    recall = UndoSagaInput(saga=saga, who="anna", why="wrong address", committed=True, steps=("ship#1",))
    undo = await start_undo(client, recall, join=False)
    assert await post("part/cancel") == 409
    gate.set()
    assert ((await undo.result()).is_fully_undone, list_kinds()) == (True, ["reservation", "payment"])
    assert (await post("part/cancel"), cancelled) == (200, ["parcel", "payment", "reservation"])

@pytest.mark.parametrize(("decision", "status"), [("retry", 200), ("resolve", 200), ("waive", 500)])
async def test_declined_refund_is_an_error_until_it_is_made(client, post, monkeypatch, decision, status):
    assert await post(decision, item="chair") == 200
    with monkeypatch.context() as patch:
        cancel = shop.Service.cancel

        def decline_refund(service, record, *, key):
            if service is shop.payments:
                raise shop.Declined("the card has expired")
            cancel(service, record, key=key)

        patch.setattr(shop.Service, "cancel", decline_refund)
        assert [await post(f"{decision}/cancel") for _ in range(2)] == [500, 500]
    [(payment, kind, _, _)] = shop.list_records()
    assert (kind, await get_status(decision)) == ("payment", "needs_a_person")

    if decision == "resolve":
        shop.cancel_record(payment, "by hand")
    saga = (await get_saga_report(client.get_workflow_handle(f"order-{decision}"))).saga
    reconciliation = client.get_workflow_handle(f"rescind-reconcile/{saga}")
    await reconciliation.execute_update(decision, {"step": "charge#1", "who": "anna", "note": "refunded"})
    assert (await post(f"{decision}/cancel"), list_kinds()) == (status, [] if status == 200 else ["payment"])
    assert await get_status(decision) == ("undone" if status == 200 else "not_clean")
"""


@pytest.mark.parametrize("name", ["shop", "activities", "workflow"])
def test_demo_runs_same_code_as_generated_project(name: str) -> None:
    """Only the imports and the formatting differ."""

    def parse(path: str) -> list[str]:
        source = text(path).replace("from demo.orders.", "from ")
        return sorted(map(ast.dump, ast.parse(source).body))

    assert parse(f"demo/orders/{name}.py") == parse(f"rescind/cli/project/{name}.py.txt")


def test_route_cancels_a_completed_order_and_reports_only_a_refund_that_was_made(tmp_path: Path) -> None:
    write_project(tmp_path)
    write_files("docs/recipes.md", tmp_path)
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_cancellations.py").write_text(CANCELLATION_TESTS)
    process = run_pytest(tmp_path, "test_cancellations.py", "--tb=short", NO_PROXY="*")
    assert "7 passed" in process.stdout, process.stdout + process.stderr


@pytest.mark.trial
@pytest.mark.timeout(900)
def test_example_over_http_survives_faults_and_duplicate_orders(tmp_path: Path) -> None:
    """The project's own `check_saga` test runs too, with the HTTP recipe for payments and shorter waits."""
    write_project(tmp_path)
    use_recipe(tmp_path, "payments", "charge", "refund")
    waits = "max_provider_delay=timedelta(seconds=1), undo_retries=Retries(tries=3),"
    replace_text(tmp_path / "payments.py", "idempotent=True,", f"idempotent=True, {waits}")
    imports = "from datetime import timedelta\nfrom rescind import Retries, "
    replace_text(tmp_path / "payments.py", "from rescind import ", imports)
    replace_text(tmp_path / "activities.py", "warehouse.cancel(", "return warehouse.cancel(")
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_submissions.py").write_text(TESTS)
    process = run_pytest(tmp_path, "--tb=short", NO_PROXY="*")
    assert "7 passed" in process.stdout, process.stdout + process.stderr
