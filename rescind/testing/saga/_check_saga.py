"""The check itself: which runs there are, and how long they take."""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable, Collection, Generator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, contextmanager
from datetime import timedelta
from functools import cache
from typing import Any

from temporalio.client import Client, Plugin, WorkflowExecutionStatus
from temporalio.runtime import LoggingConfig, Runtime, TelemetryConfig, TelemetryFilter
from temporalio.worker import Worker

from rescind.testing._temporal import own_temporal
from rescind.testing.saga._faults import IN_STEPS, IN_UNDOS, PLANTED, Fault
from rescind.testing.saga._oracle import Judge
from rescind.testing.saga._results import Point, SagaCheck, SagaNotTried
from rescind.testing.saga._runner import Application, People, Runs, Seen, Tried

_LOG = logging.getLogger(__name__)

_THREADS = 64

_IN_FLIGHT = 12.0
"""Seconds for which a tool of Rescind waits after a worker's death, until nothing can be in flight any more."""

_EVERY_FAULT = tuple(Fault)


async def check_saga(
    workflow: type,
    make_input: Callable[[], Any],
    world: Seen,
    *,
    activities: Sequence[Callable[..., Any]] = (),
    workflows: Sequence[type] = (),
    temporal: Client | str | None = None,
    plugins: Sequence[Plugin] = (),
    worker: Mapping[str, Any] | None = None,
    people: People | None = None,
    told: Callable[[Point], bool] | None = None,
    faults: Collection[Fault] = _EVERY_FAULT,
    at_a_time: int = 12,
    patience: timedelta = timedelta(minutes=1),
    say: Callable[[str], object] = _LOG.info,
) -> SagaCheck:
    """Run a workflow again and again on a real Temporal server, each time with one thing going wrong, and compare.

    It works for any saga on Temporal, by hand or with Rescind. Nothing in the application changes: what goes wrong is
    planted around its activities by an interceptor of the worker that the check runs. A point is right where all is
    done, where nothing is left, or where people are told what is left and whose it is.

    Args:
        workflow: The workflow's class.
        make_input: Makes the workflow's argument anew for each run: an order that an earlier run has used up would
            fail at its first step. It may be an `async def`. A workflow with several parameters gets a tuple's items.
        world: A function of that argument that answers with what stands of it, as a value that is compared with `==`;
            then the runs go side by side. Or a `World`, or a function without a parameter, that sees all there is;
            then they go one after the other.
        activities: The application's activities.
        workflows: Other workflows that it starts.
        temporal: A client as the application makes it, or a server's address. None starts a server for this check.
        plugins: The client's plugins, where `temporal` is no client.
        worker: Further arguments of the application's `Worker`.
        people: What people do while a workflow runs, given its handle: approve, send signals.
        told: Whether people are told what a point has left, for applications that do so in their own way. Without it
            only a report of Rescind counts.
        faults: What is tried.
        at_a_time: Runs at a time, where they can go side by side.
        patience: How long a run may take; after it the workflow counts as one that does not end.
        say: Is told beforehand how long it takes.

    Returns:
        Each point; `require()` raises when one is wrong.

    Raises:
        SagaNotTried: Without trouble the workflow does not complete, has no steps, or changes nothing in this world.
    """
    began = time.monotonic()
    application = Application(workflow, make_input, world, people, patience.total_seconds())
    async with AsyncExitStack() as owned:
        owned.enter_context(_without_planted_errors())
        if temporal is None:
            temporal = await asyncio.to_thread(owned.enter_context, own_temporal())
        if isinstance(temporal, str):
            temporal = await Client.connect(temporal, plugins=plugins, runtime=_quiet())
        runs = Runs(temporal, application, at_a_time)
        options = _options(worker or {}, runs)
        others = [each for each in workflows if each is not workflow]
        await owned.enter_async_context(
            Worker(
                temporal,
                task_queue=runs.queue,
                workflows=[workflow, *others],
                activities=activities,
                **options,
            )
        )
        calm, varies = await _calm(runs, application)
        say(_forecast(application.name, runs, calm, faults))
        judge = Judge(calm, varies, told)
        points = [judge.point(each) for each in await _tried(runs, calm, faults)]
    return SagaCheck(
        workflow=application.name,
        steps=tuple(calm.run.steps.values()),
        made=calm.left,
        points=tuple(points),
        seconds=time.monotonic() - began,
    )


@contextmanager
def _without_planted_errors() -> Generator[None]:
    """Keep what was planted out of the log: the worker tells of each failed attempt with its whole traceback."""
    log = logging.getLogger("temporalio.activity")

    def is_of_interest(record: logging.LogRecord) -> bool:
        return not record.exc_info or PLANTED not in str(record.exc_info[1])

    log.addFilter(is_of_interest)
    try:
        yield
    finally:
        log.removeFilter(is_of_interest)


@cache
def _quiet() -> Runtime:
    """Without the core's warnings: that the server does not know an activity any more is what many runs are for."""
    errors = TelemetryFilter(core_level="ERROR", other_level="ERROR")
    return Runtime(telemetry=TelemetryConfig(logging=LoggingConfig(filter=errors)))


def _options(given: Mapping[str, Any], runs: Runs) -> dict[str, Any]:
    threads = {"activity_executor": ThreadPoolExecutor(_THREADS), "max_concurrent_activities": _THREADS}
    options = {**given} if "activity_executor" in given else {**threads, **given}
    options["interceptors"] = [*given.get("interceptors", ()), runs.finder]
    return options


async def _calm(runs: Runs, application: Application) -> tuple[Tried, bool]:
    """A run without trouble, and whether another one leaves other words in the world."""
    first, second = await asyncio.gather(runs.one({}), runs.one({}))
    for each in (first, second):
        wrong = ""
        if each.end.status is not WorkflowExecutionStatus.COMPLETED:
            words = "; ".join([each.end.words, *each.run.failures.values(), *filter(None, [each.unhelped])])
            wrong = f"has ended as {words}. Give it an input that it can do, and people=... where it waits for them"
        elif not each.run.steps:
            wrong = "has run no activity on the check's worker"
        elif not each.left:
            wrong = "has changed nothing in the world that was given: let that see what its activities change"
        if wrong:
            raise SagaNotTried(
                f"without any trouble the workflow {application.name} {wrong}. No trouble was tried"
            )
    runs.usual = first.run.took
    return first, {each.what for each in first.left} != {each.what for each in second.left}


async def _tried(runs: Runs, calm: Tried, faults: Collection[Fault]) -> list[Tried]:
    """Every point: first each step fails, which shows the undos; then all the others."""
    steps = calm.run.steps
    failing = await asyncio.gather(*(runs.one({step: Fault.FAILS}) for step in steps))
    most = max(failing, key=lambda each: len(each.run.steps.keys() - steps.keys()))
    plans = [{step: fault} for fault in IN_STEPS if fault in faults for step in steps]
    plans += [
        {**most.run.plan, undo: fault}
        for fault in IN_UNDOS
        if fault in faults
        for undo in most.run.steps
        if undo not in steps
    ]
    others = [runs.one(plan) for plan in plans]
    if calm.run.has_tools and Fault.REGRETTED in faults:
        others.append(runs.one({}, regret=True))
    return [*(failing if Fault.FAILS in faults else ()), *await asyncio.gather(*others)]


def _forecast(name: str, runs: Runs, calm: Tried, faults: Collection[Fault]) -> str:
    """How long it takes, from what the run without trouble has taken and what each trouble adds.

    Side by side they wait together, and share the machine: two have run so beside each other without trouble.
    """
    steps = len(calm.run.steps)
    waits = {Fault.LOST: 2.0, Fault.KILLED: 3.0 + _IN_FLIGHT * calm.run.has_tools}
    each = [waits.get(fault, 1.0) for fault in (Fault.FAILS, *IN_STEPS, *IN_UNDOS) if fault in faults]
    count, way = steps * len(each), "one after the other"
    seconds = count * calm.seconds + steps * sum(each)
    if runs.at_a_time > 1:
        way = "side by side"
        seconds = count * calm.seconds / 2 + max([*each, steps * sum(each) / runs.at_a_time])
    return f"{name}: {steps} steps, some {count} runs {way}; this takes about {math.ceil(seconds)} s"
