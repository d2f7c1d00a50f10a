"""The same programs without the plugin, with it, and inside a saga. The manual lists exactly what differs."""

import asyncio
import multiprocessing
import re
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from temporalio import exceptions
from temporalio.worker import SharedStateManager

from rescind import undoable
from tests.rescind.adapters.steps import programs
from tests.rescind.adapters.steps.app import SECOND, App, Body, describe_error, get_outcome, in_saga
from tests.rescind.adapters.steps.programs import CALLS, INFOS, PROGRAMS, QUICK_PROGRAMS, RUNNING
from tests.rescind.sagas import eventually

pytestmark = pytest.mark.ci

ROOT = Path(__file__).parents[4]

DIFFERENCES: dict[str, dict[str, str] | str] = {
    "Lookups": {"found_by_lookup": "outcome calls infos"},
    "No blind retry": {"not_safe_to_repeat": "calls infos"},
    "Watched requests": "wire/test_steps.py",
    "Fewer retries": "worker/rules/errors.txt",
    "Final errors": {"rejected_error": "outcome calls infos", "invalid_argument": "outcome"},
    "Failed calls": "saga/test_rules.py",
    "Waits": "worker/test_admission.py",
    "Timeouts": {"brief_overrun": "calls"},
    "Late results": {"brief_overrun_in_thread": "calls infos"},
    "Cause of a timeout": {"timeout_in_thread_after_an_error": "outcome"},
    "Missed heartbeats": "adapters/steps/test_long_activities.py",
    "Cancellation": {"abandon": "outcome", "caught_cancellation": "outcome"},
    "Compensations": "adapters/steps/test_overruns.py",
    "Own compensation calls": "adapters/steps/test_explicit_undo.py",
    "Error messages": "worker/test_unusual_errors.py",
    "Interceptors": "adapters/steps/test_context.py",
    "History": "adapters/steps/test_intercepted_calls.py",
    "Memo": "saga/test_retry_notes.py",
    "Calls after the end": "saga/test_final_commit.py",
    "Completion by hand": "adapters/steps/test_completions.py",
    "Tracebacks": "adapters/steps/test_logged_frames.py",
    "Async completion": {"async_completion": "outcome"},
    "Local activities": {"local": "infos", "local_failure": "infos"},
    "Process pools": {"process_pool": "outcome"},
    "Activity IDs": {"default_activity_id": "outcome"},
    "More that works": {"omitted_argument": "outcome", "client_in_thread": "outcome calls infos"},
    "Past a [pivot](pivot.md)": "reconciliation/test_pivot.py",
    "An agent's tools": "agents/test_openai_runs.py",
    "End of a workflow": "saga/test_block_exits.py",
    "Workflow failures": "saga/test_arguments.py",
    "Missing declarations": "adapters/steps/test_mistakes.py",
    "Restarts and remote steps": "saga/test_child.py",
}
"""For each difference in the manual: the programs that show it and what differs in them, or else its test file."""

EXPECTED = {
    name: set(aspects.split())
    for shown in DIFFERENCES.values()
    if isinstance(shown, dict)
    for name, aspects in shown.items()
}

CHEAPEST = {
    "own_options",
    "no_heartbeat_timeout",
    "executor",
    "non_retryable",
    "interceptor_reads",
    "long_message",
}
COMMON = {name for name in PROGRAMS if name.startswith("interceptor")} | {
    *(
        "attempts_exhausted",
        "non_retryable_by_policy",
        "no_time_for_a_retry",
        "empty_message",
        "local_failure",
    ),
    *("custom_type", "variadic", "defaults", "values_that_json_lacks"),
    *("wait_for_cancellation", "cancelled_thread", "heartbeat_details", "empty_heartbeat"),
}
OTHERS = PROGRAMS.keys() - CHEAPEST - COMMON - {"process_pool", "queued_for_a_thread"}
ON_ONE_THREAD = {
    "custom_type",
    "attempts_exhausted",
    "non_retryable",
    "heartbeat_details",
    "interceptor_reads",
}
COMMON_QUICK = {
    "method",
    "callable_class",
    "custom_type",
    "attempts_exhausted",
    "non_retryable",
    "interceptor_reads",
    "backoff_with_a_timer",
}
OTHER_QUICK = {
    *("by_name", "concurrent", "executor", "succeeds_on_retry", "non_retryable_by_policy", "own_retry_delay"),
    *("long_message", "interceptor_rejects", "not_safe_to_repeat", "found_by_lookup"),
    *("start_to_close", "start_to_close_in_thread", "schedule_to_close"),
    *("wait_for_cancellation", "try_cancel"),
}


async def observe(app: App, program: Body, *, saga: bool, is_quick: bool) -> dict[str, Any]:
    async def body() -> Any:
        try:
            return repr(await program())
        except exceptions.FailureError as error:
            # The SDK gives every timeout of a local activity the retry state CANCEL_REQUESTED.
            is_local_timeout = is_quick and isinstance(error.cause, exceptions.TimeoutError)
            return (
                [type(error).__name__, *describe_error(error.cause)]
                if is_local_timeout
                else describe_error(error)
            )

    # A busy machine must not time a workflow task out, which would repeat its local activities.
    handle = await app.start(in_saga(body) if saga else body, task_timeout=120 * SECOND if is_quick else None)
    outcome = await get_outcome(handle)
    await eventually(lambda: not RUNNING[handle.id], within=90)
    return {"outcome": outcome, "calls": CALLS[handle.id], "infos": INFOS[handle.id]}


def configure_worker(kind: str, stack: ExitStack) -> dict[str, Any]:
    converter = programs.WITH_CODEC if kind == "one thread and a codec" else programs.CONVERTER
    options: dict[str, Any] = {"interceptors": [programs.Interceptors()]}
    if kind == "processes":
        context = multiprocessing.get_context("spawn")
        manager = stack.enter_context(context.Manager())
        options["shared_state_manager"] = SharedStateManager.create_from_multiprocessing(manager)
        executor: Any = ProcessPoolExecutor(1, context)
    else:
        size = 1 if kind == "one thread and a codec" else 100
        executor = ThreadPoolExecutor(
            size, initializer=setattr, initargs=(programs.thread_state, "name", "mine")
        )
    options["activity_executor"] = stack.enter_context(executor)
    return {"client_options": {"data_converter": converter}, "worker_options": options, "cache": 200}


@pytest.mark.filterwarnings("ignore:Worker max_concurrent_activities")
@pytest.mark.parametrize(
    ("worker", "names"),
    [
        pytest.param("threads", CHEAPEST, id="cheapest"),
        pytest.param("threads", COMMON - CHEAPEST, id="common", marks=pytest.mark.trial),
        pytest.param("one thread and a codec", ON_ONE_THREAD, id="one thread", marks=pytest.mark.trial),
        pytest.param("threads", OTHERS, id="others", marks=pytest.mark.trial),
        pytest.param(
            "one thread and a codec",
            {"queued_for_a_thread", "timeout_after_an_error"},
            id="waits",
            marks=pytest.mark.trial,
        ),
        pytest.param("processes", {"process_pool"}, id="processes", marks=pytest.mark.trial),
        pytest.param("quick", COMMON_QUICK, id="common quick", marks=pytest.mark.trial),
        pytest.param("quick", OTHER_QUICK, id="other quick", marks=pytest.mark.trial),
    ],
)
async def test_programs_differ_only_as_listed(app: App, worker: str, names: set[str]) -> None:
    declared = [programs.process_pool] if worker == "processes" else programs.ACTIVITIES
    for function in declared:
        options = {"undo_if_unsure": True, "idempotent": True} | programs.DECLARATIONS[function]
        undoable(function, undo=lambda: None, undo_idempotent=True, creates=True, **options)
    activities, plain = [*declared, *programs.UNDECLARED], App(app.address, app.namespace, app.dsn)
    slots, problems = asyncio.Semaphore(4), []
    is_quick = worker == "quick"
    bodies = QUICK_PROGRAMS if is_quick else PROGRAMS

    async def compare(name: str) -> None:
        async with slots:
            modes = ((plain, False), (app, False), (app, True))
            without, *others = await asyncio.gather(
                *(observe(on, bodies[name], saga=saga, is_quick=is_quick) for on, saga in modes)
            )
        for seen, expected in zip(others, (set(), EXPECTED.get(name, set())), strict=True):
            unexpected = {aspect for aspect in seen if seen[aspect] != without[aspect]} ^ expected
            problems.extend(f"{name}, {a}:\n  {without[a]!s:.900}\n  {seen[a]!s:.900}" for a in unexpected)

    with ExitStack() as stack:
        async with (
            plain.serve(*activities, tools=None, **configure_worker(worker, stack)),
            app.serve(*activities, quick_steps=is_quick, **configure_worker(worker, stack)),
        ):
            await asyncio.gather(*map(compare, sorted(names)))
    assert not problems, "\n".join(problems)


def test_manual_lists_exactly_these_differences() -> None:
    lists = (ROOT / "docs/differences.md").read_text().partition("\n## Missed heartbeats")[0]
    assert sorted(re.findall(r"^- \*(.+?)\.\* ", lists, re.MULTILINE)) == sorted(DIFFERENCES)
    assert EXPECTED.keys() <= PROGRAMS.keys()
    assert all(
        (ROOT / "tests/rescind" / path).exists() for path in DIFFERENCES.values() if isinstance(path, str)
    )
