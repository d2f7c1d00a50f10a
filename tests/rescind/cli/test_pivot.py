"""An operator can finish a saga past its pivot with nothing but its alert's commands, which include `show`."""

import html
import json
import shlex
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import timedelta

import pytest
from temporalio import activity
from temporalio.api.sdk.v1 import WorkflowMetadata
from temporalio.exceptions import ApplicationError

from rescind import Risk, Saga, get_saga_report, undoable
from rescind._core.alerts._models import format_saga_path
from rescind._core.protocol._system_workflows import reconciliation_id
from rescind._core.reports._waits import Wait
from rescind._core.sweeper._findings import (
    old_lock_finding,
    stalled_step_finding,
    stalled_workflow_finding,
)
from rescind.console._backend import Backend
from rescind.ledger import Ledger, install
from rescind.reconciliation import Alert
from tests.rescind.adapters.steps.app import App, call, get_outcome, pause, retries
from tests.rescind.alerts.pager import Pager
from tests.rescind.cli.test_stuck_steps import KEYS
from tests.rescind.cli.views import Views
from tests.rescind.console.site import connect_to, find_link, open_client, read_notice, run_console, submit
from tests.rescind.ledger.test_gauges import read_gauges
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import Handle, eventually, until
from tests.support.application import LEDGER_LOGIN
from tests.support.commands import point_at
from tests.support.databases import create_database

pytestmark = pytest.mark.release

PAST = "past its pivot"
FAULTS: dict[str, Exception] = {}
EFFECTS = Counter[str]()


class DeclinedError(Exception):
    """The provider refuses a call."""


def act(name: str, order: str) -> str:
    if fault := FAULTS.pop(f"{name} {order}", None):
        raise fault
    EFFECTS[f"{name} {order}"] += 1
    return f"{name}-id"


@activity.defn
async def reserve_funds(order: str) -> str:
    return act("reserve", order)


@activity.defn
async def release_funds(order: str) -> None:
    act("release", order)


@activity.defn
async def print_parcel_slip(order: str) -> None:
    act("label", order)


@activity.defn
async def ship_goods(order: str) -> str:
    return act("ship", order)


@activity.defn
async def capture_funds(order: str) -> None:
    act("capture", order)


undoable(reserve_funds, undo=release_funds, idempotent=True, undo_idempotent=True, creates=True)
undoable(
    ship_goods,
    undo=None,
    risk=Risk.HIGH,
    idempotent=False,
    max_provider_delay=timedelta(0),
    rejected=[DeclinedError],
)
undoable(
    capture_funds,
    undo=None,
    risk=Risk.HIGH,
    idempotent=False,
    max_provider_delay=timedelta(0),
    rejected=[DeclinedError],
)


@pytest.fixture(scope="module")
async def views(stack_environment: dict[str, str]) -> AsyncIterator[Views]:
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    address, inbox = stack_environment["TEMPORAL_ADDRESS"], Pager()
    app = App(address, await new_namespace(address, "forward"), dsn)
    activities = (reserve_funds, release_funds, print_parcel_slip, ship_goods, capture_funds)
    with point_at(address, app.namespace, dsn), pytest.MonkeyPatch.context() as patch:
        patch.setenv("RESCIND_KEYS", KEYS)
        patch.setenv("COLUMNS", "80")
        async with (
            app.serve(*activities, cache=100, operations=True, alerts=[inbox]),
            Ledger(dsn, connections=2) as ledger,
            run_console(Backend(connect_to(app.client), dsn, app.namespace)) as console,
            open_client(console.url) as web,
        ):
            yield Views(app, ledger, web, inbox)


@dataclass
class Order:
    """A saga that reserves the money, prints a label without an undo, ships and captures."""

    views: Views
    number: str
    handle: Handle

    @classmethod
    async def start(cls, views: Views, number: str, *, pauses: bool = False, **faults: Exception) -> Order:
        FAULTS.update({f"{name} {number}": fault for name, fault in faults.items()})

        async def body() -> None:
            async with Saga(pivot=ship_goods, approved=[ship_goods, capture_funds]) as saga:
                for step in (reserve_funds, print_parcel_slip, ship_goods, capture_funds):
                    if pauses and step is capture_funds:
                        await pause()
                    await call(
                        step, number, retry_policy=retries(1), start_to_close_timeout=timedelta(seconds=5)
                    )
                await saga.commit()

        return cls(views, number, await (views.app.start_paused if pauses else views.app.start)(body))

    @property
    def effects(self) -> list[str]:
        return [name.split()[0] for name in EFFECTS.elements() if name.endswith(f" {self.number}")]

    async def wait_for_alert(self, verb: str) -> Alert:
        def find() -> list[Alert]:
            return [
                each
                for each in self.views.inbox.alerts
                if self.handle.id in each.text and verb in list_commands(each.text)
            ]

        await eventually(find)
        return find()[-1]

    async def follow(self, verb: str, **placeholders: str) -> str:
        """Run the command that an alert gives, or that its `show` gives."""
        is_other_choice = verb in ("approve", "reject")
        commands = list_commands((await self.wait_for_alert("resume" if is_other_choice else verb)).text)
        if is_other_choice:
            commands = list_commands((await self.views.run(*shlex.split(commands["show"])[1:])).out)
        command = commands[verb]
        _, *words = (placeholders.get(word.strip('"'), word) for word in shlex.split(command))
        result = await self.views.run_on_terminal(*words)
        assert result.code == (3 if verb == "undo" else 0), result
        if verb == "resume":
            self.handle = self.views.app.client.get_workflow_handle(self.handle.id)
        return result.out

    async def open_page(self):
        [saga] = await self.views.ledger.sagas_of(self.handle.id)
        return await self.views.web.get(format_saga_path(saga.id))

    async def read_views(self) -> dict[str, str]:
        texts = {"page": (await self.open_page()).text, "cases": (await self.views.web.get("/")).text}
        for words in (["show", self.handle.id], ["unresolved"], ["list", "--limit", "1"]):
            texts[words[0]] = (await self.views.run(*words)).out
        reconciliation = reconciliation_id(f"{self.handle.id}/{self.handle.first_execution_run_id}")
        for name, workflow_id in (("workflow", self.handle.id), ("reconciliation", reconciliation)):
            handle = self.views.app.client.get_workflow_handle(workflow_id)
            metadata = await handle.query("__temporal_workflow_metadata", result_type=WorkflowMetadata)
            texts[name] = metadata.current_details
        return {name: html.unescape(text) for name, text in texts.items()}


def list_commands(text: str) -> dict[str, str]:
    lines = (line.strip() for line in text.splitlines())
    return {line.split()[1]: line for line in lines if line.startswith("rescind ")}


async def test_declined_capture_is_called_again_and_never_presented_as_an_approval(
    views: Views, caplog: pytest.LogCaptureFixture
) -> None:
    order = await Order.start(views, "order-1", capture=DeclinedError("card VISA-4711 has expired"))
    alert, texts = await order.wait_for_alert("resume"), await order.read_views()
    assert PAST in alert.headline
    assert "VISA" not in alert.text
    assert "order-1" not in alert.text
    for name, text in texts.items():
        assert PAST in text, (name, text)
        assert ("VISA" in text, "approval" in text.lower()) == (name != "list", False), (name, text)
    choices, usual = list_commands(texts["show"]), list_commands(alert.text)
    assert list(choices) == ["hold", "resume", "approve", "confirm", "reject"]
    assert usual == {verb: choices[verb] for verb in ("hold", "confirm", "resume")} | {"show": usual["show"]}
    for name in ("unresolved", "reconciliation"):
        assert list_commands(texts[name]) == choices, name
    assert "action=hold&is_forward=1" in texts["page"]
    assert "rescind " not in texts["page"]
    assert json.loads((await views.run("approvals", "--json")).out) == []
    [saga] = await views.ledger.sagas_of(order.handle.id)
    assert (await read_gauges(views.ledger, saga.id.partition("/")[0]))["sagas_waiting_past_pivot"] == 1
    report = await get_saga_report(order.handle)
    assert (report.pivot, report.steps[-1].state) == ("ship_goods#1", "absent")
    assert not [line for line in caplog.messages if "await_decision" in line]

    await order.follow("approve")
    assert (await get_outcome(order.handle), order.effects) == (None, ["reserve", "label", "ship", "capture"])


@pytest.mark.parametrize("way", ["command", "confirm", "approve"])
async def test_failed_step_is_decided_by_command_or_in_the_console(views: Views, way: str) -> None:
    order = await Order.start(views, f"order-{way}", capture=DeclinedError("no"))
    await order.wait_for_alert("confirm")
    if way == "command":
        await order.follow("confirm")
    else:
        assert (
            read_notice(await submit(views.web, await order.open_page(), action=way, who="anna"))[0] == "good"
        )
    assert (await get_outcome(order.handle), "capture" in order.effects) == (None, way == "approve")


@pytest.mark.parametrize(
    ("verb", "outcome", "effects"), [("confirm", None, ["capture"]), ("absent", "ActivityError", ["release"])]
)
async def test_pivot_in_doubt_decides_the_direction(
    views: Views, verb: str, outcome: str | None, effects: list[str]
) -> None:
    order = await Order.start(views, f"doubt-{verb}", ship=ApplicationError("no response"))
    await order.follow(verb, RESULT='"parcel-1"')
    assert (await get_outcome(order.handle), order.effects) == (outcome, ["reserve", "label", *effects])


async def test_later_step_that_is_declared_absent_gets_another_alert(views: Views) -> None:
    order = await Order.start(views, "order-2", capture=ApplicationError("no response"))
    assert "another alert" in await order.follow("absent")
    await order.follow("approve")
    assert (await get_outcome(order.handle), order.effects[-1]) == (None, "capture")


@pytest.mark.parametrize("end", ["reject", "cancel"])
async def test_reset_from_the_alert_finishes_the_saga_and_repeats_nothing(views: Views, end: str) -> None:
    order = await Order.start(views, f"order-{end}", capture=DeclinedError("no"))
    await order.wait_for_alert("resume")
    await (order.follow("reject") if end == "reject" else order.handle.cancel())
    assert await get_outcome(order.handle) == "UndoIncomplete"
    report = await get_saga_report(order.handle)
    assert (report.pivot, report.status, report.left) == ("ship_goods#1", "stalled", [])
    await order.follow("resume")
    assert (await get_outcome(order.handle), order.effects) == (None, ["reserve", "label", "ship", "capture"])


async def test_termination_after_shipping_is_unfinished_in_every_view(views: Views) -> None:
    order = await Order.start(views, "order-3", pauses=True)
    await order.handle.terminate()
    report = await get_saga_report(order.handle)
    assert (report.pivot, report.status, report.left) == ("ship_goods#1", "stalled", [])
    await views.sweep()
    alert, texts = await order.wait_for_alert("keep"), await order.read_views()
    for text in (alert.text, *map(texts.get, ("show", "unresolved", "page", "cases", "reconciliation"))):
        assert all(fact in text for fact in (PAST, "terminated", "print_parcel_slip")), text
    for name in ("show", "unresolved", "reconciliation"):
        assert all(command in texts[name] for command in list_commands(alert.text).values()), name
    assert all(button in texts["page"] for button in ("Preview resume", "Stop and keep", "Preview undo"))
    assert (await views.run("watch", order.handle.id)).code == 3

    preview = await views.web.get(find_link(await order.open_page(), "Preview undo"))
    for text in (await order.follow("undo"), read_notice(preview)[1]):
        assert "reserve_funds#1" in text.partition("Warning")[2]
    await order.follow("keep")
    await until(lambda: has_no_cases(views, order))
    assert order.effects == ["reserve", "label", "ship"]


async def has_no_cases(views: Views, order: Order) -> bool:
    return order.handle.id not in (await views.run("unresolved")).out


def test_sweep_findings_offer_no_undo_past_the_pivot() -> None:
    for state in ("paused", "backing_off"):
        wait = Wait(kind="call", state=state, workflow_id="a")
        for finding in (
            stalled_step_finding("a/1", 900, wait, "ship#1"),
            stalled_workflow_finding("a/1", wait, "ship#1"),
            old_lock_finding("a/1", 900, "ship#1"),
        ):
            assert (PAST in finding.to_do, "undo" in finding.to_do) == (True, False)
