"""An operator does the work of a step past the pivot, with `hold` and `confirm`."""

import asyncio
import uuid
from collections.abc import AsyncIterator
from contextlib import nullcontext
from dataclasses import dataclass, field
from datetime import timedelta
from types import SimpleNamespace
from typing import Any

import pytest
from temporalio import activity
from temporalio.client import WorkflowUpdateFailedError
from temporalio.exceptions import ActivityError, ApplicationError

from rescind import Saga, idempotency_key, undoable
from rescind._core.protocol._system_workflows import reconciliation_id
from rescind.cli import _step_decision
from rescind.ledger import Ledger, install
from rescind.reconciliation import Alert
from tests.rescind.adapters.steps.app import SECOND, App, call, get_outcome, pause, retries
from tests.rescind.alerts.pager import Pager
from tests.rescind.cli.views import Views
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import Handle, eventually, until
from tests.support.application import LEDGER_LOGIN
from tests.support.commands import point_at
from tests.support.databases import create_database

pytestmark = pytest.mark.ci

HOUR = timedelta(hours=1)
BY_HAND = ("--result", '"by hand"')


@dataclass
class Post:
    """The provider's books for one order. A call waits for `answers`, acts if it `sells`, and raises any `error`."""

    error: str | Exception | None = "Unavailable"
    sells: bool = False
    calls: int = 0
    stamps: set[str] = field(default_factory=set)
    answers: asyncio.Event | None = None


POSTS: dict[str, Post] = {}


@activity.defn
async def take_fee(order: str) -> None: ...


@activity.defn
async def void_sale(order: str) -> None:
    POSTS[order].stamps.add("voided")


@activity.defn
async def buy_stamp(order: str) -> str:
    post = POSTS[order]
    post.calls += 1
    if post.answers:
        await post.answers.wait()
    if post.sells:
        post.stamps.add(idempotency_key())
    if isinstance(post.error, Exception):
        raise post.error
    if post.error:
        raise ApplicationError("the post office has failed", type=post.error)
    return "stamp"


@activity.defn
async def buy_blind(order: str) -> str:
    return await buy_stamp(order)


async def find_stamp(order: str) -> str | None:
    return "stamp" if idempotency_key() in POSTS[order].stamps else None


for each, lookup in ((take_fee, None), (buy_stamp, find_stamp), (buy_blind, None)):
    undoable(
        each,
        undo=void_sale,
        lookup=lookup,
        lookup_by_key=bool(lookup),
        creates=True,
        idempotent=True,
        undo_idempotent=True,
        refused=["Unavailable"],
        max_provider_delay=SECOND / 5,
    )


@pytest.fixture(scope="module")
async def views(stack_environment: dict[str, str]) -> AsyncIterator[Views]:
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    address, inbox = stack_environment["TEMPORAL_ADDRESS"], Pager()
    app = App(address, await new_namespace(address, "manual"), dsn)
    with point_at(address, app.namespace, dsn):
        async with (
            app.serve(take_fee, void_sale, buy_stamp, buy_blind, cache=100, operations=True, alerts=[inbox]),
            Ledger(dsn, connections=2) as ledger,
        ):
            yield Views(app, ledger, None, inbox)


@dataclass
class Letter:
    """A saga whose second step is retried after an hour. It returns that step's result, or "fallback"."""

    views: Views
    handle: Handle
    step: str

    @classmethod
    async def start(
        cls,
        views: Views,
        post: Post,
        step: Any = buy_stamp,
        *,
        attempts: int = 0,
        within: timedelta = HOUR,
        is_optional: bool = False,
    ) -> Letter:
        POSTS[order := uuid.uuid4().hex] = post

        async def body() -> str:
            async with Saga(pivot=take_fee, approval_within=within) as saga:
                await call(take_fee, order)
                try:
                    async with saga.savepoint() if is_optional else nullcontext():
                        result = await call(
                            step, order, retry_policy=retries(attempts, initial_interval=HOUR)
                        )
                except ActivityError:
                    result = "fallback"
                await saga.commit()
            return result

        handle = await views.app.start(body)
        await eventually(lambda: post.calls)
        return cls(views, handle, f"{step.__name__}#1")

    async def run(self, verb: str, *options: str) -> int:
        step = ("--step", self.step) if verb in ("approve", "reject") else (self.step,)
        return (await self.views.run(verb, self.handle.id, *step, *options)).code

    async def is_held(self) -> bool:
        [saga] = await self.views.ledger.sagas_of(self.handle.id)
        return (await self.views.ledger.show(saga.id)).effects[-1].hold is not None

    def list_alerts(self) -> list[Alert]:
        return [each for each in self.views.inbox.alerts if self.handle.id in each.text and each.total]

    @property
    def reconciliation(self) -> Handle:
        saga = f"{self.handle.id}/{self.handle.first_execution_run_id}"
        return self.views.app.client.get_workflow_handle(reconciliation_id(saga))


async def test_retrying_step_is_done_by_hand_and_the_disagreement_stays_visible(views, monkeypatch):
    letter = await Letter.start(views, post := Post(error="Lost"), within=SECOND / 100)
    assert (await letter.run("confirm", *BY_HAND), await letter.run("hold", "--for", "30m")) == (2, 0)
    post.error, post.sells = None, True
    assert (await letter.run("approve"), await letter.run("confirm", "--result", '"RESULT"')) == (2, 2)
    with pytest.raises(WorkflowUpdateFailedError):
        await letter.reconciliation.execute_update(
            "confirm", {"step": letter.step, "who": "anna", "result": "RESULT"}
        )
    with monkeypatch.context() as patch:
        terminal, questions = SimpleNamespace(isatty=lambda: True), []
        patch.setattr(_step_decision, "sys", SimpleNamespace(stdin=terminal, stdout=terminal))
        patch.setattr("rescind.cli._confirmation.sys", SimpleNamespace(stdin=terminal))
        patch.setattr("typer.confirm", lambda question, **_: questions.append(question))
        assert (await letter.run("confirm", *BY_HAND), len(questions)) == (2, 1)

    assert await letter.run("confirm", *BY_HAND) == 3
    assert (await letter.handle.result(), post.calls, post.stamps) == ("by hand", 1, set())
    await letter.reconciliation.result()
    await eventually(letter.list_alerts)
    assert [bool(alert.effects) for alert in letter.list_alerts()] == [False]
    shown = await views.run("show", letter.handle.id)
    assert (shown.code, "disagreed" in shown.out) == (0, True)


@pytest.mark.parametrize(
    "error", [pytest.param(None, marks=pytest.mark.release), pytest.param(ConnectionResetError(), id="Lost")]
)
async def test_hold_fails_if_the_attempt_in_flight_takes_effect(views, error):
    letter = await Letter.start(views, post := Post(error, sells=True, answers=asyncio.Event()))
    hold = asyncio.create_task(letter.run("hold", "--for", "30m"))
    await until(letter.is_held)
    post.answers.set()
    assert (await hold, await letter.handle.result(), post.calls, letter.list_alerts()) == (3, "stamp", 1, [])


@pytest.mark.release
async def test_last_attempt_that_fails_during_a_hold_starts_no_fallback(views):
    letter = await Letter.start(views, post := Post(answers=asyncio.Event()), attempts=1, within=SECOND / 100)
    hold = asyncio.create_task(letter.run("hold", "--for", "30m"))
    await until(letter.is_held)
    post.answers.set()
    assert (await hold, await letter.run("confirm", *BY_HAND), await letter.handle.result()) == (
        0,
        3,
        "by hand",
    )


@pytest.mark.parametrize("durations", [["2s"], pytest.param(["30m", "0"], marks=pytest.mark.release)])
async def test_end_of_a_hold_alerts_and_restarts_nothing(views, durations):
    letter = await Letter.start(views, post := Post())
    for duration in durations:
        await letter.run("hold", "--for", duration)
    post.error, post.sells = None, True
    await eventually(letter.list_alerts)
    assert (await letter.is_held(), post.calls) == (False, 1)

    async def is_approved() -> bool:
        return await letter.run("approve") == 0

    await until(is_approved)
    assert (await letter.handle.result(), len(post.stamps), len(letter.list_alerts())) == ("stamp", 1, 1)


@pytest.mark.release
@pytest.mark.parametrize("result", ["by hand", "stamp"])
async def test_unfinished_saga_is_resumed_only_after_its_hold(views, result):
    letter = await Letter.start(views, post := Post())
    assert await letter.run("hold", "--for", "30m") == 0
    await letter.handle.terminate()
    post.error, post.sells = None, True
    assert (await views.run("resume", letter.handle.id, "--yes")).code == 2
    await (letter.run("confirm", *BY_HAND) if result == "by hand" else letter.run("hold", "--for", "1s"))

    async def has_ended() -> bool:
        return not await letter.is_held()

    await until(has_ended)
    if result == "stamp":  # the operator may have done the work during the hold
        assert (await views.run("resume", letter.handle.id, "--yes")).code == 2
    await views.run_on_terminal("resume", letter.handle.id)
    resumed = views.app.client.get_workflow_handle(letter.handle.id)
    assert (await resumed.result(), len(post.stamps)) == (result, result == "stamp")


@pytest.mark.release
async def test_step_without_a_lookup_is_held_in_doubt(views):
    letter = await Letter.start(views, post := Post(error="Lost"), buy_blind)
    codes = [
        await letter.run("hold", "--for", "30m"),
        await letter.run("absent"),
        await letter.run("confirm", *BY_HAND),
    ]
    assert (codes, await letter.handle.result(), post.calls, letter.list_alerts()) == (
        [3, 0, 0],
        "by hand",
        1,
        [],
    )


async def test_step_in_a_savepoint_cannot_be_held(views):
    letter = await Letter.start(views, post := Post(None, answers=asyncio.Event()), is_optional=True)
    assert await letter.run("hold", "--for", "30m") == 2
    post.answers.set()
    assert await letter.handle.result() == "stamp"


@pytest.mark.release
async def test_workflow_that_stops_waiting_for_a_held_step_causes_an_alert(views):
    POSTS["impatient"] = post = Post()

    async def body() -> None:
        async with Saga(pivot=take_fee) as saga:
            await call(take_fee, "impatient")
            step = call(buy_stamp, "impatient", retry_policy=retries(1))
            await pause()
            step.cancel()
            await asyncio.gather(step, return_exceptions=True)
            await saga.commit()

    letter = Letter(views, await views.app.start_paused(body), "buy_stamp#1")
    await eventually(letter.list_alerts)
    assert await letter.run("hold", "--for", "30m") == 0
    await letter.handle.signal("resume")
    await eventually(lambda: any(alert.questions for alert in letter.list_alerts()))
    assert (await get_outcome(letter.handle), await letter.is_held(), post.calls) == (None, False, 1)
