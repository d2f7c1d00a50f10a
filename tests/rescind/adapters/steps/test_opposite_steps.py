"""A compensation that is also an irreversible step, such as an agent's refund tool, never silently refunds twice."""

from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest
from pydantic_core import from_json
from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.exceptions import ActivityError, ApplicationError
from temporalio.worker import Worker

from rescind import NON_RETRYABLE, Risk, Saga, StepFailed, undoable, undoable_remote
from rescind._core.ledger._errors import LedgerUnavailable
from rescind.agents import AgentCalls, AgentOutcome, ChatTurn, undoable_tool
from rescind.ledger import Ledger
from tests.rescind.adapters.steps.accounts import get_account, run_child
from tests.rescind.adapters.steps.app import SECOND, App, Body, call, get_outcome, pause
from tests.rescind.approvals.conftest import People
from tests.rescind.sagas import eventually

pytestmark = pytest.mark.ci

INCOMPLETE = "UndoIncomplete"
ONCE, TWICE = [100, -100], [100, -100, -100]
KINDS = ["activity", *(pytest.param(kind, marks=pytest.mark.release) for kind in ("function", "remote"))]


class Shop:
    """A provider that refunds as often as it is asked, its declarations, and an alert channel.

    A payment is named `<account>:<number>`. A refund may also name only the account.
    """

    name = "shop"

    def __init__(self, app: App, kind: str = "activity", *, has_lookup: bool = False, **options: Any) -> None:
        self.app, self.kind, self.books = app, kind, defaultdict[str, list[int]](list)
        self.alerted: set[str] = set()
        self.alert_text = ""

        async def charge(account: str, cents: int = 100) -> str:
            self.books[account].append(cents)
            return f"{account}:{len(self.books[account])}"

        async def refund(payment: str, cents: int = 100, fault: str = "") -> str:
            if fault == "declined":
                raise ApplicationError("too late", type="Declined", non_retryable=True)
            book = self.books[payment.partition(":")[0]]
            book.append(-min(cents, sum(book)) if options.get("undoes_remainder") else -cents)
            if fault == "lost":
                raise ApplicationError("no response", non_retryable=True) from TimeoutError()
            return "refunded"

        async def find(account: str, cents: int = 100) -> str | None:
            return f"{account}:1" if sum(self.books[account]) > 0 else None

        shared: Any = {"idempotent": False, "max_provider_delay": 0 * SECOND}
        if kind == "function":
            shared["failed_if"] = lambda _: False
        stated = {"undo_idempotent": False, "creates": True, "lookup_by_key": False}
        options = {"undo_args": lambda _, payment: [payment], **shared, **stated, **options}
        declare: Any = {"activity": undoable, "function": undoable_tool, "remote": undoable_remote}[kind]
        self.activities = [] if kind == "function" else [*map(activity.defn, (charge, refund, find))]
        declines = {"refused": NON_RETRYABLE} if kind == "function" else {"rejected": ["Declined"]}
        self.tools = [
            declare(charge, undo=refund, lookup=find if has_lookup else None, **options),
            declare(refund, undo=None, risk=Risk.HIGH, **declines, **shared),
        ]
        self.approved = [f"{kind}.refund"]

    async def send(self, alert: Any) -> None:
        if any(question.key.startswith("second-undo/") for question in alert.questions):
            self.alerted.add(alert.saga.partition("/")[0])
            self.alert_text = " ".join(alert.text.split())

    @asynccontextmanager
    async def serve(self) -> AsyncIterator[None]:
        app, options = self.app, {"operations": True, "alerts": [self], "cache": 100}
        if self.kind != "remote":
            async with app.serve(*self.activities, tools=self.tools, **options):
                yield
            return
        plain = await Client.connect(app.address, namespace=app.namespace)
        async with (
            app.serve(**options),
            Worker(plain, task_queue=f"{app.queue}-far", activities=self.activities),
        ):
            yield

    async def call(self, saga: Saga, name: str, *args: Any) -> Any:
        if self.kind == "function":
            tool = self.tools[name == "refund"]
            fields = dict(zip(tool.request_type.model_fields, args, strict=False))
            return (await saga.step(tool, tool.request_type(**fields))).value
        far = {"task_queue": f"{self.app.queue}-far", "schedule_to_close_timeout": 60 * SECOND}
        return await call(name, *args, **far if self.kind == "remote" else {})

    def script(self, *actions: Any, commit: bool = False) -> Body:
        """A number is a charge, and a tuple has a refund's arguments, starting with what follows the account."""

        async def body() -> Any:
            async with Saga(approved=self.approved) as saga:
                result, account = None, get_account()
                for action in actions:
                    match action:
                        case "undone charge":
                            with suppress(ApplicationError):
                                async with saga.savepoint():
                                    await self.call(saga, "charge", account)
                                    raise ApplicationError("sold out")
                        case "child's charge":
                            await run_child(saga, lambda: self.call(saga, "charge", account))
                        case "pause":
                            await pause()
                        case (suffix, *rest):
                            result = "failed"
                            with suppress(ActivityError, StepFailed):
                                result = await self.call(saga, "refund", account + suffix, *rest)
                        case _:
                            await self.call(saga, "charge", account, action)
                if not commit:
                    raise ApplicationError("sold out", type="Later")
                await saga.commit()
            return result

        return body

    def chat(self, *turns: str) -> Body:
        """Run each turn in a run of its own, and return what the model is told in the last."""

        async def body() -> Any:
            number, account = workflow.memo_value("turn", 1), get_account()
            prefix = "activity-" if self.kind == "activity" else ""
            calls: Any = {
                "charge": (f"{prefix}charge", {"account": account}),
                "refund": (f"{prefix}refund", {"payment": f"{account}:1"}),
                "refund part": (f"{prefix}refund", {"payment": f"{account}:1", "cents": 30}),
                "undo": ("undo", {"turns": [1]}),
                "dry run": ("undo", {"turns": [1], "dry_run": True}),
            }
            async with ChatTurn(number, approved=self.approved) as saga:
                told = await AgentCalls(saga, self.tools).call_or_error_text(*calls[turns[number - 1]])
                AgentOutcome(success=True, summary="").require_success()
                await saga.commit()
            if number < len(turns):
                workflow.continue_as_new(memo={"turn": number + 1})
            return from_json(told)[0]["status"] if told.startswith("[") else saga.report().steps[0].state

        return body

    async def check(
        self, cases: dict[str, tuple[Body, Any, list[int]]], alerts: tuple[str, ...] = ()
    ) -> None:
        """Compare each case's outcome and books. Only the cases in `alerts` may alert to a second undo."""
        async with self.serve():
            handles = {name: await self.app.start(case[0]) for name, case in cases.items()}
            seen = {name: (await get_outcome(each), self.books[each.id]) for name, each in handles.items()}
            assert seen == {name: case[1:] for name, case in cases.items()}
            await eventually(lambda: self.alerted >= {handles[name].id for name in alerts})
            assert {name for name, each in handles.items() if each.id in self.alerted} == set(alerts)


@pytest.mark.parametrize("kind", KINDS)
async def test_rollback_repeats_no_refund_that_may_have_taken_effect(app: App, kind: str) -> None:
    shop = Shop(app, kind)
    cases = {
        "refunded": (shop.script(100, (":1",)), INCOMPLETE, ONCE),
        "partly refunded": (shop.script(100, (":1", 30)), INCOMPLETE, [100, -30]),
        "lost response": (shop.script(100, (":1", 100, "lost")), INCOMPLETE, ONCE),
        "declined": (shop.script(100, (":1", 100, "declined")), "Later", ONCE),
        "another payment": (shop.script(100, (":7", 30)), INCOMPLETE, [100, -30, -100]),
    }
    if kind != "function":
        cases["child"] = (shop.script("child's charge", (":1",)), INCOMPLETE, ONCE)
    await shop.check(cases)


@pytest.mark.parametrize("kind", KINDS)
async def test_refund_of_an_undone_payment_is_not_made(app: App, kind: str) -> None:
    shop = Shop(app, kind)
    told = "failed" if kind == "function" else None  # a plain call is skipped
    cases = {
        "whole": (shop.script("undone charge", (":1",), commit=True), told, ONCE),
        "part": (shop.script("undone charge", (":1", 30), commit=True), told, ONCE),
        "rolled back": (shop.script("undone charge", (":1",)), "Later", ONCE),
        "another payment": (shop.script("undone charge", (":7",), commit=True), "refunded", TWICE),
    }
    await shop.check(cases)


@pytest.mark.parametrize("kind", KINDS)
async def test_refund_without_an_id_runs_and_alerts_only_if_it_may_repeat_an_undo(
    app: App, kind: str
) -> None:
    shop = Shop(app, kind, undo_args=lambda args, _: [args.account, args.cents or 100])
    refund = ("", 100)
    cases = {
        "charged again": (shop.script("undone charge", 100, refund, commit=True), "refunded", ONCE * 2),
        "declined": (shop.script("undone charge", (*refund, "declined"), commit=True), "failed", ONCE),
        "before the charge": (shop.script(refund, 100), INCOMPLETE, [-100, *ONCE]),
        "one of two": (shop.script(700, 100, refund), INCOMPLETE, [700, *ONCE, -700]),
        "undone": (shop.script("undone charge", refund, commit=True), "refunded", TWICE),
        "both gone": (
            shop.script(100, refund, "undone charge", refund, commit=True),
            "refunded",
            ONCE + TWICE,
        ),
    }
    await shop.check(cases, ("undone", "both gone", *(["declined"] if kind == "remote" else [])))


@pytest.mark.release
@pytest.mark.parametrize(
    "advised",
    [
        {},
        {"undo_args": lambda _, payment: [payment]},
        {"effect_id": lambda args, _: f"{args.account}/{args.cents}"},
        {"acts_on": ("amounts/{cents}",)},
        {"undoes_remainder": True},
    ],
    ids=lambda options: next(iter(options), "none"),
)
async def test_each_declaration_that_the_alert_names_prevents_it(app: App, advised: dict[str, Any]) -> None:
    """The refund is for an older payment of another amount. Only the charge has an option that `effect_id` excludes."""
    by_amount = {"undo_args": lambda args, _: [args.account, args.cents]}
    shop = Shop(app, **by_amount | (advised or {"detect_conflicts": False}))
    refund = (":7" if "undo_args" in advised else "", 30)
    books = [*ONCE, 0 if "undoes_remainder" in advised else -30]
    cases = {"older": (shop.script("undone charge", refund, commit=True), "refunded", books)}
    await shop.check(cases, () if advised else ("older",))
    assert advised or "effect_id= (in place of detect_conflicts=False)" in shop.alert_text


@pytest.mark.release
async def test_compensation_that_undoes_the_remainder_always_runs(app: App) -> None:
    shop = Shop(app, undoes_remainder=True)
    cases = {
        "partly refunded": (shop.chat("charge", "refund part", "undo"), "undone", [100, -30, -70]),
        "undone": (shop.script("undone charge", (":1",), commit=True), "refunded", [*ONCE, 0]),
    }
    await shop.check(cases)


@pytest.mark.parametrize("kind", KINDS[:2])
async def test_chat_refunds_once_across_runs(app: App, kind: str) -> None:
    shop = Shop(app, kind, has_lookup=True)
    cases = {
        "refund first": (shop.chat("charge", "refund", "undo"), "undone", ONCE),
        "undo first": (shop.chat("charge", "undo", "refund"), "absent", ONCE),
    }
    await shop.check(cases)


@pytest.mark.release
async def test_charge_is_undone_if_its_refund_is_not_approved(app: App) -> None:
    shop = Shop(app)
    shop.approved = []
    async with shop.serve():
        people = People(handle := await app.start(shop.script(100, (":1", 30))))
        await people.asked("refund#1")
        await people.say("reject", step="refund#1", who="anna", note="not due")
        assert (await get_outcome(handle), shop.books[handle.id]) == ("Later", ONCE)


@pytest.mark.release
async def test_undo_of_a_terminated_workflow_refunds_only_the_other_charge(app: App) -> None:
    shop = Shop(app)
    async with shop.serve():
        handle = await app.start_paused(shop.script(100, (":1", 30), 100, "pause"))
        await handle.terminate()
        states = [step.state for step in (await app.undo(handle)).steps]
    assert (states[0], states[2], shop.books[handle.id]) == ("stuck", "undone", [100, -30, *ONCE])


@pytest.mark.release
async def test_ledger_outage_during_the_comparison_only_delays_the_call(
    app: App, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop, list_effects, interrupted = Shop(app), Ledger.list_workflow_effects, set[str]()

    async def fail_first_attempts(*args: Any, **options: Any) -> Any:
        if activity.info().attempt == 1:
            interrupted.add(activity.info().activity_type)
            raise LedgerUnavailable("the database is restarting")
        return await list_effects(*args, **options)

    monkeypatch.setattr(Ledger, "list_workflow_effects", fail_first_attempts)
    await shop.check({"outage": (shop.script("undone charge", (":7",), commit=True), "refunded", TWICE)})
    assert interrupted == {"charge.undo", "refund.step"}


@pytest.mark.parametrize("has_lookup", [False, pytest.param(True, marks=pytest.mark.release)])
async def test_undo_of_a_turn_that_would_need_an_operator_is_rejected(app: App, *, has_lookup: bool) -> None:
    shop = Shop(app, has_lookup=has_lookup)
    cases = {
        "dry run": (shop.chat("charge", "refund", "dry run"), "ready" if has_lookup else "rejected", ONCE),
        "part": (shop.chat("charge", "refund part", "undo"), "rejected", [100, -30]),
    }
    await shop.check(cases)
