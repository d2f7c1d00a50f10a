"""Every view gives the same status, whichever route a saga has taken."""

import asyncio
import html
import io
import json
import re
import sys
import threading
import uuid
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

import httpx
import pytest
import typer
from temporalio import activity, workflow
from temporalio.api.sdk.v1 import WorkflowMetadata
from temporalio.client import Client
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.exceptions import ApplicationError

from rescind import (
    Call,
    Receipt,
    RecordState,
    Restoration,
    Retries,
    Saga,
    SagaReport,
    StepReport,
    Tool,
    get_saga_report,
)
from rescind._core.protocol._status import HISTORICAL_NOTE
from rescind._core.reconciliation._alerts import format_saga_path
from rescind._core.saga._saga import get_current_saga
from rescind.cli import Server, Stopped, create_operator_app
from rescind.cli._watch import sort_by_last_event
from rescind.console._backend import Backend
from rescind.history import HistoryQuery, fetch_changes
from rescind.ledger import Ledger, SagaStatus, install
from rescind.recovery import Sweeping
from rescind.saga import QUERY
from tests.rescind.adapters.steps.app import App, Body, RunBody, get_outcome, pause
from tests.rescind.console.site import Inbox, connect_to, open_client, run_console
from tests.rescind.namespaces import new_namespace
from tests.rescind.recovery.conftest import look_once
from tests.rescind.sagas import Handle, until
from tests.rescind.toy_world import (
    MAKE_BLIND,
    MAKE_THING,
    TELL_WORLD,
    WORLDS,
    MakeThing,
    Thing,
    World,
    make_thing,
)
from tests.support.application import LEDGER_LOGIN
from tests.support.databases import create_database

RELEASED: dict[str, asyncio.Event] = defaultdict(asyncio.Event)


@activity.defn
async def unmake_when_released(receipt: Receipt[MakeThing, Thing]) -> Restoration:
    if not RELEASED[receipt.call.request.world].is_set():
        raise ConnectionError("the provider is down")
    return Restoration.unverified("the provider gives no answer")


@activity.defn
async def make_held(call: Call[MakeThing]) -> Thing:
    return await make_thing(call)


MAKE_HELD = Tool(
    name="toy.make_held",
    description="Make a thing whose compensation fails until the test releases it.",
    forward=make_held,
    compensate=unmake_when_released,
    is_reversible=True,
    undo_retries=Retries(tries=1_000, first_wait=timedelta(seconds=2), longest_wait=timedelta(seconds=2)),
)

OUTCOMES_AND_CODES = {
    SagaStatus.RUNNING: ("running", 3),
    SagaStatus.WAITS_FOR_APPROVAL: ("running", 3),
    SagaStatus.STALLED: ("running", 3),
    SagaStatus.BEING_UNDONE: ("running", 3),
    SagaStatus.DONE: ("completed", 0),
    SagaStatus.PARTLY_UNDONE: ("completed", 0),
    SagaStatus.UNDONE: ("undone", 1),
    SagaStatus.NEEDS_A_PERSON: ("incomplete", 3),
    SagaStatus.NOT_CLEAN: ("left", 3),
}


class ThreadOutput(io.TextIOBase):
    """A standard stream that keeps each thread's text apart."""

    encoding = "utf-8"

    def __init__(self) -> None:
        self.texts: dict[int, str] = defaultdict(str)

    def write(self, text: str) -> int:
        self.texts[threading.get_ident()] += text
        return len(text)

    def take(self) -> str:
        return self.texts.pop(threading.get_ident(), "")


@dataclass
class Views:
    """A worker's application, and all the ways to look at its sagas."""

    app: App
    ledger: Ledger
    web: httpx.AsyncClient
    inbox: Inbox
    out: ThreadOutput = field(default_factory=ThreadOutput)
    err: ThreadOutput = field(default_factory=ThreadOutput)
    sweep_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    seen: set[SagaStatus] = field(default_factory=set)

    def __post_init__(self) -> None:
        async def connect() -> Server:
            client = await Client.connect(
                self.app.address, namespace=self.app.namespace, data_converter=pydantic_data_converter
            )
            return Server(client, "the test server", ledger=self.app.dsn)

        operators = create_operator_app(connect, ledger=lambda: self.app.dsn, command="rescind", help="")
        self.command, self.threads = typer.main.get_command(operators), ThreadPoolExecutor(64)

    async def run(self, *words: str) -> tuple[int, str, str]:
        def run() -> tuple[int, str, str]:
            try:
                code = self.command.main(list(words), standalone_mode=False) or 0
            except Stopped as stopped:
                code = stopped.code
            return code, self.out.take(), self.err.take()

        return await asyncio.get_running_loop().run_in_executor(self.threads, run)

    async def sweep(self) -> None:
        async with self.sweep_lock:
            await look_once(self.app.client, str(uuid.uuid4()), Sweeping(stalled_after=1))


@dataclass
class Case:
    """One saga."""

    views: Views
    world: World
    handle: Handle = field(init=False)

    async def start(self, *steps: tuple[Any, str] | Body, fail: bool = False) -> None:
        """Run steps, given as a tool and a thing's name, and other workflow code in a saga."""

        async def body() -> None:
            async with Saga() as saga:
                for step in steps:
                    if callable(step):
                        await step()
                    else:
                        await saga.step(step[0], MakeThing(world=self.world.name, name=step[1]))
                if fail:
                    raise ApplicationError("planned")
                await saga.commit()

        self.handle = await self.views.app.start(body)

    async def finish(self, *steps: tuple[Any, str] | Body, fail: bool = False) -> None:
        await self.start(*steps, fail=fail)
        await get_outcome(self.handle)

    async def run(self, verb: str, *words: str, code: int = 0) -> str:
        actual, out, err = await self.views.run(verb, self.handle.id, *words)
        assert actual == code, (verb, out, err)
        return out

    async def expect(
        self, status: SagaStatus, limits: str = "", *, outcome: str | None = None, code: int | None = None
    ) -> dict[str, Any]:
        """Wait for a status, compare the views, and return the JSON of `show`."""
        views, label = self.views, f"{status.label} ({limits})" if limits else status.label
        expected = (
            outcome or OUTCOMES_AND_CODES[status][0],
            OUTCOMES_AND_CODES[status][1] if code is None else code,
        )
        found: list[Any] = []

        async def has_status() -> bool:
            found[:] = await views.ledger.sagas_of(self.handle.id)
            return bool(found) and found[0].status is status

        with suppress(TimeoutError):
            await until(has_status, within=60)
        assert found[0].status.describe(found[0].grades) == label
        ledger_id, shown = found[0].id, json.loads(await self.run("show", "--json"))
        assert (shown["status"], shown["outcome"], shown["note"]) == (status, expected[0], None)
        headline = (await self.run("show")).splitlines()[1].strip()
        assert headline.partition(":")[0] == label
        listed = (await views.run("list", "--limit", "100"))[1].splitlines()
        assert [f"  {label}  " in line for line in listed if self.handle.id in line] == [True]
        filtered = json.loads((await views.run("list", "--status", status, "--limit", "100", "--json"))[1])
        assert [entry["status"] for entry in filtered if entry["saga"] == shown["saga"]] == [status]
        page = html.unescape((await views.web.get(format_saga_path(ledger_id))).text)
        assert re.findall(r'class="badge large[^>]*>([^<]*)', page) == [headline]
        assert ("Preview undo" in page) is (status in (SagaStatus.DONE, SagaStatus.PARTLY_UNDONE))
        history = await fetch_changes(
            views.ledger, ledger_id.partition("/")[0], HistoryQuery(prefix=self.handle.id + "/")
        )
        assert [change.report.status for change in history.changes] == [status] * bool(shown["steps"])
        if status.is_in_progress:
            assert not SagaReport.model_validate(shown).left
        else:
            watched = json.loads(await self.run("watch", "--json", code=expected[1]))
            assert (watched["status"], watched["outcome"], watched["grades"]) == (
                status,
                expected[0],
                shown["grades"],
            )
        views.seen.add(status)
        return shown

    async def expect_in_workflow(self, label: str) -> None:
        """Compare the views that come from the workflow."""
        metadata = await self.handle.query("__temporal_workflow_metadata", result_type=WorkflowMetadata)
        report = await self.handle.query(QUERY, result_type=SagaReport)
        headline, *_, note = metadata.current_details.replace("\\", "").splitlines()
        assert headline.strip("*").partition(":")[0] == report.status.describe(report.grades) == label
        assert note == report.note == HISTORICAL_NOTE

    async def expect_alert(self, status: SagaStatus) -> None:
        async def has_alert() -> bool:
            return any(
                self.handle.id in alert.text and alert.status is status for alert in self.views.inbox.alerts
            )

        await until(has_alert)

    async def get_stuck(self) -> None:
        self.world.plan["unmake a"] = ["conflict"]
        await self.finish((MAKE_THING, "a"), fail=True)
        await self.expect_alert(SagaStatus.NEEDS_A_PERSON)

    async def get_in_doubt(self) -> None:
        self.world.plan["make a"] = ["lose_reply"]
        await self.finish((MAKE_BLIND, "a"))
        await self.expect(SagaStatus.NEEDS_A_PERSON)


async def commit_and_undo_in_parts(case: Case) -> None:
    await case.start((MAKE_THING, "first"), pause, (MAKE_THING, "second"))
    await case.handle.execute_update(RunBody.wait_until_paused)
    await case.expect(SagaStatus.RUNNING)
    await case.expect_in_workflow("running")
    await case.run("undo", "--yes", code=2)
    await case.handle.signal(RunBody.resume)
    await case.expect(SagaStatus.DONE)
    assert json.loads(await case.run("undo", "--dry-run", "--json"))["report"] is None
    undone = json.loads(await case.run("undo", "--step", "make_thing#2", "--json"))
    assert (len(undone["preview"]["steps"]), undone["report"]["status"]) == (1, SagaStatus.PARTLY_UNDONE)
    await case.expect(SagaStatus.PARTLY_UNDONE)
    await case.run("undo", "--step", "make_thing#1")
    await case.expect(SagaStatus.UNDONE, outcome="completed", code=0)


async def commit_after_savepoint(case: Case) -> None:
    async def roll_back() -> None:
        saga = get_current_saga()
        mark = saga.mark()
        await saga.step(MAKE_THING, MakeThing(world=case.world.name, name="b"))
        await saga.undo_to(mark)

    await case.finish((MAKE_THING, "a"), roll_back)
    await case.expect(SagaStatus.DONE)


async def roll_back_slowly(case: Case) -> None:
    await case.start((MAKE_THING, "a"), (MAKE_HELD, "b"), fail=True)
    await case.expect(SagaStatus.BEING_UNDONE)
    await case.expect_in_workflow("being undone")

    async def shows_cause() -> bool:
        waits = json.loads(await case.run("show", "--json"))["waits"]
        return any(wait["attempts"] and "the provider is down" in wait["last_error"] for wait in waits)

    await until(shows_cause)
    (summary,) = await case.views.ledger.sagas_of(case.handle.id)
    assert "attempt" in (await case.views.web.get(format_saga_path(summary.id))).text.partition('"Waits"')[2]
    watching = asyncio.create_task(case.run("watch", code=1))
    RELEASED[case.world.name].set()
    await watching
    await case.expect(SagaStatus.UNDONE, "unverified")
    await case.expect_in_workflow("undone (unverified)")


async def roll_back_with_residue(case: Case) -> None:
    case.world.plan["unmake a"] = ["scratch"]
    await case.finish((MAKE_THING, "a"), fail=True)
    await case.expect(SagaStatus.UNDONE, "residue")
    await case.expect_in_workflow("undone (residue)")


async def reject_approval(case: Case) -> None:
    await case.start((TELL_WORLD, "a"))
    await case.expect(SagaStatus.WAITS_FOR_APPROVAL)
    await case.expect_in_workflow("waits for approval")
    await case.run("undo", "--yes", code=2)
    await case.run("reject", "--note", "no")
    await case.expect(SagaStatus.UNDONE)


async def approve_and_undo_irreversible_step(case: Case) -> None:
    await case.start((MAKE_THING, "a"), (TELL_WORLD, "b"))
    await case.expect(SagaStatus.WAITS_FOR_APPROVAL)
    await case.run("approve")
    await case.expect(SagaStatus.DONE)
    assert json.loads(await case.run("undo", "--json", code=3))["report"]["status"] == SagaStatus.NOT_CLEAN
    await case.expect(SagaStatus.NOT_CLEAN)


async def undo_slowly(case: Case) -> None:
    await case.finish((MAKE_HELD, "a"))
    undoing = asyncio.create_task(case.views.run("undo", case.handle.id))
    await case.expect(SagaStatus.BEING_UNDONE)
    watching = asyncio.create_task(case.run("watch", code=1))
    await asyncio.sleep(1)
    RELEASED[case.world.name].set()
    code, _, warning = await undoing
    assert (code, "--yes" in warning) == (0, True)
    await watching
    await case.expect(SagaStatus.UNDONE, "unverified")


async def terminate_and_sweep(case: Case) -> None:
    await case.start((MAKE_HELD, "a"), (TELL_WORLD, "b"))
    await case.expect(SagaStatus.WAITS_FOR_APPROVAL)
    async with case.views.sweep_lock:
        await case.handle.terminate()
        await case.run("watch", code=3)
    await case.views.sweep()
    await case.expect(SagaStatus.BEING_UNDONE)
    RELEASED[case.world.name].set()
    await case.expect(SagaStatus.UNDONE, "unverified")
    await case.expect_in_workflow("waits for approval")
    assert (await get_saga_report(case.handle)).note == HISTORICAL_NOTE


async def stall_and_cancel(case: Case) -> None:
    async def crash() -> None:
        await workflow.sleep(0.1)
        if not RELEASED[case.world.name].is_set():
            raise AttributeError("a bug")
        await pause()

    async def is_stalled() -> bool:
        await case.views.sweep()
        return bool(await case.views.ledger.list_stalls())

    await case.start((MAKE_THING, "a"), crash)
    await until(is_stalled)
    assert (await case.expect(SagaStatus.STALLED))["stall"]
    RELEASED[case.world.name].set()
    await case.handle.cancel()
    await get_outcome(case.handle)
    await case.expect(SagaStatus.UNDONE, outcome="canceled")


async def keep(case: Case) -> None:
    await case.start((MAKE_THING, "a"), pause)
    await case.handle.execute_update(RunBody.wait_until_paused)
    await case.run("keep", "--note", "wanted")
    await case.expect(SagaStatus.NOT_CLEAN)


async def retry(case: Case) -> None:
    await case.get_stuck()
    await case.expect(SagaStatus.NEEDS_A_PERSON)
    await case.expect_in_workflow("needs a person")
    case.world.plan["unmake a"] = ["conflict"]
    await case.run("retry", "make_thing#1", code=3)
    await case.run("retry", "make_thing#1")
    await case.expect(SagaStatus.UNDONE)
    assert "stuck" not in await case.run("watch", code=1)


async def resolve(case: Case) -> None:
    await case.get_stuck()
    case.world.take_away("a")
    await case.run("resolve", "make_thing#1", "--note", "deleted")
    await case.expect(SagaStatus.UNDONE)


async def resolve_against_lookup(case: Case) -> None:
    await case.get_stuck()
    await case.run("resolve", "make_thing#1", "--note", "deleted", code=3)
    await case.expect(SagaStatus.NOT_CLEAN)


async def undo_and_waive(case: Case) -> None:
    case.world.plan["unmake a"] = ["conflict"]
    await case.finish((MAKE_THING, "a"), (MAKE_THING, "b"))
    await case.run("undo", code=3)
    await case.expect(SagaStatus.NEEDS_A_PERSON)
    await case.expect_alert(SagaStatus.NEEDS_A_PERSON)
    await case.run("waive", "make_thing#1", "--note", "wanted")
    await case.expect(SagaStatus.NOT_CLEAN)
    await case.expect_alert(SagaStatus.NOT_CLEAN)


async def confirm(case: Case) -> None:
    await case.get_in_doubt()
    await case.run("confirm", "make_blind#1", "--result", '{"name": "a"}')
    await case.expect(SagaStatus.UNDONE)


async def declare_absent(case: Case) -> None:
    await case.get_in_doubt()

    async def is_accepted() -> bool:  # not before the attempt's in-flight deadline
        return (await case.views.run("absent", case.handle.id, "make_blind#1"))[0] == 0

    await until(is_accepted, within=60)
    await case.expect(SagaStatus.UNDONE)


async def reuse_workflow_id(case: Case) -> None:
    await case.finish((MAKE_THING, "a"), fail=True)
    earlier = f"{case.handle.id}/{case.handle.first_execution_run_id}"
    again = await case.views.app.client.start_workflow(
        RunBody.run, id=case.handle.id, task_queue=case.views.app.queue
    )
    await get_outcome(again)
    assert f"rescind show {earlier}" in await case.run("show")


ROUTES: tuple[Callable[[Case], Awaitable[None]], ...] = (
    *(
        commit_and_undo_in_parts,
        commit_after_savepoint,
        roll_back_slowly,
        roll_back_with_residue,
        reject_approval,
    ),
    *(
        approve_and_undo_irreversible_step,
        undo_slowly,
        terminate_and_sweep,
        stall_and_cancel,
        keep,
        retry,
        resolve,
    ),
    *(resolve_against_lookup, undo_and_waive, confirm, declare_absent, reuse_workflow_id),
)


@pytest.fixture
async def views(stack_environment: dict[str, str]) -> AsyncIterator[Views]:
    """It has its own ledger, so that lists and sweeps see only these sagas."""
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    address, inbox = stack_environment["TEMPORAL_ADDRESS"], Inbox()
    app = App(address, await new_namespace(address, "status"), dsn)
    tools = [MAKE_THING, MAKE_BLIND, MAKE_HELD, TELL_WORLD]
    async with (
        app.serve(tools=tools, cache=100, operations=True, alerts=[inbox]),
        Ledger(dsn, connections=4) as ledger,
        run_console(Backend(connect_to(app.client), dsn, app.namespace)) as console,
        open_client(console.url) as web,
    ):
        views = Views(app, ledger, web, inbox)
        with views.threads:
            yield views


@pytest.mark.timeout(300)
async def test_all_views_agree_on_every_route(views: Views, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "200")
    # After these timeouts, a page and `watch` go on without the details that the routes compare.
    monkeypatch.setattr("rescind.console._pages._WAITS_TIMEOUT_SECONDS", 50)
    monkeypatch.setattr("rescind.cli._watch._LEDGER_TIMEOUT_SECONDS", 50)
    monkeypatch.setattr(sys, "stdout", views.out)
    monkeypatch.setattr(sys, "stderr", views.err)

    async def follow(route: Callable[[Case], Awaitable[None]]) -> None:
        world = WORLDS[name := f"{route.__name__}-{uuid.uuid4()}"]
        world.name = name
        try:
            await route(Case(views, world))
        finally:
            RELEASED[name].set()

    results = await asyncio.gather(*map(follow, ROUTES), return_exceptions=True)
    if errors := [result for result in results if isinstance(result, Exception)]:
        raise ExceptionGroup("some routes failed", errors)
    assert views.seen == set(SagaStatus)


@pytest.mark.parametrize(
    ("states", "order"),
    [
        ("undone undone absent", [2, 1, 0]),
        ("applied undoing undone in_doubt", [0, 3, 2, 1]),
        ("applied undone undone absent applied intended", [0, 3, 2, 1, 4, 5]),
    ],
)
def test_progress_lines_of_one_poll_are_in_order_of_events(states: str, order: list[int]) -> None:
    steps = [
        StepReport(step=str(number), tool="", summary="", state=RecordState(state))
        for number, state in enumerate(states.split())
    ]
    assert [int(step.step) for step in sort_by_last_event(steps)] == order
