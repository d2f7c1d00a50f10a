"""Chooses the fault injection runs, estimates their duration and collects the results."""

import asyncio
import logging
import time
import uuid
from collections.abc import Callable, Collection, Generator, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, contextmanager
from datetime import timedelta
from functools import cache
from typing import Any

from temporalio.client import Client, Plugin, WorkflowExecutionStatus
from temporalio.runtime import LoggingConfig, Runtime, TelemetryConfig, TelemetryFilter
from temporalio.worker import Worker

from rescind._core.ledger._development import assume_development
from rescind._core.plugin._plugin import RescindPlugin
from rescind._core.plugin._worker_setup import get_worker_setup
from rescind._temporal_compat import get_workflow_name, is_dynamic_workflow
from rescind.testing import _advice
from rescind.testing._temporal import own_temporal
from rescind.testing._variables import set_variable
from rescind.testing.saga._broken_undos import find_broken_undos
from rescind.testing.saga._expected_state import ExpectedState
from rescind.testing.saga._exploration import FaultExplorer
from rescind.testing.saga._faults import Fault
from rescind.testing.saga._http._plan import list_unreached_steps
from rescind.testing.saga._http._transports import TRANSPORTS
from rescind.testing.saga._http._verdicts import HttpFindings, judge_http_runs
from rescind.testing.saga._names import INJECTED_PREFIX, UNDO_PREFIX
from rescind.testing.saga._patience import Patience
from rescind.testing.saga._progress import Progress
from rescind.testing.saga._results import TIMEOUT_ADVICE, Point, RunVerdict, SagaCheck, SagaNotTried
from rescind.testing.saga._run_evaluator import FaultRunEvaluator, find_change_causes, find_ineffective_undos
from rescind.testing.saga._runner import (
    FaultRunner,
    OperatorCallback,
    RunResult,
    SnapshotSource,
    WorkflowUnderTest,
)

_LOG = logging.getLogger(__name__)

_ACTIVITY_THREADS = 64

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
    workers: Mapping[str, Mapping[str, Any]] | None = None,
    task_queue: str | None = None,
    workflow_type: str | None = None,
    leftovers: Collection[str] = (),
    optional: Collection[str] = (),
    people: OperatorCallback | None = None,
    long_lived: bool = False,
    told: Callable[[Point], bool] | None = None,
    faults: Collection[Fault] = _ALL_FAULTS,
    model_requests: bool = False,
    at_a_time: int = 12,
    patience: timedelta = timedelta(minutes=1),
    say: Callable[[str], object] = _LOG.info,
) -> SagaCheck:
    """Run a workflow repeatedly on a Temporal server, injecting one fault per run, and compare the external state.

    Works with any Temporal saga, with or without Rescind. A worker interceptor injects the faults, so the application
    needs no changes. A run passes if all effects are applied, none remain, or each remaining effect raises an
    alert or is listed in `leftovers`. A run that repeats the input of a committed one must not undo that one's work.

    Two runs without faults discover the steps, including those in child workflows. For a run that completes,
    timestamps and the parts of the state that differ between those two are not compared, but the amount by which a
    number changed is. A run that is rolled back must restore the initial state exactly. A note in the saga's
    report, such as residue, raises no alert and excuses no effect. A run also fails if its fault never triggered.
    Retry delays and the waits for the sweeper and for remote calls are shortened. A run that repeats an input may renew
    a value that `SagaCheck.varying` lists, such as an etag, and a step that stays applied may replace a value.

    A run that completes with other steps in place of a failed one is a fallback. Its steps get the same faults, up to
    three failures deep, but the check cannot know whether the fallback is intended. An effect belongs to the steps
    that were running when it appeared. If several steps change one value, an alert for one of them may not excuse it.

    A run that stops past a pivot passes if an operator was alerted. A run fails, even with an alert, if its rollback
    undid an earlier step but left the pivot's effect, as with a valid ticket whose payment was refunded.

    The runs that undo a saga after a retry, undo the first of two sagas, question a lookup or fail an HTTP request get
    a line in the report only if they fail. The report's last line counts the others, and names each step in which the
    check saw no HTTP request. A client's own backoff is not shortened, so it can add half a minute to a run.

    Besides the limits in `docs/testing.md`, the check has these:

    - A lookup that sees only a call's first write can pass if the call retries its later writes itself, or makes more
      than three. Only a call's first two writes and its last are failed, and each is refused only once.
    - In a call or a compensation, a read fails only if it looks like a write, as a GraphQL query does. So the check
      misses a classifier on a call that polls with GET after its write.
    - A step of `undoable_remote` gets no HTTP errors, and its lookup is not called directly. A Nexus call gets no
      faults, although its effects are checked.
    - If concurrent sagas of the workflow call the same activity, a fault may hit one saga twice and miss the other.
      Also test each saga separately.

    A `WARN` line in the report does not fail the check. It says how to fix a weakness, such as these:

    - A step lists a general error, such as `Exception`, as proof that nothing happened.
    - A step's permanent failure alerted an operator, because nothing in its declaration showed that the call had no
      effect.
    - A compensation's response was lost, and Rescind could not safely repeat it.
    - A compensation used up its retries and succeeded in no run, so that its step always needed an operator.
    - A step needed an operator although it has a lookup. The line quotes the cause.

    Args:
        workflow: The workflow class.
        make_input: Creates a fresh workflow argument for each run, since a reused one could fail at the first step.
            May be async. Return a tuple if the workflow has several parameters.
        world: A function from that argument to a snapshot of the run's external state, which allows concurrent
            runs. With a `World` or a function without parameters, which see all state, runs are sequential. A
            `World` with `keep_pending` also gets `Fault.PENDING`.
        activities: The application's activities.
        workflows: Other workflows that the workflow starts.
        temporal: The application's client, or a server address. None starts a temporary server.
        plugins: Client plugins. Ignored if `temporal` is a client.
        worker: Additional arguments for `Worker`.
        workers: The `Worker` arguments for each other task queue that the workflow uses, by queue name.
        task_queue: The workflow's task queue, if its code names it. Defaults to a unique name.
        workflow_type: The type under which to start a dynamic workflow. Defaults to its class name.
        leftovers: Steps whose effects may remain after a rollback without an alert, such as a sent email.
        optional: Steps that the workflow may complete without.
        people: Receives each workflow's handle and simulates operators, for example by approving or signalling.
            If a workflow waits for an operator past its pivot, this async function has five seconds to decide. After
            that time, or without `people`, the check terminates the workflow.
        long_lived: The workflow does not end by itself. A run ends when `people`, which sends its Updates, returns.
        told: Returns whether the application itself alerted someone to a run's remaining effects. By default only
            the steps that Rescind escalates to an operator count.
        faults: The faults to inject.
        model_requests: Also inject them into an agent framework's model requests, and its other activities that only
            read. This about doubles the number of runs.
        at_a_time: Maximum number of concurrent runs.
        patience: How long to wait while no run makes progress. Retries and endless polling are not progress. The
            unfinished runs are then marked `TIME`, and do not pass. If a compensation succeeds in no run and has
            taken this long in one, the check fails with its error and makes no further runs. It does not stop early
            if `told` is given.
        say: Receives the estimated duration, and then a line for each run as it ends. Later runs can still revise
            a verdict, so the returned result decides.

    Returns:
        The result of each run. Its `require()` raises if any run failed.

    Raises:
        SagaNotTried: Without faults, the workflow does not complete, has no steps, changes no observed state, or
            calls an activity that the check's workers do not receive.
    """
    started = time.monotonic()
    name = workflow_type or (
        workflow.__name__ if is_dynamic_workflow(workflow) else get_workflow_name(workflow)
    )
    queue = task_queue or f"check-saga-{uuid.uuid4().hex[:8]}"
    application = WorkflowUnderTest(
        workflow,
        name,
        queue,
        make_input,
        world,
        people,
        Patience(patience.total_seconds()),
        long_lived,
        model_requests,
    )
    async with AsyncExitStack() as stack:
        stack.enter_context(assume_development())
        stack.enter_context(_suppress_injected_error_logs())
        if Fault.HTTP_ERROR in faults:
            stack.enter_context(TRANSPORTS.allow_wrapping())
        if temporal is None:
            temporal = await asyncio.to_thread(stack.enter_context, own_temporal())
        if isinstance(temporal, str):
            temporal = await Client.connect(temporal, plugins=plugins, runtime=_get_quiet_runtime())
        has_plugin = any(isinstance(plugin, RescindPlugin) for plugin in temporal.config()["plugins"])
        runner = FaultRunner(temporal, application, at_a_time)
        main = {"workflows": list(dict.fromkeys([workflow, *workflows])), "activities": activities}
        for worker_queue, options in [(queue, {**main, **(worker or {})}), *(workers or {}).items()]:
            with set_variable("RESCIND_ALERT_URLS", ""):  # an injected fault must page nobody
                saga_worker = Worker(
                    temporal, task_queue=worker_queue, **_build_worker_options(options, runner)
                )
            if has_plugin:
                runner.runtimes[worker_queue] = get_worker_setup(saga_worker)._runtime  # pyright: ignore[reportPrivateUsage]  # noqa: SLF001  (the check calls lookups as this worker does)
            await stack.enter_async_context(saga_worker)
        baseline, expected = await _run_baseline(runner, name)
        progress = Progress(say)
        progress.report_start(name, runner, baseline, faults)
        allowed = _to_step_names(leftovers)

        def build_evaluator(explorer: FaultExplorer, runs: Sequence[RunResult]) -> FaultRunEvaluator:
            return FaultRunEvaluator(
                baseline,
                explorer.outcomes,
                explorer.forward_steps,
                explorer.compensations,
                find_change_causes([baseline, *runs]),
                find_ineffective_undos(runs),
                allowed.union(*(run.injector.add_call_names(allowed) for run in (baseline, *runs))),
                _to_step_names(optional),
                told,
                has_plugin=has_plugin,
            )

        explorer = FaultExplorer(
            runner,
            faults,
            expected,
            allowed,
            _to_step_names(optional),
            build_evaluator=build_evaluator,
            progress=progress,
        )
        # `told` may excuse a run that times out, so the check cannot know that it has failed.
        runs = await explorer.run_all(baseline, may_stop=told is None)
        skipped_clients = dict(TRANSPORTS.problems)
    oracle = build_evaluator(explorer, runs)
    points = tuple(map(oracle.evaluate_run, runs))
    http = judge_http_runs(explorer.http_runs, oracle)
    progress.report_late_failures(http.wrong)
    further = explorer.further
    notes = list(
        _count_runs("further runs with a retry, two sagas or a lookup", further.passed, further.left_out)
    )
    if runner.stopped_by:
        notes.append("stopped early, because a compensation keeps failing")
    elif Fault.HTTP_ERROR in faults:
        notes += _summarize_http_runs(http, list_unreached_steps(runner.finished), skipped_clients)
    broken_undos = find_broken_undos(run.injector.undos for run in (baseline, *runs))
    needed_operators = {
        step: cause
        for run in reversed(runs)
        for step, cause in oracle.explain_needed_operators(run)
        if UNDO_PREFIX + step not in broken_undos
    }
    return SagaCheck(
        workflow=name,
        steps=tuple(baseline.injector.steps.values()),
        made=baseline.changes,
        points=(*points, *further.wrong, *http.wrong),
        seconds=time.monotonic() - started,
        without_faults=tuple(call.description for call in baseline.bypassed),
        varying=tuple(dict.fromkeys(change for outcome in explorer.outcomes for change in outcome.varying)),
        _warnings=tuple(dict.fromkeys([*broken_undos.values(), *needed_operators.values(), *http.warnings])),
        _notes=tuple(notes),
        _passed_with_operator=sum(
            bool(point.found is RunVerdict.TOLD or run.sagas.alerts or run.sagas.unrepeated)
            for point, run in zip(points, runs, strict=True)
            if point.is_right
        ),
    )


def _count_runs(kind: str, passed: int, left_out: int) -> Iterator[str]:
    if passed or left_out:
        yield f"{kind}: {passed} passed" + (f", {left_out} left out" if left_out else "")


def _summarize_http_runs(
    http: HttpFindings, unreached: Sequence[str], skipped_clients: Mapping[str, str]
) -> Iterator[str]:
    yield from _count_runs("further runs with an HTTP error", http.passed, http.left_out)
    if unreached:
        yield f"no HTTP request was seen in: {', '.join(unreached)}"
    for client, problem in skipped_clients.items():
        yield f"no HTTP errors injected into {client} ({problem})"


def _to_step_names(steps: Collection[str]) -> set[str]:
    return {step.removesuffix("#1") for step in ([steps] if isinstance(steps, str) else steps)}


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


async def _run_baseline(runner: FaultRunner, name: str) -> tuple[RunResult, ExpectedState]:
    """Run twice without faults. Return the first run, and the changes that both have in common."""
    first, second = await asyncio.gather(runner.run_once({}), runner.run_once({}))
    problem = _find_baseline_problem(first) or _find_baseline_problem(second)
    expected = ExpectedState.from_runs(first.changes, second.changes)
    if problem or expected is None:
        problem = problem or (
            f"made {len(first.changes)} changes, but {len(second.changes)} when it was repeated. Make each run "
            "start from the same state"
        )
        is_unexplained = any(run.has_timed_out and not _awaits_approval(run) for run in (first, second))
        advice = f" {TIMEOUT_ADVICE}." if is_unexplained else ""
        raise SagaNotTried(f"In the baseline run, workflow {name} {problem}.{advice} No faults were injected")
    runner.baseline_seconds = first.injector.durations
    return first, expected


def _awaits_approval(run: RunResult) -> bool:
    return run.outcome.status is WorkflowExecutionStatus.RUNNING and bool(run.injector.awaiting_approval)


def _find_baseline_problem(run: RunResult) -> str | None:
    if run.bypassed_activities:
        return (
            f"called {run.bypassed_activities}, which the check's workers did not receive. Serve each task queue "
            "with workers={queue: {'activities': [...]}}, and stop other workers on it"
        )
    if _awaits_approval(run):
        steps = ", ".join(run.injector.awaiting_approval.values())
        error = f". `people` raised {run.operator_error}" if run.operator_error else ""
        return f"waits for the approval of {steps}{error}. {_advice.explain_awaited_approval()}"
    if run.outcome.status is not WorkflowExecutionStatus.COMPLETED:
        details = "; ".join(
            filter(None, [run.outcome.summary, *run.injector.failures.values(), run.operator_error])
        )
        return f"ended as {details}. Provide valid input, and pass people=... if it waits for an operator"
    if not run.injector.steps:
        return "ran no activity on the test worker"
    if not run.changes:
        return "changed nothing in the snapshots. Make `world` include the state that its activities change"
    return None
