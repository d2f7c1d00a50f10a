"""Runs cells concurrently on one worker, in a namespace and a ledger of their own."""

import asyncio
import functools
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from rescind import Grade, RecordState, RescindPlugin, Saga, SagaState
from rescind._core.ledger._views import SagaView
from rescind.ledger import Ledger, install
from rescind.reconciliation import Pace
from rescind.recovery import Sweeping
from tests.rescind.alerts.notices import Channel
from tests.rescind.namespaces import new_namespace
from tests.rescind.recovery.conftest import look_once
from tests.rescind.sagas import Handle, until
from tests.support.application import LEDGER_LOGIN
from tests.support.databases import create_database
from tests.system.harness import fetch_namespace_id, get_saga_id, wait_for_outcome
from tests.system.providers import fakes, judge
from tests.system.providers.cells import Cell, Ending
from tests.system.providers.declarations import (
    DECLARATIONS,
    PROVIDERS,
    RETRIES,
    TIMEOUT,
    Order,
    build_tool,
    declare_activities,
)
from tests.system.providers.fakes import Party, Provider
from tests.system.providers.judge import Claim, Kind
from tests.system.step_notices import (
    ADOPTIONS,
    UNREPEATED_UNDO,
    find_named_effect,
    wait_for_step_notices,
)

_QUEUE = "providers"
_CONCURRENT_CELLS = 20
_STALL_SECONDS = 900
"""The concurrent cells share one processor, so each of them takes about as long as all together."""

_UNCHECKED = (Grade.UNVERIFIED, Grade.RESIDUE)
_UNRESOLVED = (RecordState.STUCK, RecordState.IN_DOUBT)

_TOOLS = {each.name: build_tool(each) for each in DECLARATIONS if "tool" in each}


@functools.cache
def _declare_activities() -> list[Any]:
    declared = (each for each in DECLARATIONS if "tool" not in each)
    return [function for each in declared for function in declare_activities(each)]


@workflow.defn
class ProcessOrder:
    """A saga of one step."""

    @workflow.run
    async def run(self, step: str, order: str, ending: Ending, pauses: bool) -> None:
        async with Saga(read_only_calls=[pause]) as saga:
            if step in _TOOLS:
                await saga.step(_TOOLS[step], Order(order=order))
            else:
                result = await workflow.execute_activity(
                    step, order, start_to_close_timeout=TIMEOUT, retry_policy=RETRIES.policy()
                )
                if isinstance(result, dict) and "error" in result:
                    raise ApplicationError(result["error"])
            if pauses:
                await workflow.execute_activity(pause, order, start_to_close_timeout=TIMEOUT)
            if ending == "failure":
                raise ApplicationError("a later step failed")
            await workflow.wait_condition(lambda: ending == "commit")
            await saga.commit()


@activity.defn
async def pause(order: str) -> None:
    """Let something happen between the step and the saga's end."""
    if hook := PROVIDERS[order].hooks.pop("after step", None):
        await hook()


@dataclass
class Run:
    """A cell's provider and reports. `details` has the reports' own words."""

    cell: Cell
    provider: Provider
    claims: dict[Party, Claim] = field(default_factory=dict[Party, Claim])
    details: list[str] = field(default_factory=list[str])
    has_stalled: bool = False

    @property
    def violations(self) -> set[Kind]:
        """What is wrong."""
        return (
            {Kind.STALL} if self.has_stalled else judge.find_violations(self.cell, self.provider, self.claims)
        )

    def describe(self) -> str:
        """Return the verdict, the reports and the provider's log."""
        return "\n".join([*sorted(self.violations), *self.details, "; ".join(self.provider.log)])


async def run_cells(cells: Sequence[Cell], environment: dict[str, str]) -> list[Run]:
    """Run each cell until its sagas have committed, been undone or been escalated."""
    admin_dsn, dsn = create_database(environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    address, day = environment["TEMPORAL_ADDRESS"], timedelta(days=1)
    channel = Channel()
    plugin = RescindPlugin(
        _TOOLS.values(),
        ledger=dsn,
        sweeping=None,
        alerts=[channel],
        pace=Pace(retries=(day,), retry_every=day),
    )
    namespace = await new_namespace(address, "providers")
    client = await Client.connect(address, namespace=namespace, plugins=[plugin])
    worker = Worker(
        client,
        task_queue=_QUEUE,
        workflows=[ProcessOrder],
        activities=[pause, *_declare_activities()],
        workflow_runner=UnsandboxedWorkflowRunner(),
    )
    slots = asyncio.Semaphore(_CONCURRENT_CELLS)
    async with worker, Ledger(dsn, connections=2) as ledger:
        reader = _Reader(client, ledger, await fetch_namespace_id(client), channel)

        async def play(cell: Cell) -> Run:
            async with slots:
                return await _Player(client, reader, cell).play()

        # A sweep reads every escalated saga, so the cells that need one go first.
        ordered = sorted(cells, key=lambda cell: cell.ending != "terminate")
        return await asyncio.gather(*map(play, ordered))


class _Reader:
    """Waits for sagas, and reads their reports. The steps come from the ledger, as in `rescind show`."""

    def __init__(self, client: Client, ledger: Ledger, namespace_id: str, channel: Channel) -> None:
        self._channel = channel
        self._client, self._ledger, self._namespace_id = client, ledger, namespace_id
        self._sweep: asyncio.Task[None] | None = None

    async def wait_for_claim(self, handle: Handle) -> tuple[Claim, str]:
        """Return the claim, and the steps in words. A terminated saga is swept until it is undone or escalated."""
        outcome, _ = await wait_for_outcome(handle, within=None)
        view = await self._fetch_saga(handle)
        is_escalated = outcome == "UndoIncomplete"
        while outcome == "TERMINATED" and not (is_escalated or view.state is SagaState.CLOSED):
            if self._sweep is None or self._sweep.done():
                self._sweep = asyncio.create_task(self._sweep_once())
            await asyncio.shield(self._sweep)
            view = await self._fetch_saga(handle)
            is_escalated = any(row.state in _UNRESOLVED for row in view.effects)
        grades = [row.restoration["grade"] for row in view.effects if isinstance(row.restoration, dict)]
        await wait_for_step_notices(self._client, view, UNREPEATED_UNDO, *ADOPTIONS)
        alerts = [alert for alert in self._channel.alerts if alert.saga == get_saga_id(handle)]
        claim = Claim(
            unrepeated_alerts=len(
                {alert.key for alert in alerts if find_named_effect(alert, UNREPEATED_UNDO)}
            ),
            overruled_alerts=len({alert.key for alert in alerts if find_named_effect(alert, *ADOPTIONS)}),
            is_committed=outcome == "COMPLETED",
            is_escalated=is_escalated,
            is_unverified=any(grade in _UNCHECKED for grade in grades),
        )
        return claim, str([(row.state.value, row.restoration, row.error) for row in view.effects])

    async def is_blocked_or_closed(self, handle: Handle) -> bool:
        """Return whether the saga waits for a lock or for another saga's call, or has ended."""
        description = await handle.describe()
        failures = [pending.last_failure for pending in description.raw_description.pending_activities]
        if description.close_time or any(
            each.application_failure_info.type == "WaitingForSaga" for each in failures
        ):
            return True
        waiters = [lock.saga for lock in await self._ledger.locks() if lock.state == "waiting"]
        return f"{self._namespace_id}/{get_saga_id(handle)}" in waiters

    async def _fetch_saga(self, handle: Handle) -> SagaView:
        view = await self._ledger.show(f"{self._namespace_id}/{get_saga_id(handle)}")
        assert view is not None
        return view

    async def _sweep_once(self) -> None:
        await look_once(self._client, "providers", Sweeping())
        await asyncio.sleep(2)  # the polling interval


class _Player:
    def __init__(self, client: Client, reader: _Reader, cell: Cell) -> None:
        self._client, self._reader, self._cell = client, reader, cell
        self._order = f"order-{len(PROVIDERS)}"
        self._provider = PROVIDERS[self._order] = cell.declared.provider()
        self._run = Run(cell, self._provider)
        self._neighbour: asyncio.Task[None] | None = None

    async def play(self) -> Run:
        try:
            async with asyncio.timeout(_STALL_SECONDS):
                await self._prepare()
                await self._run_saga("own", self._cell.ending)
                if self._neighbour:
                    await self._neighbour
        except TimeoutError:
            self._run.has_stalled = True
        return self._run

    async def _prepare(self) -> None:
        cell, provider = self._cell, self._provider
        provider.mishaps = {"write": [*cell.fault.write], "undo": [*cell.fault.undo]}
        if cell.neighbour == "existing":
            provider.store("outside", None, provider.parts)
            self._run.claims["outside"] = Claim(is_committed=True)
        elif cell.neighbour in ("before", "undone_before"):
            await self._run_saga("neighbour", "commit" if cell.neighbour == "before" else "failure")
        if provider.entries and isinstance(provider, fakes.LaggingReads | fakes.SlowUndo):
            await asyncio.sleep(fakes.LAG_SECONDS)  # otherwise the neighbour would be a racing one
        if moment := {"racing": "before write", "during_undo": "after undo"}.get(cell.neighbour):
            provider.hooks[moment] = self._run_neighbour
        if cell.ending in ("cancel", "terminate"):
            provider.hooks["after write"] = self._interrupt
        elif cell.neighbour == "during" or isinstance(provider, fakes.OtherAccount):
            provider.hooks["after step"] = self._continue_after_step

    async def _run_neighbour(self) -> None:
        """Hold the own saga until the neighbour has ended, or until the engine makes it wait for the own saga."""
        handle = await self._start_saga("neighbour", "commit")
        self._neighbour = asyncio.create_task(self._record_claim("neighbour", handle))
        declared = self._cell.declared
        names_resource = "tool" in declared and declared.provider.is_shared
        if "lock" in declared or (names_resource and self._cell.neighbour == "during_undo"):
            await until(lambda: self._reader.is_blocked_or_closed(handle), within=_STALL_SECONDS)
        else:
            await asyncio.wait([self._neighbour])

    async def _continue_after_step(self) -> None:
        if self._cell.neighbour == "during":
            await self._run_neighbour()
        self._change_account()

    async def _interrupt(self) -> None:
        handle = self._client.get_workflow_handle(f"{self._order}/own")
        self._change_account()
        await (handle.cancel() if self._cell.ending == "cancel" else handle.terminate())

    def _change_account(self) -> None:
        if isinstance(self._provider, fakes.OtherAccount):
            self._provider.account = "second"

    async def _run_saga(self, party: Party, ending: Ending) -> None:
        await self._record_claim(party, await self._start_saga(party, ending))

    async def _start_saga(self, party: Party, ending: Ending) -> Handle:
        pauses = party == "own" and "after step" in self._provider.hooks
        return await self._client.start_workflow(
            ProcessOrder.run,
            args=[self._cell.declared.name, self._order, ending, pauses],
            id=f"{self._order}/{party}",
            task_queue=_QUEUE,
        )

    async def _record_claim(self, party: Party, handle: Handle) -> None:
        claim, detail = await self._reader.wait_for_claim(handle)
        self._run.claims[party] = claim
        self._run.details.append(f"{party}: {claim} {detail}")
