"""A workflow's retry does not repeat a saga that an earlier attempt has committed, and refuses no other."""

import asyncio
from contextlib import suppress

import pytest
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga, SagaRefused, undoable
from rescind._core.ledger._client import Ledger
from rescind._core.protocol._locks import OnceInput
from rescind._core.worker.coordination import _lock_activities, _workflow_retries
from tests.rescind.adapters.steps.app import BODIES, RunBody, call, get_outcome, retries
from tests.rescind.sagas import Sagas, eventually

CRON = {"cron_schedule": "@every 1s", "retry_policy": retries(3)}


class Billing:
    """Keeps the books of all calls."""

    def __init__(self):
        self.books = []

    @activity.defn
    async def bill(self) -> None:
        self.books.append("bill")

    @activity.defn
    async def credit(self) -> None:
        self.books.append("credit")

    @activity.defn
    async def mail(self) -> None:
        self.books.append("mail")


def declare_billing():
    undoable(
        Billing.bill, undo=Billing.credit, idempotent=False, detect_conflicts=False, undoes_remainder=True
    )
    return Billing()


@pytest.fixture
async def books(app):
    billing = declare_billing()
    async with app.serve(billing.bill, billing.credit, billing.mail):
        yield billing.books


@pytest.fixture(params=["current worker", "worker that answers as for once=True"])
def any_worker(request, monkeypatch):
    check = _lock_activities._check_once

    def check_without_option(runtime, params):
        return check(runtime, OnceInput(**params.model_dump(exclude={"once"})))

    if request.param != "current worker":
        monkeypatch.setattr(_lock_activities, "_check_once", check_without_option)


async def do(word):
    if word == "fail":
        raise ApplicationError("the mail server is down", type="Down")
    if word == "mail":
        await call("mail")
    elif word == "try":
        with suppress(SagaRefused):
            await do("commit")
    elif word == "continue":
        workflow.continue_as_new("continued")
    else:
        options = {"repeat": {"once": False}, "other": {"key": "other"}}.get(word, {})
        async with Saga(**{"key": "invoice"} | options) as saga:
            await call("bill")
            await (do("fail") if word == "decline" else saga.commit())


def attempts(script):
    """Return a workflow whose attempts `|` separates. The last one is also that of all further attempts."""

    async def run():
        scripts = script.split("|")
        for word in scripts[min(workflow.info().attempt, len(scripts)) - 1].split():
            await do(word)

    return run


@pytest.mark.usefixtures("any_worker")
@pytest.mark.parametrize(
    ("script", "outcome", "expected"),
    [
        ("commit fail", "SagaRefused", "bill"),
        ("commit fail | fail | try other mail", None, "bill bill mail"),
        ("decline | commit", None, "bill credit bill"),
        ("repeat fail | repeat", None, "bill bill"),
    ],
)
async def test_retry_is_refused_only_the_saga_that_was_committed(app, books, script, outcome, expected):
    handle = await app.start(attempts(script), retry_policy=retries(3))
    assert (await get_outcome(handle), books) == (outcome, expected.split())


async def test_run_that_continues_a_retry_is_refused_too(app, books):
    async def run():
        is_continued = workflow.info().attempt == 1 and workflow.info().continued_run_id
        await attempts("commit" if is_continued else "commit fail | continue")()

    assert (await get_outcome(await app.start(run, retry_policy=retries(2))), books) == (
        "SagaRefused",
        ["bill"],
    )


@pytest.mark.usefixtures("any_worker")
async def test_retry_of_a_new_start_runs_the_saga_again(app, books):
    BODIES[app.queue] = attempts("fail | commit")
    for _ in range(2):
        await app.client.execute_workflow(
            RunBody.run, id=app.queue, task_queue=app.queue, retry_policy=retries(2)
        )
    assert books == ["bill", "bill"]


async def test_retry_waits_for_the_commit_during_which_a_run_timed_out(app, books, monkeypatch):
    """A timeout cannot wait for the commit to begin. So a signal fails the run, also without any cleanup."""
    is_committing, is_waiting = asyncio.Event(), asyncio.Event()
    promote = Ledger.promote

    async def promote_late(*args, **options):
        is_committing.set()
        await is_waiting.wait()
        return await promote(*args, **options)

    async def note_recovery(*_):
        is_waiting.set()

    def time_out():
        workflow._Runtime.current()._set_workflow_failure(ApplicationError("the run has timed out"))

    async def run():
        workflow.set_signal_handler("time out", time_out)
        await do("commit")

    # The commit must arrive even if its activity is cancelled meanwhile.
    monkeypatch.setattr(
        Ledger, "promote", lambda *args, **options: asyncio.shield(promote_late(*args, **options))
    )
    monkeypatch.setattr(_workflow_retries, "request_recovery", note_recovery)
    handle = await app.start(run, retry_policy=retries(2))
    await is_committing.wait()
    await handle.signal("time out")
    assert (await get_outcome(handle), books) == ("SagaRefused", ["bill"])


async def run_two_firings(app, books, script):
    handle = await app.start(attempts(script), **CRON)
    await eventually(lambda: books.count("mail") >= 2, within=60)
    await app.client.get_workflow_handle(handle.id).terminate()
    return books[:4]


async def test_each_cron_firing_commits_its_saga_once(app, books):
    assert await run_two_firings(app, books, "try fail | fail | try mail") == ["bill", "mail"] * 2


@pytest.mark.usefixtures("any_worker")
async def test_retry_of_a_cron_firing_is_not_refused_for_an_earlier_firing(app, books):
    assert await run_two_firings(app, books, "fail | try mail") == ["bill", "mail"] * 2


async def test_run_that_continues_a_cron_firing_is_not_refused_for_an_earlier_firing(app, books):
    async def run():
        info = workflow.info()
        is_later_firing = info.cron_schedule and info.continued_run_id
        await attempts("other continue" if is_later_firing else "try mail")()

    handle = await app.start(run, **CRON)
    await eventually(lambda: books.count("mail") >= 2, within=60)
    assert books == ["bill", "mail", "bill", "bill", "mail"]
    await app.client.get_workflow_handle(handle.id).result()


async def test_cron_firing_is_refused_if_a_deleted_history_hides_whose_commit_it_found(
    app, books, monkeypatch
):
    fetch = _workflow_retries._fetch_start

    async def fetch_only_retries(*run):
        started = await fetch(*run)
        return started if started.attempt > 1 else None

    monkeypatch.setattr(_workflow_retries, "_fetch_start", fetch_only_retries)
    assert await run_two_firings(app, books, "try fail | try mail") == ["bill", "mail"] * 2


async def test_reset_to_before_an_undone_saga_with_once_raises_the_takeover(app):
    async def run():
        async with Saga(once=True) as saga:
            await call("bill")
            await saga.commit()

    billing = declare_billing()
    async with app.serve(billing.bill, billing.credit, operations=True), Ledger(app.dsn) as ledger:
        handle = await app.start(run)
        await handle.result()
        assert [step.state.value for step in (await app.undo(handle)).steps] == ["undone"]
        reset = await Sagas(app.client, ledger, app.queue).reset(handle, before_activity=1)
        assert await get_outcome(reset) == "SagaTakenOver"
    assert billing.books == ["bill", "credit"]
