"""Runs each case as a hand-written saga, on a release and on the current code, concurrently and with real delays."""

import asyncio
import copy
import itertools
import os
import random
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import get_args

from temporalio.client import Client, ScheduleOverlapPolicy

from rescind._core.protocol._system_workflows import NOTIFY_WORKFLOW, RECONCILE_WORKFLOW
from rescind.recovery import SWEEP_ID
from tests.compat.released.compare import FOLDER
from tests.rescind.namespaces import client_with_sweeper, new_namespace
from tests.rescind.sagas import Handle, until
from tests.support.databases import create_database
from tests.support.faults.process import Process
from tests.support.faults.script import first
from tests.support.forked import ROOT
from tests.system.applications.judge import Case, Comparison, Run
from tests.system.applications.program import Declarations, load_program
from tests.system.applications.provider import FAULTS, Provider, RequestProxy, Traffic, get_url
from tests.system.harness import STALL_SECONDS, wait_for_outcome

_STARTING_RUNS = 8
"""Runs that have yet to meet their fault. The others mostly wait, so this keeps the load from causing timeouts."""
_MAX_POLLS = 3
"""How many equal reads of a run get faults. The number of later ones depends on timing."""
_DEFAULT_PROVIDER_DELAY_SECONDS = 30
_SECONDS_AFTER_ALERT = 45
"""A workflow that is still running this long after its alert waits for an operator."""


@dataclass
class _System:
    """A worker process with a namespace and a ledger of its own, and its runs."""

    client: Client
    has_rescind: bool
    runs: dict[Case, Run] = field(default_factory=dict)

    def list_cases(self) -> list[Case]:
        """Cross the requests of the fault-free runs with the faults."""
        return [
            case._replace(request=request, fault=fault)
            for case, run in self.runs.items()
            if case.fault is None
            for request, fault in itertools.product(run.requests, FAULTS)
            if request.startswith("POST") or int(request.rpartition("#")[2]) <= _MAX_POLLS
        ]

    def get_run(self, case: Case) -> Run:
        return self.runs.get(case) or self.runs[Case(case.program, case.story)]


class _Trial:
    def __init__(self, stack: AsyncExitStack, provider: Provider, proxy: RequestProxy) -> None:
        self._stack, self._provider, self._proxy = stack, provider, proxy
        self._slots, self._numbers = asyncio.Semaphore(_STARTING_RUNS), itertools.count()

    async def start_system(
        self, servers: dict[str, str], programs: Sequence[str], folder: Path, code: Path, declarations: str
    ) -> _System:
        address = servers["TEMPORAL_ADDRESS"]
        client = await Client.connect(address, namespace=await new_namespace(address, "applications"))
        environment = {
            "PYTHONPATH": os.pathsep.join(map(str, (code, ROOT))),
            "TEMPORAL_ADDRESS": address,
            "TEMPORAL_NAMESPACE": client.namespace,
            "RESCIND_LEDGER_DSN": create_database(servers)[0],
            "PROVIDER_URL": get_url(self._proxy),
            "ALERT_URL": f"{get_url(self._provider)}/operators/alerts",
            "DECLARATIONS": declarations,
        }
        # A forked process would have the current code loaded, and the shortened waits of the tests.
        command = [sys.executable, "-m", "tests.system.applications.worker", *programs]
        log = folder / f"{code.stem}-{declarations or 'by-hand'}.log"
        process = await self._stack.enter_async_context(Process(command, environment, log, cwd=folder))
        assert (await process.line(r"^polling with (.+)\n", within=180))[1] == str(code)
        if declarations:
            await self._stack.enter_async_context(client_with_sweeper(client))
        return _System(client, has_rescind=bool(declarations))

    async def run_cases(self, pairs: Iterable[tuple[_System, Case]]) -> None:
        async with asyncio.TaskGroup() as group:
            for system, case in pairs:
                group.create_task(self._run_case(system, case))

    async def _run_case(self, system: _System, case: Case) -> None:
        program, order = load_program(case.program), f"order-{next(self._numbers):06}"
        self._provider.declines[order] = program.declines
        workflow = program.with_rescind if system.has_rescind else program.by_hand

        async def start(story: str, workflow_id: str) -> Handle:
            arguments = [order, *program.stories[story].arguments]
            return await system.client.start_workflow(
                workflow.run, args=arguments, id=workflow_id, task_queue=program.task_queue
            )

        if program.earlier_story:
            self._proxy.traffic[order] = Traffic(None, None)
            async with self._slots:
                await (await start(program.earlier_story, f"earlier-{order}")).result()
            self._provider.books[order].clear()
            await asyncio.sleep(_DEFAULT_PROVIDER_DELAY_SECONDS)
        traffic = self._proxy.traffic[order] = Traffic(case.request, case.fault and FAULTS[case.fault])
        async with self._slots:
            handle = await start(case.story, order)
            ended = asyncio.create_task(self._wait_for_caller(handle))
            await first(traffic.arrived.wait(), asyncio.shield(ended))
        outcome = await ended
        if traffic.arrived.is_set():
            await traffic.done.wait()
        system.runs[case] = Run(
            case, order, outcome, [*traffic.requests], copy.deepcopy(self._provider.books[order])
        )

    async def _wait_for_caller(self, handle: Handle) -> str:
        for _ in range(STALL_SECONDS // _SECONDS_AFTER_ALERT):
            was_alerted = self._list_alerts(handle.id)
            outcome, _ = await wait_for_outcome(handle, within=_SECONDS_AFTER_ALERT)
            if outcome != "RUNNING" or was_alerted:
                break
        return outcome

    def _list_alerts(self, order: str) -> list[str]:
        """Return the alerts that name an order, without the all-clear."""
        alerts = self._provider.books["operators"].get("alerts", [])
        return [alert["text"] for alert in alerts if alert["number"] and order in alert["text"]]

    async def collect_alerts(self, system: _System) -> None:
        """Complete the runs with their alerts."""
        await wait_for_alerts(system.client, lambda sender: bool(self._list_alerts(sender.split("/")[1])))
        for run in system.runs.values():
            run.alerts = self._list_alerts(run.order)
            run.has_later_writes = run.books != self._provider.books[run.order]


async def wait_for_alerts(client: Client, has_alerted: Callable[[str], bool]) -> None:
    """Wait for a new sweep, and until `has_alerted` accepts the ID of each running workflow that sends alerts."""
    now = datetime.now(UTC).isoformat()
    sweeps = f"TemporalScheduledById = '{SWEEP_ID}' AND StartTime > '{now}' AND ExecutionStatus = 'Completed'"
    senders = f"WorkflowType IN ('{NOTIFY_WORKFLOW}', '{RECONCILE_WORKFLOW}') AND ExecutionStatus = 'Running'"

    async def has_sent_all() -> bool:
        return bool((await client.count_workflows(sweeps)).count) and all(
            [has_alerted(each.id) async for each in client.list_workflows(senders)]
        )

    await client.get_schedule_handle(SWEEP_ID).trigger(overlap=ScheduleOverlapPolicy.BUFFER_ONE)
    await until(has_sent_all, within=STALL_SECONDS)


def _is_flawless(run: Run) -> bool:
    """Return whether a run ended as its story does, with the right books and without an alert."""
    story = load_program(run.case.program).stories[run.case.story]
    return run.has_right_books and run.has_completed == story.completes and not run.alerts


async def run_trial(
    servers: dict[str, str],
    folder: Path,
    programs: Sequence[str],
    release: str,
    choose: Callable[[list[Case]], Iterable[Case]],
    *,
    compares_all: bool = True,
) -> list[Comparison]:
    """Run every story without a fault, and then the chosen cases. `folder` receives the logs and every run.

    Without `compares_all`, a case runs by hand and on the release only if they could do better than the current code.
    """
    stories = [Case(name, story) for name in programs for story in load_program(name).stories]
    archive = FOLDER / f"rescind-{release}.zip"
    setups = [(ROOT, ""), *itertools.product((archive, ROOT), get_args(Declarations))]
    async with Provider() as provider, RequestProxy(provider) as proxy, AsyncExitStack() as stack:
        trial = _Trial(stack, provider, proxy)
        async with asyncio.TaskGroup() as group:
            starts = {
                each: group.create_task(trial.start_system(servers, programs, folder, *each))
                for each in setups
            }
        systems = {setup: start.result() for setup, start in starts.items()}
        await trial.run_cases((system, case) for case in stories for system in systems.values())
        pairs = [(system, case) for system in systems.values() for case in system.list_cases()]
        chosen = set(choose(sorted({case for _, case in pairs})))
        random.Random(1).shuffle(pairs)
        pairs.sort(key=lambda pair: "POST" not in pair[1].request)  # the longest waits follow writes
        pairs = [(system, case) for system, case in pairs if case in chosen]
        if not compares_all:
            current = [systems[ROOT, each] for each in get_args(Declarations)]
            await trial.run_cases((system, case) for system, case in pairs if system in current)
            await asyncio.gather(*map(trial.collect_alerts, current))
            flawed = {
                case for system in current for case, run in system.runs.items() if not _is_flawless(run)
            }
            pairs = [(system, case) for system, case in pairs if system not in current and case in flawed]
        await trial.run_cases(pairs)
        await asyncio.gather(*(trial.collect_alerts(each) for each in systems.values() if each.has_rescind))

    comparisons = []
    for declarations, case in itertools.product(get_args(Declarations), [*stories, *sorted(chosen)]):
        compared = systems[ROOT, ""], systems[archive, declarations], systems[ROOT, declarations]
        if any(case in system.runs for system in compared):
            comparisons.append(Comparison(case, declarations, *(system.get_run(case) for system in compared)))
    details = (
        "\n".join([repr(each), f"  {each.current.requests}", *each.current.alerts]) for each in comparisons
    )
    (folder / "runs.txt").write_text("\n\n".join(details))
    return comparisons
