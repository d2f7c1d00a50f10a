"""Runs the cells: all at once on one worker, each with its own faults at the one sandbox; lone mails one by one."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import patch

from pydantic import JsonValue
from temporalio import activity
from temporalio.client import Client
from temporalio.worker import Worker

from embedded.environment import only
from embedded.sandbox.faults import Fault
from embedded.world import World, snapshot
from rescind import RescindPlugin, SagaReport
from rescind._core.ledger._views import SagaView
from rescind.ledger import Ledger
from rescind.reconciliation import Pace
from rescind.tools import _settings
from tests.rescind.sagas import eventually
from tests.rescind.tools.fake_providers import connect_fake_providers
from tests.system.harness import connect, fetch_verified_saga, get_saga_id, wait_for_report, wait_until_idle
from tests.system.matrix.tools.cells import NOTHING, Cell
from tests.system.matrix.tools.faults import Faults, Over
from tests.system.matrix.tools.history import History, history
from tests.system.matrix.tools.providers import Case, Keys, keys_of, prepared
from tests.system.matrix.tools.resources import places_of
from tests.system.matrix.tools.saga import STALLED_ATTEMPT_SECONDS, TOOLS, OneStep, TakeAndGiveBack
from tests.system.matrix.tools.subjects import Side, Subject

_GROUPS = {
    Subject.EMAIL: "mails",
    Subject.TABLE: "tables",
    Subject.COLUMN: "tables",
    Subject.SCHEMA: "tables",
}
_CONCURRENT_CELLS = {"mails": 4, "lone mails": 1, "tables": 6, "others": 18}

_LATER = Pace(retries=())
"""What is judged is how a saga ended, so no reconciliation tries an undo again by itself meanwhile."""

_get_settings_loader = _settings._get_loader


@dataclass(frozen=True)
class Ended:
    """How one cell's saga ended.

    Attributes:
        case: The cell and what it has at the providers.
        keys: The keys of its step.
        closed: The type of the workflow's failure.
        report: The report in it.
        met: The sides whose fault was met.
        view: What is on record of it; None where nothing is.
        result: What the step answered; None if it failed.
    """

    case: Case
    keys: Keys
    closed: str
    report: SagaReport | None
    met: frozenset[Side]
    view: SagaView | None
    result: JsonValue


@dataclass(frozen=True)
class Batch:
    """All cells with the world before and after them, and everything that the providers ever had."""

    ended: list[Ended]
    before: World
    after: World
    history: History


async def run_cells(
    cells: Sequence[Cell], stack: dict[str, str], folder: Path, engine: Path | None = None
) -> Batch:
    """Run the cells in running stand-ins, which nobody else uses meanwhile, and on this Docker engine."""
    dsn = stack["RESCIND_LEDGER_DSN"]
    plugin = RescindPlugin(TOOLS, ledger=dsn, sweeping=None, pace=_LATER, quick_steps=True)
    async with places_of(cells, stack, folder, engine) as places, connect_fake_providers(stack) as sandbox:
        cases = await prepared(cells, sandbox, places)
        before = await asyncio.to_thread(snapshot, places.outside)
        with only(places.worker):
            client = await connect(stack, plugin)
            async with Ledger(dsn, connections=2) as ledger:
                bench = Bench(client, Faults(sandbox, places), ledger)
                hooks = [bench.before_the_call, bench.before_the_undo]
                worker = Worker(client, task_queue=bench.queue, workflows=[TakeAndGiveBack], activities=hooks)
                with patch.object(_settings, "_get_loader", bench.get_settings_loader):
                    async with worker:
                        ended = await bench.run(cases)
        await wait_until_idle(sandbox)
        await eventually(lambda: not any(seen.under_way for seen in places.seen()))
        after = await asyncio.to_thread(snapshot, places.outside)
        had = await history(sandbox, places)
    return Batch(ended, before, after, had)


class Bench:
    """Where sagas are run and their faults are planned."""

    def __init__(self, client: Client, faults: Faults, ledger: Ledger) -> None:
        self._client, self._faults, self._ledger = client, faults, ledger
        self._running: dict[str, Running] = {}
        self.queue = "tools-matrix"

    async def run(self, cases: Sequence[Case]) -> list[Ended]:
        """Run each case once, in two concurrent sequences of groups.

        A mail whose fault would match any other mail runs alone. The database tools have short deadlines, which a
        worker busy with the others would miss.
        """
        groups: dict[str, list[Case]] = defaultdict(list)
        for case in sorted(cases, key=lambda case: not case.cell.call.lasting):  # the longest first
            groups["lone mails" if case.cell.alone else _GROUPS.get(case.cell.tool, "others")].append(case)

        async def run_groups(*names: str) -> list[Ended]:
            ended: list[Ended] = []
            for name in names:
                slots = asyncio.Semaphore(_CONCURRENT_CELLS[name])
                ended += await asyncio.gather(*(self._one(case, slots) for case in groups[name]))
            return ended

        sequences = await asyncio.gather(run_groups("mails", "lone mails"), run_groups("others", "tables"))
        return [ended for sequence in sequences for ended in sequence]

    async def _one(self, case: Case, slots: asyncio.Semaphore) -> Ended:
        async with slots:
            cell = case.cell
            self._running[cell.name] = Running(case)
            timeout = STALLED_ATTEMPT_SECONDS.get(cell.tool) if cell.call.stalls else None
            given = OneStep(tool=cell.tool.value, request=case.request(), timeout=timeout)
            handle = await self._client.start_workflow(
                TakeAndGiveBack.run, given, id=cell.name, task_queue=self.queue
            )
            closed, report = await wait_for_report(handle)
            running = self._running.pop(cell.name)
            await self._end(running)
            view = await fetch_verified_saga(self._ledger, self._client, handle)
            keys = keys_of(cell.tool, get_saga_id(handle))
            return Ended(case, keys, closed, report, frozenset(running.met), view, running.result)

    def get_settings_loader(self, environment: frozenset[tuple[str, str]]) -> Callable[[Any], Any]:
        """Give short client timeouts only to an attempt whose fault needs them.

        Any other call that timed out on a busy machine could leave nothing to undo, so that the undo would miss its
        fault. The environment cannot express this, because all cells share it.
        """
        info = activity.info() if activity.in_activity() else None
        running = self._running.get(info.workflow_id) if info else None
        trouble = running.case.cell.trouble(running.plan[0]) if running and running.plan else NOTHING
        is_due = trouble.lasting or (info and info.attempt == 1)
        timeouts = {
            "http_seconds": 2 if is_due and (trouble.stalls or trouble.fault is Fault.SLOW) else 60,
            "mail_seconds": 6 if trouble.stalls and trouble.at == "end" else 60,
        }
        return lambda model: _get_settings_loader(environment)(model).model_copy(update=timeouts)

    @activity.defn
    async def before_the_call(self, result: JsonValue) -> None:
        """Plan the call's fault."""
        await self._begin(Side.CALL, result)

    @activity.defn
    async def before_the_undo(self, result: JsonValue) -> None:
        """The call's fault is over; plan the undo's."""
        await self._begin(Side.UNDO, result)

    async def _begin(self, side: Side, result: JsonValue) -> None:
        info = activity.info()
        running = self._running[str(info.workflow_id)]
        keys = keys_of(running.case.cell.tool, f"{info.workflow_id}/{info.workflow_run_id}")
        async with running.planning:
            if side in running.planned:  # by an attempt whose completion was lost
                return
            await self._end(running)
            running.result = result
            if over := await self._faults.begin(running.case, side, keys, result):
                running.plan = side, over
            running.planned.add(side)

    async def _end(self, running: Running) -> None:
        """The plan of the side that was on is gone; whether it was met is kept."""
        if running.plan is None:
            return
        side, over = running.plan
        if await over():
            running.met.add(side)
        running.plan = None


@dataclass
class Running:
    """A cell that is under way: its present plan, the sides whose faults were met, and what its step answered."""

    case: Case
    plan: tuple[Side, Over] | None = None
    planning: asyncio.Lock = field(default_factory=asyncio.Lock)
    planned: set[Side] = field(default_factory=set[Side])
    met: set[Side] = field(default_factory=set[Side])
    result: JsonValue = None
