"""Runs `check_saga` with every fault on one program of the manual, which is in the current folder.

Programs reuse the names of modules and activities, so each test imports its own and runs in its own process.
"""

import os
import subprocess
import sys
from importlib import import_module
from pathlib import Path
from uuid import uuid4

import pytest
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import URL, text
from temporalio import activity

from rescind import RescindPlugin
from rescind.parsing import read_document
from rescind.plans import ExecutePlan, ExecutePlanInput
from rescind.plans import check as check_plan
from rescind.testing import Fault
from tests.system.webhooks.provider import serve


@pytest.fixture
def check(rescind_check_saga, rescind_test_ledger):
    async def run(*arguments, undone, tools=(), plugins=(), **options):
        """Require that every run passes, and that the compensations of the steps `undone` lost a response."""
        plugins = [*plugins, RescindPlugin(tools, ledger=rescind_test_ledger, sweeping=None)]
        report = (await rescind_check_saga(*arguments, plugins=plugins, **options)).require()
        lost = {point.step for point in report.points if point.fault is Fault.LOST_ONCE}
        assert {f"undo of {step}" for step in undone} <= lost, str(report)
        Path("report.txt").write_text(str(report))  # noqa: ASYNC240  (the check has ended)
        return report

    return run


def new_id():
    return uuid4().hex


def read_shop(order):
    return [kind for _, kind, owner, _ in import_module("shop").list_records() if owner == order]


async def test_readme(check):
    order = import_module("order")

    def count_charges(arguments):
        paid, refunded = (list(book.values()) for book in (order.payments, order.refunds))
        name = f"payment-{arguments[0]}"
        return sum(each.startswith(name) for each in paid) - sum(each.startswith(name) for each in refunded)

    activities = [order.charge, order.refund]
    await check(
        order.Order, lambda: (new_id(), True), count_charges, activities=activities, undone=["charge"]
    )


async def test_provider_without_keys(check):
    program = import_module("lost_response")
    activities = [program.charge, program.refund]
    await check(program.Order, tuple, lambda: len(program.payments), activities=activities, undone=["charge"])


async def test_stock_and_http(check, rescind_test_ledger):
    url = URL.create("postgresql+psycopg", query=conninfo_to_dict(rescind_test_ledger))
    os.environ["STOCK_URL"] = url.render_as_string()
    subprocess.run([sys.executable, "stock.py"], check=True)  # noqa: ASYNC221  (nothing runs yet)
    stock, buy, provider = map(import_module, ("stock", "buy", "provider"))

    def new_order():
        with stock.sessions.begin() as db:
            db.execute(text("insert into stock values (:item, 5)"), {"item": (item := new_id())})
        return item, item

    def read_order(arguments):
        with stock.sessions() as db:
            left = db.scalar(text("select available from stock where item = :item"), {"item": arguments[1]})
        statuses = [
            each["status"] for each in list(provider.payments.values()) if each["order"] == arguments[0]
        ]
        return {"left": left, "paid": statuses.count("paid")}

    async with serve(provider.app) as os.environ["PAYMENTS_URL"]:
        activities = [buy.reserve, buy.release, buy.charge, buy.refund]
        report = await check(
            buy.Buy, new_order, read_order, activities=activities, undone=["take_item", "charge"]
        )
    assert "HTTP error: 7 passed;" in str(report)


@pytest.fixture
def check_market(check, monkeypatch):
    """Several steps change one balance, so the state lists each change. A refund cancels one equal withdrawal."""
    transfer, market = import_module("transfer"), import_module("market")
    activities = [transfer.withdraw, transfer.refund, transfer.deposit, transfer.send_receipt]
    changes, accounts, book = [], {}, transfer.book

    def record(account, amount, key):
        before = transfer.balances[account]
        book(account, amount, key)
        change = transfer.balances[account] - before
        if activity.info().activity_type == "refund" and (account, -change) in changes:
            changes.remove((account, -change))
        elif change:
            changes.append((account, change))

    def read_changes(arguments):
        roles = accounts[repr(arguments)]
        return [f"{roles[account]} {change:+}" for account, change in list(changes) if account in roles]

    async def run(workflow, make_input, **options):
        def new_input():
            first, second = sorted([new_id(), new_id()])  # Temporal sorts the keys of a dict
            roles = {first: "first", second: "second", f"{first}-ada": "ada", f"{second}-ada": "ada"}
            transfer.balances.update(dict.fromkeys(roles, 100))
            accounts[repr(arguments := make_input(first, second))] = roles
            return arguments

        return await check(
            getattr(market, workflow), new_input, read_changes, activities=activities, **options
        )

    monkeypatch.setattr(transfer, "book", record)
    return run


async def test_sale(check_market):
    await check_market("Sale", lambda *names: names, undone=["withdraw", "withdraw#2"])


async def test_subscription(check_market):
    await check_market("Subscription", lambda name, _: (name, ["may", "june"]), undone=["withdraw"])


async def test_payout_run(check_market):
    await check_market("PayoutRun", lambda first, _: {first: 10}, undone=["withdraw"])


async def test_concurrent_payouts(check_market):
    """A fault targets the nth call of an activity, so either saga's refund may be the one that loses its response."""
    report = await check_market("PayoutRun", lambda first, second: {first: 10, second: 20}, undone=[])
    lost = {point.step for point in report.points if point.fault is Fault.LOST_ONCE}
    assert lost & {"undo of withdraw", "undo of withdraw of saga 2"}, str(report)


async def test_provision(check):
    cloud = import_module("provision")
    await check(
        cloud.Provision,
        new_id,
        lambda tenant: sorted(
            each.partition("/")[2] for each in [*cloud.resources.values()] if each.startswith(f"{tenant}/")
        ),
        activities=[cloud.create_resource, cloud.delete_resource],
        undone=["create_resource", "create_resource#2", "create_resource#3", "create_resource#4"],
    )


async def test_invoice(check):
    invoices = import_module("invoices")
    activities = [invoices.charge, invoices.refund, invoices.send_invoice]
    await check(invoices.InvoiceOrder, new_id, read_shop, activities=activities, undone=["charge"])


async def test_agent(check):
    await check(
        import_module("assistant").Assistant,
        lambda: f"{new_id()} chair",
        lambda goal: read_shop(goal.split()[0]),
        tools=import_module("toolbox").TOOLS,
        plugins=[import_module("pydantic_ai.durable_exec.temporal").PydanticAIPlugin()],
        undone=["reserve", "charge"],
        model_requests=True,
        at_a_time=4,
    )


async def test_pay_once(check):
    await check(
        import_module("workflow").PlaceOrder,
        lambda: (new_id(), "chair"),
        lambda arguments: read_shop(arguments[0]),
        activities=[*import_module("activities").ACTIVITIES, import_module("pay_once").charge_once],
        undone=["reserve", "charge_once", "ship"],
    )


async def test_loop(check):
    loop = import_module("loop")
    await check(
        loop.Loop,
        lambda: {"order": new_id(), "item": "chair"},
        lambda goal: read_shop(goal["order"]),
        activities=[loop.ask_model, loop.run_tool],
        undone=["charge", "ship"],
        at_a_time=6,
    )


async def test_plan(check):
    tools = import_module("toolbox").TOOLS

    def new_plan():
        document, arguments = read_document(Path("order.yaml")).plain, {"order": new_id(), "item": "chair"}
        steps = [step | {"arguments": arguments} for step in document["steps"]]
        return ExecutePlanInput(plan=check_plan({"steps": steps}, tools).plan)

    def read_order(params):
        return read_shop(params.plan.steps[0].arguments["order"])

    await check(ExecutePlan, new_plan, read_order, tools=tools, undone=["payment", "parcel"])


async def test_remote(check):
    checkout = import_module("checkout")
    await check(
        checkout.Checkout,
        new_id,
        lambda order: list(checkout.charges.values()).count(f"payment-{order}"),
        workers={"payments": {"activities": [checkout.charge, checkout.find_charge, checkout.refund]}},
        undone=["charge"],
    )
