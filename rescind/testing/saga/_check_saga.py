"""Chooses the fault injection runs, estimates their duration and collects the results."""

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
from rescind.testing.saga._faults import INJECTED_PREFIX, STEP_FAULTS, UNDO_FAULTS, Fault
from rescind.testing.saga._results import Point, SagaCheck, SagaNotTried
from rescind.testing.saga._run_evaluator import FaultRunEvaluator
from rescind.testing.saga._runner import (
    FaultRunner,
    OperatorCallback,
    RunResult,
    SnapshotSource,
    WorkflowUnderTest,
)

_LOG = logging.getLogger(__name__)

_ACTIVITY_THREADS = 64

_IN_FLIGHT_WAIT_SECONDS = 12.0
"""How long a Rescind tool waits for in-flight calls after a worker crash."""

_ALL_FAULTS = tuple(Fault)


async def check_saga(
    workflow: type,
    make_input: Callable[[], Any],
    world: SnapshotSource,
    *,
    activities: Sequence[Callable[..., Any]] = (),
    workflows: Sequence[type] = (),
    temporal: Client | str | None = None,
    plugins: Sequence[Plugin] = (),
    worker: Mapping[str, Any] | None = None,
    people: OperatorCallback | None = None,
    told: Callable[[Point], bool] | None = None,
    faults: Collection[Fault] = _ALL_FAULTS,
    at_a_time: int = 12,
    patience: timedelta = timedelta(minutes=1),
    say: Callable[[str], object] = _LOG.info,
) -> SagaCheck:
    """Run a workflow repeatedly on a Temporal server, injecting one fault per run, and compare the external state.

    Works with any Temporal saga, with or without Rescind. A worker interceptor injects the faults, so the application
    needs no changes. A run passes if all effects are applied, none remain, or each remaining effect is reported.

    Args:
        workflow: The workflow class.
        make_input: Creates a fresh workflow argument for each run, since a reused one could fail at the first step.
            May be async. Return a tuple if the workflow has several parameters.
        world: A function from that argument to a snapshot of the run's external state, which allows concurrent
            runs. With a `World` or a function without parameters, which see all state, runs are sequential.
        activities: The application's activities.
        workflows: Other workflows that the workflow starts.
        temporal: The application's client, or a server address. None starts a temporary server.
        plugins: Client plugins. Ignored if `temporal` is a client.
        worker: Additional arguments for `Worker`.
        people: Receives each workflow's handle and simulates operators, for example by approving or signalling.
        told: Returns whether the application itself reported a run's remaining effects. By default only Rescind's
            saga report counts.
        faults: The faults to inject.
        at_a_time: Maximum number of concurrent runs.
        patience: Timeout for one run, after which the workflow counts as hung.
        say: Receives a message with the estimated duration.

    Returns:
        The result of each run. Its `require()` raises if any run failed.

    Raises:
        SagaNotTried: Without faults, the workflow does not complete, has no steps or changes no observed state.
    """
    started = time.monotonic()
    application = WorkflowUnderTest(workflow, make_input, world, people, patience.total_seconds())
    async with AsyncExitStack() as stack:
        stack.enter_context(_suppress_injected_error_logs())
        if temporal is None:
            temporal = await asyncio.to_thread(stack.enter_context, own_temporal())
        if isinstance(temporal, str):
            temporal = await Client.connect(temporal, plugins=plugins, runtime=_get_quiet_runtime())
        runner = FaultRunner(temporal, application, at_a_time)
        options = _build_worker_options(worker or {}, runner)
        others = [other for other in workflows if other is not workflow]
        saga_worker = Worker(
            temporal, task_queue=runner.queue, workflows=[workflow, *others], activities=activities, **options
        )
        await stack.enter_async_context(saga_worker)
        baseline, varies = await _run_baseline(runner, application)
        say(_format_time_estimate(application.name, runner, baseline, faults))
        oracle = FaultRunEvaluator(baseline, varies, told)
        points = [oracle.evaluate_run(result) for result in await _run_with_faults(runner, baseline, faults)]
    return SagaCheck(
        workflow=application.name,
        steps=tuple(baseline.injector.steps.values()),
        made=baseline.changes,
        points=tuple(points),
        seconds=time.monotonic() - started,
    )


@contextmanager
def _suppress_injected_error_logs() -> Generator[None]:
    """Filter injected errors from the activity log, which would show a traceback for each."""
    log = logging.getLogger("temporalio.activity")

    def should_log(record: logging.LogRecord) -> bool:
        return not record.exc_info or INJECTED_PREFIX not in str(record.exc_info[1])

    log.addFilter(should_log)
    try:
        yield
    finally:
        log.removeFilter(should_log)


@cache
def _get_quiet_runtime() -> Runtime:
    """Return a runtime without SDK Core warnings. Many runs cause "activity not found" on purpose."""
    errors = TelemetryFilter(core_level="ERROR", other_level="ERROR")
    return Runtime(telemetry=TelemetryConfig(logging=LoggingConfig(filter=errors)))


def _build_worker_options(overrides: Mapping[str, Any], runner: FaultRunner) -> dict[str, Any]:
    threads = {
        "activity_executor": ThreadPoolExecutor(_ACTIVITY_THREADS),
        "max_concurrent_activities": _ACTIVITY_THREADS,
    }
    options = {**overrides} if "activity_executor" in overrides else {**threads, **overrides}
    options["interceptors"] = [*overrides.get("interceptors", ()), runner.interceptor]
    return options


async def _run_baseline(runner: FaultRunner, application: WorkflowUnderTest) -> tuple[RunResult, bool]:
    """Run twice without faults. Return the first run, and whether the two runs' effects differ."""
    first, second = await asyncio.gather(runner.run_once({}), runner.run_once({}))
    for result in (first, second):
        reason = ""
        if result.outcome.status is not WorkflowExecutionStatus.COMPLETED:
            messages = [result.outcome.summary, *result.injector.failures.values()]
            if result.operator_error:
                messages.append(result.operator_error)
            details = "; ".join(messages)
            reason = (
                f"ended as {details}. Provide valid input, and pass people=... if it waits for an operator"
            )
        elif not result.injector.steps:
            reason = "ran no activity on the test worker"
        elif not result.changes:
            reason = (
                "changed nothing in the snapshots. Make `world` include the state that its activities change"
            )
        if reason:
            message = f"In the baseline run, workflow {application.name} {reason}. No faults were injected"
            raise SagaNotTried(message)
    runner.baseline_seconds = first.injector.durations
    return first, {change.what for change in first.changes} != {change.what for change in second.changes}


async def _run_with_faults(
    runner: FaultRunner, baseline: RunResult, faults: Collection[Fault]
) -> list[RunResult]:
    """Fail each step first, which reveals the undo activities, then inject the other faults."""
    steps = baseline.injector.steps
    failing = await asyncio.gather(*(runner.run_once({step: Fault.FAILS}) for step in steps))
    most_undos = max(failing, key=lambda result: len(result.injector.steps.keys() - steps.keys()))
    plans = [{step: fault} for fault in STEP_FAULTS if fault in faults for step in steps]
    plans += [
        {**most_undos.injector.plan, undo: fault}
        for fault in UNDO_FAULTS
        if fault in faults
        for undo in most_undos.injector.steps
        if undo not in steps
    ]
    others = [runner.run_once(plan) for plan in plans]
    if baseline.injector.has_tools and Fault.REGRETTED in faults:
        others.append(runner.run_once({}, undo_after=True))
    return [*(failing if Fault.FAILS in faults else ()), *await asyncio.gather(*others)]


def _format_time_estimate(
    name: str, runner: FaultRunner, baseline: RunResult, faults: Collection[Fault]
) -> str:
    """Estimate the total duration from the baseline and each fault's delay.

    Concurrent runs overlap their waits but share the CPU. The baseline was measured with two runs at a time.
    """
    steps = len(baseline.injector.steps)
    waits = {Fault.LOST: 2.0, Fault.KILLED: 3.0 + _IN_FLIGHT_WAIT_SECONDS * baseline.injector.has_tools}
    delays = [waits.get(fault, 1.0) for fault in (Fault.FAILS, *STEP_FAULTS, *UNDO_FAULTS) if fault in faults]
    count, mode = steps * len(delays), "sequential"
    seconds = count * baseline.seconds + steps * sum(delays)
    if runner.concurrency > 1:
        mode = "concurrent"
        seconds = count * baseline.seconds / 2 + max([*delays, steps * sum(delays) / runner.concurrency])
    return f"{name}: {steps} steps, about {count} {mode} runs; estimated time {math.ceil(seconds)} s"
