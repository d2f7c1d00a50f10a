"""An operator corrects a decision or holds a step, with a provider whose refunds are not idempotent."""

import asyncio
import html
import json
import re
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest
from temporalio import activity
from temporalio.client import WorkflowUpdateFailedError

from rescind import Retries, idempotency_key, undoable
from rescind._core.alerts._models import format_saga_path
from rescind._core.protocol._status import SagaStatus
from rescind._operator._submit import _start_decision_update
from rescind.cli._app import app as rescind
from rescind.console._backend import Backend
from rescind.ledger import Ledger, install
from rescind.reconciliation import Action
from rescind.recovery import UndoSagaInput, start_undo
from tests.rescind.adapters.steps.app import App, call, get_outcome, retries
from tests.rescind.alerts.pager import Pager
from tests.rescind.cli.views import Case, Views, case
from tests.rescind.console.site import connect_to, find_link, open_client, read_notice, run_console, submit
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import eventually, until
from tests.support.application import LEDGER_LOGIN
from tests.support.commands import invoke, point_at
from tests.support.databases import create_database

pytestmark = pytest.mark.release

__all__ = ["case"]

CHARGE, BOOK = "debit_guest#1", "book_table#1"
PAYMENTS = dict[str, str]()
REFUNDS = Counter[str]()
FAULTS = dict[str, str]()
"""What the refund of an order does instead: `decline`, `fail`, or `wait` until the entry is removed. With `half`,
it closes the payment and then fails to return the money."""
CANCELLED = list[str]()


class DeclinedError(Exception):
    """The provider refuses for good."""


@activity.defn
async def debit_guest(order: str) -> str:
    PAYMENTS[order] = idempotency_key()
    return idempotency_key()


async def find_debit(order: str) -> str | None:
    return PAYMENTS.get(order)


@activity.defn
async def credit(order: str) -> None:
    if FAULTS.get(order) in ("decline", "fail"):
        raise DeclinedError("blocked") if FAULTS[order] == "decline" else ConnectionError("down")
    if FAULTS.get(order) == "half":
        PAYMENTS.pop(order, None)
        raise ConnectionError("down")
    REFUNDS[order] += 1
    await eventually(lambda: order not in FAULTS, within=600)
    PAYMENTS.pop(order, None)


@dataclass
class Booking:
    """A result with fields of two types."""

    reference: str
    guests: int


@activity.defn
async def book_table(name: str) -> Booking:
    raise ConnectionError("the response was lost")


@activity.defn
async def cancel_table(booking: Booking) -> None:
    if booking != Booking("007", 2):
        raise DeclinedError("no such booking")
    CANCELLED.append(booking.reference)


undoable(
    debit_guest,
    undo=credit,
    undo_args=lambda args, _: [args.order],
    lookup=find_debit,
    idempotent=True,
    rejected=[DeclinedError],
    undo_retries=Retries(tries=10_000),
    lookup_by_key=False,
    creates=True,
)
undoable(
    book_table,
    undo=cancel_table,
    idempotent=False,
    rejected=[DeclinedError],
    undo_idempotent=True,
    creates=True,
)


@pytest.fixture(scope="module")
async def views(stack_environment: dict[str, str]) -> AsyncIterator[Views]:
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    address, inbox = stack_environment["TEMPORAL_ADDRESS"], Pager()
    app = App(address, await new_namespace(address, "corrections"), dsn)
    with point_at(address, app.namespace, dsn):
        async with (
            app.serve(debit_guest, credit, book_table, cancel_table, operations=True, alerts=[inbox]),
            Ledger(dsn, connections=2) as ledger,
            run_console(Backend(connect_to(app.client), dsn, app.namespace)) as console,
            open_client(console.url) as web,
        ):
            yield Views(app, ledger, web, inbox)


async def start_order(case: Case, fault: str, *, fail: bool = True) -> str:
    FAULTS[order := case.world.name] = fault
    await case.start(lambda: call(debit_guest, order), fail=fail)
    return order


async def get_page_path(case: Case) -> str:
    return format_saga_path((await case.views.ledger.sagas_of(case.handle.id))[0].id)


async def is_listed(case: Case) -> bool:
    listed = await case.views.run("unresolved", "--check")
    assert (listed.code == 3) is ("No unresolved steps" not in listed.out)
    assert (case.handle.id in (await case.views.web.get("/")).text) is (case.handle.id in listed.out)
    return case.handle.id in listed.out


async def find_holder_in_lists(views: Views, who: str) -> list[bool]:
    return [who in (await views.run("list")).out, who in (await views.web.get("/sagas")).text]


@pytest.mark.parametrize("was_refunded", [False, True], ids=["mistaken", "lookup-lagged"])
async def test_disputed_resolve_stays_listed_until_the_payment_is_refunded_once(
    case: Case, was_refunded: bool
) -> None:
    order = await start_order(case, "decline")
    await case.expect_alert(SagaStatus.NEEDS_A_PERSON)

    await case.run("resolve", CHARGE, "--note", "refunded by hand", code=3)

    assert (await case.expect(SagaStatus.NOT_CLEAN))["steps"][0]["is_disputed"]
    assert await is_listed(case)
    await case.expect_alert(SagaStatus.NOT_CLEAN)
    assert [each.closed for each in case.views.inbox.alerts if case.handle.id in each.text][-1] == []
    del FAULTS[order]
    if was_refunded:
        del PAYMENTS[order]
    await case.run("retry", CHARGE)
    await case.expect(SagaStatus.UNDONE)
    assert (order in PAYMENTS, REFUNDS[order], await is_listed(case)) == (False, not was_refunded, False)


@pytest.mark.parametrize("is_committed", [False, True])
async def test_undo_of_the_whole_saga_does_not_repeat_a_disputed_manual_refund(
    case: Case, is_committed: bool
) -> None:
    order = await start_order(case, "decline", fail=not is_committed)
    if is_committed:
        await case.handle.result()
        await case.run("undo", "--step", CHARGE, "--yes", code=3)
    else:
        await case.expect_alert(SagaStatus.NEEDS_A_PERSON)
    await case.run("resolve", CHARGE, "--note", "refunded by bank transfer", code=3)
    del FAULTS[order]

    await case.run("undo", "--yes", code=3)
    saga = f"{case.handle.id}/{case.handle.first_execution_run_id}"
    request = UndoSagaInput(saga=saga, who="shop", why="cancelled again", committed=True)
    report = await (await start_undo(case.views.app.client, request, join=False)).result()

    assert (report.is_fully_undone, report.status) == (False, SagaStatus.NOT_CLEAN)
    assert (REFUNDS[order], await is_listed(case)) == (0, True)


async def start_half_refunded_order(case: Case) -> str:
    order = await start_order(case, "half")
    assert await get_outcome(case.handle) == "ApplicationError"
    await eventually(lambda: case.views.inbox.was_alerted(case.handle))
    await case.expect(SagaStatus.UNDONE, "unverified")
    assert await is_listed(case)
    return order


async def test_unrepeated_undo_alerts_once_and_only_a_warned_retry_repeats_it(case: Case) -> None:
    order, views = await start_half_refunded_order(case), case.views
    await case.run("retry", CHARGE, "--yes", code=3)  # the provider is still down
    del FAULTS[order]
    words = ("retry", case.handle.id, CHARGE)

    await views.sweep()
    await views.run("retry", "--tool", "debit_guest", "--yes")
    await views.run("undo", case.handle.id, "--yes")
    await asyncio.to_thread(invoke, rescind, *words, stdin="n\n", is_terminal=True, has_screen=True)
    view = await views.ledger.show((await views.ledger.sagas_of(case.handle.id))[0].id)
    late_bulk_retry = await _start_decision_update(
        views.app.client, view, Action.RETRY, {"step": CHARGE, "who": "cron"}
    )
    with pytest.raises(WorkflowUpdateFailedError):
        await late_bulk_retry.result()
    assert (REFUNDS[order], await is_listed(case)) == (0, True)

    assert (await views.run(*words)).code == 2
    retried = await views.run(*words, "--yes")

    assert (retried.code, "twice" in retried.err) == (0, True), retried.out
    assert (REFUNDS[order], await is_listed(case)) == (1, False)
    assert len([each for each in views.inbox.alerts if each.number and case.handle.id in each.text]) == 1


@pytest.mark.parametrize(("action", "refunds"), [("retry", 1), ("resolve", 0), ("waive", 0)])
async def test_console_closes_an_unrepeated_undo(case: Case, action: str, refunds: int) -> None:
    order, web = await start_half_refunded_order(case), case.views.web
    del FAULTS[order]

    await submit(web, await web.get(await get_page_path(case)), action=action, who="cleo", note="checked")

    await case.expect(SagaStatus.NOT_CLEAN if action == "waive" else SagaStatus.UNDONE)
    assert (REFUNDS[order], await is_listed(case)) == (refunds, False)


async def test_show_gives_the_cause_and_commands_of_the_alert(case: Case) -> None:
    await start_order(case, "decline")
    await case.expect_alert(SagaStatus.NEEDS_A_PERSON)
    [line] = next(alert.effects for alert in case.views.inbox.alerts if case.handle.id in alert.text)

    shown = " ".join((await case.run("show")).split())

    assert f"{CHARGE}: {line.how}" in shown
    commands = [each.strip() for each in line.to_do.splitlines() if each.startswith("  rescind ")]
    assert [each.split()[1] for each in commands if each in shown] == ["hold", "retry"]
    assert shown.index("rescind hold") < shown.index("rescind resolve") < shown.index("rescind waive")


async def test_undo_reopens_a_disputed_step_of_a_committed_saga_but_no_waived_one(case: Case) -> None:
    order = await start_order(case, "decline", fail=False)
    await case.handle.result()
    await case.run("undo", "--step", CHARGE, "--yes", code=3)
    await case.run("waive", CHARGE, "--note", "wrong order")
    await case.run("undo", "--yes")
    await case.run("retry", CHARGE, code=2)
    await case.run("reopen", CHARGE, "--note", "the waiver was a mistake")
    del FAULTS[order]
    await case.views.run("retry", "--tool", "debit_guest", "--yes")
    assert order in PAYMENTS
    await case.run("resolve", CHARGE, "--note", "and so is this", code=3)
    await case.expect(SagaStatus.NEEDS_A_PERSON)

    assert re.search(rf"{CHARGE} +disputed", await case.run("undo", "--step", CHARGE, "--yes"))

    await case.expect(SagaStatus.UNDONE, outcome="completed", code=0)
    assert (order in PAYMENTS, REFUNDS[order]) == (False, 1)


async def test_terminal_and_console_ask_before_a_resolve_that_the_lookup_contradicts(case: Case) -> None:
    await start_order(case, "decline")
    await case.expect_alert(SagaStatus.NEEDS_A_PERSON)
    web, words = case.views.web, ("resolve", case.handle.id, CHARGE, "--note", "done")

    declined = await asyncio.to_thread(
        invoke, rescind, *words, stdin="n\n", is_terminal=True, has_screen=True
    )
    asked = await submit(
        web, await web.get(await get_page_path(case)), action="resolve", who="cleo", note="done"
    )

    assert (declined.code, "still finds" in declined.out, "still finds" in asked.text) == (2, True, True)
    await case.expect(SagaStatus.NEEDS_A_PERSON)
    await submit(web, asked, who="cleo", note="done")
    await case.expect(SagaStatus.NOT_CLEAN)


async def test_resolve_with_redirected_output_does_not_wait_for_an_answer(case: Case) -> None:
    await start_order(case, "decline")
    await case.expect_alert(SagaStatus.NEEDS_A_PERSON)
    words = ("resolve", case.handle.id, CHARGE, "--note", "done")

    result = await asyncio.to_thread(invoke, rescind, *words, stdin="n\n", is_terminal=True)

    assert (result.code, "[y/N]" in result.out + result.err) == (3, False)
    await case.expect(SagaStatus.NOT_CLEAN)


async def test_mistaken_absent_and_mistyped_confirm_are_corrected_in_the_console(case: Case) -> None:
    await case.finish(lambda: call(book_table, "cleo", retry_policy=retries(1)))
    web, path = case.views.web, await get_page_path(case)
    assert '{"reference": "REFERENCE", "guests": GUESTS}' in (await case.views.run("unresolved")).out
    await case.run("absent", BOOK)

    form = await web.get(find_link(await web.get(path), f"Reopen {BOOK}"))
    page = await submit(web, form, who="cleo", note="the restaurant has it")
    for reference, tone in (("070", "warn"), ("007", "good")):
        page = await submit(
            web, page, action="confirm", who="cleo", **{"result.0": reference, "result.1": "2"}
        )
        assert read_notice(page)[0] == tone

    assert CANCELLED == ["007"]
    await case.expect(SagaStatus.UNDONE, "unverified")


async def test_held_step_is_not_undone_on_any_path_and_every_view_names_its_holder(case: Case) -> None:
    order, views = await start_order(case, "fail"), case.views

    async def is_being_retried() -> bool:
        sagas = await views.ledger.sagas_of(case.handle.id)
        return bool(sagas) and any(row.undo_try for row in (await views.ledger.show(sagas[0].id)).effects)

    await until(is_being_retried)
    await case.run("hold", CHARGE, "--for", "1h", "--who", "anna")
    del FAULTS[order]
    await case.expect_alert(SagaStatus.NEEDS_A_PERSON)
    await asyncio.wait([asyncio.ensure_future(case.handle.result())])

    await case.run("hold", CHARGE, "--for", "1h", "--who", "bert", code=2)
    await case.run("retry", CHARGE, code=2)
    texts = [
        next(alert.text for alert in views.inbox.alerts if case.handle.id in alert.text),
        (await views.run("retry", "--tool", "debit_guest", "--yes")).out,
        (await views.run("unresolved")).out,
        await case.run("undo", "--dry-run", code=3),
        await case.run("undo", "--yes", code=3),
        await case.run("show"),
        *[html.unescape((await views.web.get(path)).text) for path in ("/", await get_page_path(case))],
    ]
    card = texts[-1].partition(f"Decision on {CHARGE}")[2].partition("</section>")[0]
    assert card.count("held by anna") == 1
    await views.sweep()
    assert [text for text in texts if "held by anna until" not in text] == []
    assert (await case.expect(SagaStatus.NEEDS_A_PERSON))["steps"][0]["hold"]["who"] == "anna"
    assert await find_holder_in_lists(views, "anna") == [True, True]

    del PAYMENTS[order]  # refunded by hand, but not resolved
    await case.run("hold", CHARGE, "--for", "0")
    await case.expect(SagaStatus.UNDONE)
    assert REFUNDS[order] == 0
    assert await find_holder_in_lists(views, "anna") == [False, False]


async def test_hold_waits_for_the_attempt_in_flight_and_reports_that_it_came_too_late(case: Case) -> None:
    order = await start_order(case, "wait")
    await eventually(lambda: REFUNDS[order] == 1)

    holding = asyncio.ensure_future(case.run("hold", CHARGE, "--for", "1h", "--json", code=3))
    await case.expect_alert(SagaStatus.NEEDS_A_PERSON)
    assert not holding.done()
    del FAULTS[order]

    assert json.loads(await holding)["state"] == "undone"
    await case.expect(SagaStatus.UNDONE)


@pytest.mark.parametrize("duration", ["30", "-1m", "8d", "soon"])
async def test_hold_rejects_an_invalid_duration(views: Views, duration: str) -> None:
    assert (await views.run("hold", "order-1", CHARGE, f"--for={duration}")).code == 2
