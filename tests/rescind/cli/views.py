"""Runs a saga, and compares what the commands, the console, the ledger, alerts and the workflow say about it."""

import asyncio
import html
import json
import re
import uuid
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import httpx
import pytest
from temporalio import activity
from temporalio.api.sdk.v1 import WorkflowMetadata
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

from rescind import (
    Saga,
    SagaReport,
    Sensitive,
    undoable,
)
from rescind._core.alerts._models import format_saga_path
from rescind._core.protocol._status import HISTORICAL_NOTE, SagaStatus
from rescind.cli._app import app as rescind
from rescind.console._backend import Backend
from rescind.history import HistoryQuery, fetch_changes
from rescind.ledger import Ledger, install
from rescind.recovery import Sweeping
from rescind.saga import QUERY
from tests.rescind.adapters.steps.app import App, Body, get_outcome
from tests.rescind.alerts.pager import Pager
from tests.rescind.console.site import connect_to, open_client, run_console
from tests.rescind.namespaces import new_namespace
from tests.rescind.recovery.conftest import look_once
from tests.rescind.sagas import Handle, eventually, until
from tests.rescind.toy_world import (
    MAKE_BLIND,
    MAKE_DEDUPLICATED,
    MAKE_THING,
    TELL_WORLD,
    MakeThing,
    World,
)
from tests.support.application import LEDGER_LOGIN
from tests.support.commands import invoke, invoke_async, point_at
from tests.support.databases import create_database
from tests.support.forked import CommandResult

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
IBAN = "DE89370400440532013000"
RECOVERED = set[str]()


@activity.defn
async def poll_provider(name: str) -> None:
    raise ConnectionError(f"no answer about {name}")


@activity.defn
async def hold_seat(name: Sensitive[str]) -> None:
    if name != IBAN and name not in RECOVERED:
        raise ConnectionError("the provider is down")


@activity.defn
async def free_seat(name: Sensitive[str]) -> None:
    pass


undoable(hold_seat, undo=free_seat, idempotent=True, undo_idempotent=True, creates=True)


@dataclass
class Views:
    """A worker's application, and all the ways to look at its sagas."""

    app: App
    ledger: Ledger
    web: httpx.AsyncClient
    inbox: Pager

    async def run(self, *words: str) -> CommandResult:
        return await invoke_async(rescind, *words)

    async def run_on_terminal(self, *words: str) -> CommandResult:
        """Run a command, and answer its question with yes."""
        return await asyncio.to_thread(invoke, rescind, *words, stdin="y\n", is_terminal=True)

    async def sweep(self, **options: Any) -> None:
        await look_once(self.app.client, str(uuid.uuid4()), Sweeping(**options))


@dataclass
class Case:
    """One saga."""

    views: Views
    world: World
    handle: Handle = field(init=False)

    def thing(self, name: str) -> MakeThing:
        return MakeThing(world=self.world.name, name=name)

    async def start(self, *steps: tuple[Any, str] | Body, fail: bool = False) -> None:
        """Run steps, given as a tool and a thing's name, and other workflow code in a saga."""

        async def body() -> None:
            async with Saga() as saga:
                for step in steps:
                    if callable(step):
                        await step()
                    else:
                        await saga.step(step[0], self.thing(step[1]))
                if fail:
                    raise ApplicationError("planned")
                await saga.commit()

        self.handle = await self.views.app.start(body)

    async def finish(self, *steps: tuple[Any, str] | Body, fail: bool = False) -> None:
        await self.start(*steps, fail=fail)
        await get_outcome(self.handle)

    async def run(self, verb: str, *words: str, code: int = 0) -> str:
        result = await self.views.run(verb, self.handle.id, *words)
        assert result.code == code, (verb, result)
        return result.out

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
        listed = (await views.run("list", "--limit", "100")).out.splitlines()
        assert [f"  {label}  " in line for line in listed if self.handle.id in line] == [True]
        filtered = json.loads((await views.run("list", "--status", status, "--limit", "100", "--json")).out)
        assert [entry["status"] for entry in filtered if entry["saga"] == shown["saga"]] == [status]
        page = html.unescape((await views.web.get(format_saga_path(ledger_id))).text)
        assert re.findall(r'class="badge large[^>]*>([^<]*)', page) == [headline]
        assert ("Preview undo" in page) is (status in (SagaStatus.DONE, SagaStatus.PARTLY_UNDONE))
        history = await fetch_changes(
            views.ledger, ledger_id.partition("/")[0], HistoryQuery(prefix=self.handle.id + "/")
        )
        assert [change.report.status for change in history.changes] == [status] * bool(found[0].effects)
        if status.is_in_progress:
            assert not SagaReport.model_validate(shown).left
        else:
            watched = json.loads(await self.run("watch", "--json", code=expected[1]))
            assert (watched["status"], watched["outcome"], watched["grades"]) == (
                status,
                expected[0],
                shown["grades"],
            )
        return shown

    async def expect_in_workflow(self, label: str) -> None:
        """Compare the views that come from the workflow."""
        metadata = await self.handle.query("__temporal_workflow_metadata", result_type=WorkflowMetadata)
        report = await self.handle.query(QUERY, result_type=SagaReport)
        headline, *_, note = metadata.current_details.replace("\\", "").splitlines()
        assert headline.strip("*").partition(":")[0] == report.status.describe(report.grades) == label
        assert note == report.note == HISTORICAL_NOTE

    async def expect_alert(self, status: SagaStatus) -> None:
        alerts = self.views.inbox.alerts
        await eventually(
            lambda: any(self.handle.id in each.text and each.status is status for each in alerts)
        )

    async def get_stuck(self) -> None:
        self.world.plan["unmake a"] = ["conflict"]
        await self.finish((MAKE_THING, "a"), fail=True)
        await self.expect_alert(SagaStatus.NEEDS_A_PERSON)

    async def get_in_doubt(self) -> None:
        self.world.plan["make a"] = ["lose_reply"]
        await self.finish((MAKE_BLIND, "a"))
        await self.expect(SagaStatus.NEEDS_A_PERSON)


@pytest.fixture(scope="module")
async def views(stack_environment: dict[str, str], quick_steps: bool) -> AsyncIterator[Views]:
    """It has its own ledger, so that lists and sweeps see only this module's sagas."""
    admin_dsn, dsn = create_database(stack_environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    address, inbox = stack_environment["TEMPORAL_ADDRESS"], Pager()
    app = App(address, await new_namespace(address, "views"), dsn)
    activities, tools = (
        [poll_provider, hold_seat, free_seat],
        [MAKE_THING, MAKE_BLIND, MAKE_DEDUPLICATED, TELL_WORLD],
    )
    async with (
        app.serve(
            *activities, tools=tools, cache=100, operations=True, alerts=[inbox], quick_steps=quick_steps
        ),
        Ledger(dsn, connections=4) as ledger,
        run_console(Backend(connect_to(app.client), dsn, app.namespace)) as console,
        open_client(console.url) as web,
    ):
        with point_at(address, app.namespace, dsn):
            yield Views(app, ledger, web, inbox)


@pytest.fixture
async def case(views: Views, world: World, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Case]:
    """A saga that is yet to be started. It is cancelled at the end, if it still runs."""
    # After this timeout, a page omits the waits.
    monkeypatch.setattr("rescind.console._pages._TEMPORAL_TIMEOUT_SECONDS", 60)
    yield (made := Case(views, world))
    with suppress(RPCError):
        await made.handle.cancel()
