"""A compensation whose outcome is unknown is repeated only on a declaration, on a read, or by an operator."""

from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import idempotency_key, undoable, undoable_remote
from rescind._core._timings import TIMINGS
from rescind._core.own_undo._explicit_undo import ExplicitUndoCalls
from rescind._core.protocol._system_workflows import reconciliation_id
from rescind.ledger import Ledger
from rescind.reconciliation import Pace
from tests.rescind.adapters.steps.app import SECOND, App, call, get_outcome, in_saga
from tests.rescind.alerts.pager import Pager
from tests.rescind.sagas import Handle, Sagas, eventually

PACE = Pace(alerts=(SECOND, SECOND), retries=(SECOND / 10,), retry_every=SECOND / 2)
"""An automatic retry is due before each reminder."""


class Shop:
    """Each refund takes the next fault from the script. Plain `refund` books a repeat too."""

    def __init__(self, *script: str) -> None:
        self.script, self.books, self.refund_calls = list(script), list[int](), 0
        self.keys, self.pager = set[str](), Pager()

    @activity.defn
    async def charge(self, order: str) -> str:
        if self.add_key(idempotency_key()):
            self.books.append(30)
        return f"payment-{order}"

    @activity.defn
    async def refund(self, order: str) -> str:
        return self.book_refund(is_new=True)

    @activity.defn(name="refund")
    async def refund_once_per_key(self, order: str) -> str:
        return self.book_refund(is_new=self.add_key(idempotency_key()))

    @activity.defn(name="refund")
    async def refund_once_per_order(self, order: str) -> str:
        return self.book_refund(is_new=sum(self.books) > 0)

    @activity.defn
    async def find(self, order: str) -> str | None:
        return f"payment-{order}" if sum(self.books) else None

    async def read_balance(self) -> int:
        return sum(self.books)

    def add_key(self, key: str) -> bool:
        """Remember an idempotency key, and return whether it is new."""
        is_new = key not in self.keys
        self.keys.add(key)
        return is_new

    def book_refund(self, *, is_new: bool) -> str:
        self.refund_calls += 1
        fault = self.script.pop(0) if self.script else ""
        if fault == "declined":
            raise ApplicationError(fault, non_retryable=True)
        if is_new and fault != "request lost":
            self.books.append(-30)
        if fault:
            raise ConnectionError(fault)
        return "refunded"

    def serve(self, app: App, declare: Any, refund: str = "refund", **options: Any) -> Any:
        undo = getattr(self, refund)
        if declare is undoable_remote:
            undoable_remote("charge", undo="refund", parameters=["order"], **{"idempotent": False} | options)
        else:
            undoable(self.charge, undo=undo, **{"idempotent": False} | options)
        settings = {"operations": True, "alerts": [self.pager], "pace": PACE, "cache": 10}
        return app.serve(self.charge, undo, self.find, **settings)

    def count_alerts(self, handle: Handle) -> int:
        return sum(bool(alert.number) and handle.id in alert.text for alert in self.pager.alerts)


def charge() -> Any:
    return call("charge", workflow.info().workflow_id, schedule_to_close_timeout=60 * SECOND)


def start_rollback(app: App) -> Any:
    return app.start(in_saga(charge, fail=True))


def start_own_refund(app: App, **options: Any) -> Any:
    async def body() -> str | None:
        await charge()
        return await call("refund", workflow.info().workflow_id, **options)

    return app.start(in_saga(body))


async def read_state(app: App, ledger: Ledger, handle: Handle) -> str:
    [state] = await Sagas(app.client, ledger, app.queue).states(handle)
    return state


async def decide(app: App, handle: Handle, action: str) -> None:
    saga = f"{handle.id}/{handle.first_execution_run_id}"
    decision = {"step": "charge#1", "who": "ada", "note": "checked with the provider"}
    await app.client.get_workflow_handle(reconciliation_id(saga)).execute_update(action, decision)


UNREPEATABLE = {"undo_idempotent": False, "creates": True}
STEPS = [
    pytest.param(undoable, start_rollback, id="local"),
    pytest.param(undoable_remote, start_rollback, id="remote"),
    pytest.param(undoable, start_own_refund, id="own call"),
]


@pytest.mark.parametrize(("declare", "start"), STEPS)
async def test_refund_whose_response_is_lost_is_stuck_and_not_repeated(
    app: App, ledger: Ledger, declare: Any, start: Any
) -> None:
    shop = Shop("response lost")
    async with shop.serve(app, declare, **UNREPEATABLE):
        handle = await start(app)
        assert await get_outcome(handle) == "UndoIncomplete"
        await eventually(lambda: shop.count_alerts(handle) == 3)
        assert not (await app.undo(handle)).is_fully_undone
        assert (await read_state(app, ledger, handle), shop.books) == ("stuck", [30, -30])
        await decide(app, handle, "resolve")
    assert shop.refund_calls == 1


@pytest.mark.parametrize(("declare", "start"), STEPS)
async def test_each_retry_by_an_operator_makes_one_more_call(
    app: App, ledger: Ledger, declare: Any, start: Any
) -> None:
    shop = Shop("request lost", "request lost")
    async with shop.serve(app, declare, **UNREPEATABLE):
        handle = await start(app)
        await eventually(lambda: shop.pager.was_alerted(handle))
        for calls, state in ((2, "stuck"), (3, "undone")):
            await decide(app, handle, "retry")
            assert (shop.refund_calls, await read_state(app, ledger, handle)) == (calls, state)
    assert shop.books == [30, -30]


async def assert_quiet(app: App, shop: Shop, handle: Handle) -> None:
    """Wait for the alert about a later saga, by which time one about this saga would have arrived."""
    shop.script = ["declined"]
    later = await start_rollback(app)
    await eventually(lambda: shop.pager.was_alerted(later))
    assert not shop.pager.was_alerted(handle)
    await decide(app, later, "waive")  # its reconciliation would otherwise go on retrying


LOOKUP = {"lookup": Shop.find, "lookup_by_key": False, "creates": True}
STATE = {"state": Shop.read_balance, "acts_on": ("orders/{order}",)}


@pytest.mark.parametrize(
    ("declare", "refund", "options"),
    [
        (undoable, "refund_once_per_key", {"idempotent": True}),
        (undoable, "refund_once_per_order", {"undo_idempotent": True}),
        (undoable_remote, "refund_once_per_order", {"undo_idempotent": True}),
    ],
    ids=["keyed", "stated", "stated and remote"],
)
async def test_repeatable_refund_is_repeated_without_an_alert(
    app: App, declare: Any, refund: str, options: dict[str, Any]
) -> None:
    shop = Shop("response lost")
    async with shop.serve(app, declare, refund, creates=True, **options):
        handle = await start_rollback(app)
        assert (await get_outcome(handle), shop.refund_calls, shop.books) == ("Later", 2, [30, -30])
        await assert_quiet(app, shop, handle)


@pytest.mark.parametrize("read", [LOOKUP, STATE], ids=["lookup", "state"])
async def test_own_refund_is_repeated_without_an_alert_if_a_read_shows_the_payment(
    app: App, read: Any
) -> None:
    shop = Shop("request lost")
    async with shop.serve(app, undoable, **read):
        handle = await start_own_refund(app)
        assert (await get_outcome(handle), shop.refund_calls, shop.books) == ("refunded", 2, [30, -30])
        await assert_quiet(app, shop, handle)


async def test_own_refund_is_not_repeated_if_the_state_is_restored(app: App) -> None:
    shop = Shop("response lost")
    async with shop.serve(app, undoable, **STATE):
        handle = await start_own_refund(app)
        assert (await get_outcome(handle), shop.refund_calls, shop.books) == (None, 1, [30, -30])
        await assert_quiet(app, shop, handle)


async def test_own_refund_alerts_and_is_not_repeated_if_the_lookup_misses_the_payment(app: App) -> None:
    """Unlike `state`, a lookup sees only one write, so the refund may have stopped halfway."""
    shop = Shop("response lost")
    async with shop.serve(app, undoable, **LOOKUP):
        handle = await start_own_refund(app)
        assert (await get_outcome(handle), shop.refund_calls, shop.books) == (None, 1, [30, -30])
        await eventually(lambda: shop.pager.was_alerted(handle))


async def test_own_refund_is_repeated_within_a_timeout_below_the_providers_delay(
    app: App, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The repeat waits for half of the timeout. The test skips that wait, and no other."""
    create = ExplicitUndoCalls.__init__

    def skip_half_of_timeout(calls: ExplicitUndoCalls, *args: Any, **options: Any) -> None:
        create(calls, *args, **options)
        calls.max_repeat_delay -= 250

    monkeypatch.setattr(ExplicitUndoCalls, "__init__", skip_half_of_timeout)
    monkeypatch.setattr(TIMINGS, "default_provider_delay_seconds", 600)
    shop = Shop("request lost")
    async with shop.serve(app, undoable, **LOOKUP):
        handle = await start_own_refund(app, schedule_to_close_timeout=501 * SECOND)
        assert (await get_outcome(handle), shop.refund_calls, shop.books) == ("refunded", 2, [30, -30])
