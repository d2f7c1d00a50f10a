"""Every view of a stuck step says what remains, in the application's own names."""

import base64
import html
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from temporalio import activity

from rescind import Sensitive, undoable
from rescind._core.alerts._models import format_saga_path, redact_alert
from rescind._core.protocol._system_workflows import reconciliation_id, undo_id
from rescind._core.reports._waits import Wait
from rescind._core.sweeper._findings import stalled_step_finding, stalled_workflow_finding
from rescind.console._backend import Backend
from rescind.ledger import Ledger, install
from rescind.reconciliation import Alert
from tests.rescind.adapters.steps.app import App, call, get_outcome, in_saga, then_pause
from tests.rescind.alerts.pager import Pager
from tests.rescind.cli.views import Views
from tests.rescind.console.site import connect_to, open_client, run_console
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import Handle, eventually, until
from tests.rescind.toy_world import MAKE_THING
from tests.support.application import LEDGER_LOGIN
from tests.support.commands import point_at
from tests.support.databases import create_database

pytestmark = pytest.mark.release

KEYS = " ".join(f"{name}:{base64.b64encode(name.encode().ljust(32)).decode()}" for name in ("k1", "digest"))
PAYMENT, TOKEN = "arn:pay:" + "-".join(["4711"] * 16), "tok_kestrel_991"
BLOCKED = set[str]()
REFUNDED = list[str]()


@dataclass
class Order:
    """A request with a default value."""

    number: str
    channel: str = "the-usual-channel"


@dataclass
class Payment:
    """A result with a long ID, and a sensitive value that another field quotes."""

    id: str
    token: Sensitive[str]
    receipt: str


class DeclinedError(Exception):
    """The provider refuses a refund."""


@activity.defn(name="TakePayment")
async def take_payment(order: Order) -> Payment:
    return Payment(PAYMENT, TOKEN, f"https://pay.example/{order.number}/{TOKEN}")


@activity.defn
async def repay(number: str, payment: Payment) -> None:
    if number in BLOCKED:
        raise DeclinedError(f"a manager must release {payment.token}")
    REFUNDED.append(number)


undoable(
    take_payment,
    undo=repay,
    undo_args=lambda args, payment: [args.order.number, payment],
    idempotent=True,
    rejected=[DeclinedError],
    undo_idempotent=True,
    creates=True,
)


@pytest.fixture(scope="module")
async def views(stack_environment: dict[str, str], request: pytest.FixtureRequest) -> AsyncIterator[Views]:
    """The parameter is the encryption keys."""
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    address, inbox = stack_environment["TEMPORAL_ADDRESS"], Pager()
    app = App(address, await new_namespace(address, "remains"), dsn)
    with point_at(address, app.namespace, dsn), pytest.MonkeyPatch.context() as patch:
        patch.setenv("RESCIND_KEYS", getattr(request, "param", ""))
        patch.setenv("COLUMNS", "80")
        async with (
            app.serve(take_payment, repay, cache=100, operations=True, alerts=[inbox]),
            Ledger(dsn, connections=2) as ledger,
            run_console(Backend(connect_to(app.client), dsn, app.namespace)) as console,
            open_client(console.url) as web,
        ):
            yield Views(app, ledger, web, inbox)


async def get_stuck(views: Views, number: str) -> tuple[Handle, Alert]:
    BLOCKED.add(number)
    handle = await views.app.start(in_saga(lambda: call(take_payment, Order(number)), fail=True))
    await eventually(lambda: views.inbox.was_alerted(handle))
    return handle, next(alert for alert in views.inbox.alerts if handle.id in alert.text)


async def read_undo_labels(views: Views, workflow_id: str) -> list[str]:
    history = await views.app.client.get_workflow_handle(workflow_id).fetch_history()
    return [
        json.loads(event.user_metadata.summary.data)
        for event in history.events
        if event.activity_task_scheduled_event_attributes.activity_type.name == "TakePayment.undo"
    ]


def get_saga(handle: Handle) -> str:
    return f"{handle.id}/{handle.first_execution_run_id}"


async def test_every_view_has_the_masked_result_the_compensation_and_its_error(views: Views) -> None:
    handle, alert = await get_stuck(views, "order-1")
    [saga] = await views.ledger.sagas_of(handle.id)
    texts = {"alert": alert.text}
    for words in (["unresolved"], ["show", handle.id], ["watch", handle.id]):
        texts[words[0]] = (await views.run(*words)).out
    for path in ("/", format_saga_path(saga.id)):
        texts[path] = html.unescape((await views.web.get(path)).text).partition('id="steps"')[0]
    for view, text in texts.items():
        for expected in (PAYMENT, "take_payment number=order-1", "repay", "a manager must release •••"):
            assert expected in text, (view, text)
        assert (TOKEN in text, "the-usual-channel" in text) == (False, False), (view, text)
        assert " activity." not in text.replace(">", " "), (view, text)
    [line] = alert.effects
    assert (line.compensation, line.result) == (
        "repay",
        f"id={PAYMENT} token=••• receipt=https://pay.example/order-1/•••",
    )


async def test_filters_accept_the_users_name_and_reject_an_unknown_one(views: Views) -> None:
    handle, _ = await get_stuck(views, "order-2")
    for name in ("take_payment", "TakePayment", "activity.take_payment"):
        assert get_saga(handle) in (await views.run("list", "--tool", name, "--json")).out
        preview = json.loads((await views.run("retry", "--tool", name, "--dry-run", "--json")).out)
        assert (preview["tool"], bool(preview["steps"])) == ("activity.take_payment", True)
        for path in ("/sagas", "/retry"):
            assert handle.id in (await views.web.get(path, params={"tool": name})).text
    for words in (["list"], ["retry", "--yes"]):
        result = await views.run(*words, "--tool", "payments.take_payment")
        assert (result.code, "Nearest: take_payment" in result.err) == (2, True)
    for path in ("/sagas", "/retry"):
        page = await views.web.get(path, params={"tool": "take_paymnet"})
        assert (page.status_code, "Nearest: take_payment" in page.text) == (400, True)
    BLOCKED.clear()
    assert [
        (await views.run("retry", "--tool", "take_payment", "--include-refused", "--yes")).code
        for _ in range(2)
    ] == [0, 0]
    assert REFUNDED.count("order-2") == 1


async def test_web_ui_names_the_compensation_on_every_recovery_path(views: Views) -> None:
    stuck, _ = await get_stuck(views, "order-3")
    BLOCKED.clear()
    assert (await views.run("retry", stuck.id, "TakePayment#1")).code == 0

    committed = await views.app.start(in_saga(lambda: call(take_payment, Order("order-4"))))
    await get_outcome(committed)
    assert (await views.run("undo", committed.id, "--yes")).code == 0

    terminated = await views.app.start_paused(
        in_saga(then_pause(lambda: call(take_payment, Order("order-5"))))
    )
    await terminated.terminate()
    await views.sweep()
    await eventually(lambda: "order-5" in REFUNDED)

    orders_by_workflow = {
        stuck.id: 3,
        reconciliation_id(get_saga(stuck)): 3,
        undo_id(get_saga(committed)): 4,
        undo_id(get_saga(terminated)): 5,
    }
    for workflow_id, order in orders_by_workflow.items():
        label = f"undo with repay: take_payment number=order-{order}"
        assert await read_undo_labels(views, workflow_id) == [label]


async def test_doctor_reports_a_policy_pattern_that_matches_no_tool(
    views: Views, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Only the worker has the policy. Its rule for `activity.*` matches a tool of another worker."""
    rules = "".join(f'[[rules]]\ntools = "{pattern}"\n' for pattern in ("payments.*", "activity.*", "*"))
    (policy := tmp_path / "operators.toml").write_text(f"[people.anna]\n{rules}")

    async def is_only_unused_rule_reported() -> bool:
        checks = json.loads((await views.run("doctor", "--json")).out)
        details = [check["detail"] for check in checks if check["check"] == "operator policy"]
        return any("payments.*" in detail and "activity.*" not in detail for detail in details)

    app = App(views.app.address, await new_namespace(views.app.address, "policy"), views.app.dsn)
    other = App(app.address, app.namespace, app.dsn)
    with point_at(app.address, app.namespace, app.dsn):
        async with other.serve(take_payment, repay), app.serve(tools=[MAKE_THING], operators=policy):
            await until(is_only_unused_rule_reported, within=120)
    assert any("payments.*" in message for message in caplog.messages)


@pytest.mark.parametrize("views", [KEYS], indirect=True, ids=["encrypted"])
async def test_encrypted_values_stay_out_of_alerts(views: Views, caplog: pytest.LogCaptureFixture) -> None:
    handle, _ = await get_stuck(views, "order-6")
    assert PAYMENT in (await views.run("unresolved")).out
    assert (await views.run("waive", handle.id, "TakePayment#1", "--note", "a private note")).code == 0
    await eventually(lambda: views.inbox.alerts[-1].number == 0)
    logged = [message for message in caplog.messages if f"Saga {get_saga(handle)}, alert" in message]
    assert logged
    assert "repay" in views.inbox.alerts[0].text
    for text in (*logged, *(alert.model_dump_json() for alert in views.inbox.alerts)):
        values = (PAYMENT, TOKEN, "order-6", "a manager", "a later step failed", "a private note")
        assert [value for value in values if value in text] == []
    assert [message for message in caplog.messages if PAYMENT in message or TOKEN in message] == []


def test_encrypted_error_is_cut_from_a_sweep_finding() -> None:
    wait = Wait(
        kind="call", state="running", workflow_id="a", step="charge#1", attempts=3, last_error="card 4242"
    )
    findings = [stalled_step_finding("a/1", 900, wait), stalled_workflow_finding("a/1", wait)]
    alert = Alert(key="k", number=1, severity="high", reference="the sweeper", total=2, questions=findings)
    assert (alert.text.count("4242"), redact_alert(alert).text.count("4242")) == (2, 0)
