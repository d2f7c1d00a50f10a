"""An operator who types the wrong command in an outage is given one that works."""

import asyncio
import shlex
from collections.abc import AsyncIterator
from datetime import timedelta
from types import SimpleNamespace

import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import Applied, Saga, undoable
from rescind._operator._bulk_retry import count_errors
from rescind.cli import _step_decision
from rescind.console._backend import Backend
from rescind.ledger import Ledger, install
from rescind.reconciliation import Pace
from tests.rescind.adapters.steps.app import SECOND, App, call, get_outcome, retries
from tests.rescind.alerts.pager import Pager
from tests.rescind.cli.views import Views
from tests.rescind.console.site import connect_to, find_link, open_client, run_console
from tests.rescind.namespaces import new_namespace
from tests.rescind.sagas import Handle, eventually
from tests.support.application import LEDGER_LOGIN
from tests.support.commands import point_at
from tests.support.databases import create_database

DOWN, BOOKS = set[str](), list[str]()


def book(entry: str) -> None:
    if entry in DOWN:
        raise ApplicationError(f"cannot {entry}", type="Closed", non_retryable=True)
    BOOKS.append(entry)


@activity.defn
async def charge_rent(order: str) -> None:
    book(f"charge {order}")


@activity.defn
async def refund_rent(order: str) -> None:
    book(f"refund {order}")


@activity.defn
async def pay_owner(order: str) -> None:
    book(f"pay {order}")


@activity.defn
async def recall_payout(order: str) -> None:
    book(f"recall {order}")


async def find_payout(order: str) -> bool | Applied[bool] | None:
    if f"pending {order}" in BOOKS:
        return Applied(result=True, partial=True)
    return f"pay {order}" in BOOKS or None


undoable(
    charge_rent,
    undo=refund_rent,
    max_provider_delay=SECOND / 5,
    idempotent=True,
    undo_idempotent=True,
    creates=True,
)
undoable(
    pay_owner,
    undo=recall_payout,
    lookup=find_payout,
    rejected=["Closed"],
    max_provider_delay=SECOND / 5,
    idempotent=False,
    lookup_by_key=False,
    creates=True,
)


@pytest.fixture(scope="module")
async def views(stack_environment: dict[str, str]) -> AsyncIterator[Views]:
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    address, inbox = stack_environment["TEMPORAL_ADDRESS"], Pager()
    app = App(address, await new_namespace(address, "rent"), dsn)
    activities, pace = (
        (charge_rent, refund_rent, pay_owner, recall_payout),
        Pace(retries=(timedelta(days=1),)),
    )
    with point_at(address, app.namespace, dsn):
        async with (
            app.serve(*activities, cache=100, operations=True, alerts=[inbox], pace=pace),
            Ledger(dsn, connections=2) as ledger,
            run_console(Backend(connect_to(app.client), dsn, app.namespace)) as config,
            open_client(config.url) as web,
        ):
            yield Views(app, ledger, web, inbox)


async def fail_rental(views: Views, verb: str, order: str) -> Handle:
    """Start a saga whose `charge` or `refund` fails, or whose `pay` fails past the pivot."""
    DOWN.add(f"{verb} {order}")

    async def body() -> None:
        async with Saga(pivot=charge_rent if verb == "pay" else None) as saga:
            await call(charge_rent, order, retry_policy=retries(1))
            if verb == "refund":
                raise ApplicationError("no van is left")
            await call(pay_owner, order)
            await saga.commit()

    handle = await views.app.start(body)
    await eventually(lambda: any(handle.id in alert.text for alert in views.inbox.alerts))
    return handle


async def suggest(views: Views, *words: str, code: int = 2) -> list[list[str]]:
    result = await views.run(*words)
    assert result.code == code, result
    lines = (result.out + result.err).splitlines()
    return [shlex.split(line)[1:] for line in lines if line.startswith("  rescind ")]


async def test_wrong_commands_lead_to_the_end_of_an_outage(views: Views) -> None:
    failures = (("refund", "r-1"), ("refund", "r-2"), ("refund", "r-3"), ("pay", "r-4"))
    stuck, *_, waiting = await asyncio.gather(*(fail_rental(views, *each) for each in failures))
    DOWN.clear()
    retry, resume = ["retry", "--tool", "charge_rent"], ["resume", "--tool", "pay_owner"]
    for verb in ("retry", "resume"):
        assert await suggest(views, verb, "--tool", "refund_rent", "--yes") == [retry]
        assert await suggest(views, verb, "--tool", "RecallPayout") == [resume]
    for verb in ("list", "unresolved"):
        assert await suggest(views, verb, "--tool", "refund_rent") == [[verb, "--tool", "charge_rent"]]
    assert await suggest(views, "resume", "--tool", "charge_rent", code=0) == [retry]
    assert await suggest(views, "retry", "--tool", "pay_owner", code=0) == [resume]
    for step in ((), ("pay_owner#1",)):
        assert "resume" in [words[0] for words in await suggest(views, "retry", waiting.id, *step)]
    one, _ = await suggest(views, "retry", stuck.id)
    assert one in await suggest(views, "resume", stuck.id)
    assert one in await suggest(views, "retry", stuck.id, "refund_rent")

    page = await views.web.get("/saga", params={"id": stuck.id})
    incident = await views.web.get(find_link(page, "2 other sagas have this problem"))
    skipping = await views.web.get(find_link(incident, "Retry all…"))
    preview = (await views.web.get(find_link(skipping, "include refused undos"))).text
    assert "refund_rent" in preview.partition("<h1>")[2].partition("</h1>")[0]
    assert preview.count("cannot refund") == 1
    assert [entry for entry in BOOKS if not entry.startswith("charge")] == []

    for words in (one, [*retry, "--include-refused", "--yes"], [*resume, "--yes"]):
        assert (await views.run(*words)).code == 0
    assert await get_outcome(waiting) is None
    assert [BOOKS.count(" ".join(each)) for each in failures] == [1] * 4
    assert await suggest(views, "retry", "--tool", "refund_rent") == [retry]


async def test_step_that_returns_none_is_confirmed_without_a_result(
    views: Views, monkeypatch: pytest.MonkeyPatch
) -> None:
    in_doubt, waiting = await asyncio.gather(
        fail_rental(views, "charge", "n-1"), fail_rental(views, "pay", "n-2")
    )
    first, second = [
        next(words for words in await suggest(views, "confirm", handle.id) if words[0] == "confirm")
        for handle in (in_doubt, waiting)
    ]
    assert "--result" not in first + second
    assert ((await views.run(*first)).code, BOOKS.count("refund n-1")) == (0, 1)
    BOOKS.append("pending n-2")  # the workflow must not go on as if this were paid
    assert (await views.run(*second)).code == 2
    BOOKS.remove("pending n-2")
    with monkeypatch.context() as patch:  # the lookup disagrees, so a terminal asks first
        terminal, questions = SimpleNamespace(isatty=lambda: True), []
        patch.setattr(_step_decision, "sys", SimpleNamespace(stdin=terminal, stdout=terminal))
        patch.setattr("rescind.cli._confirmation.sys", SimpleNamespace(stdin=terminal))
        patch.setattr("typer.confirm", lambda question, **_: questions.append(question))
        assert ((await views.run(*second)).code, len(questions)) == (2, 1)
    assert (await views.run(*second)).code == 3
    assert (await get_outcome(waiting), "pay n-2" in BOOKS) == (None, False)


def test_errors_are_counted_by_type_or_else_without_their_ids() -> None:
    errors = [
        "HTTPStatusError: 503 for /refunds/anna",
        "all 5 attempts failed, the last with HTTPStatusError: 502 for /refunds/ben",
        "the lookup failed: HTTPStatusError: 503 for /charges/carl",
        "ch_1a: already disputed",
        "ch_2b: already disputed",
        "all 5 attempts failed, the last with ApplicationError: Closed: anna has left",
        "Closed: ben has left",
        "ApplicationError: the account is closed",
        "ApplicationError: the card has expired",
    ]
    counts = count_errors([SimpleNamespace(error=error) for error in errors])
    assert [count for _, count in counts] == [3, 2, 2, 1, 1]
