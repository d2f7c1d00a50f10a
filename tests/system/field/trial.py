"""Runs operations under faults, concurrently, and judges each saga by the servers' own data."""

import asyncio
import itertools
import random
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal, get_args

from temporalio import workflow
from temporalio.client import Client
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from rescind import Grade, RescindPlugin, Saga
from rescind._core.ledger._views import SagaView
from rescind._core.protocol._status import SagaStatus
from rescind.ledger import Ledger, install
from rescind.recovery import Sweeping
from tests.rescind.alerts.pager import Pager
from tests.rescind.namespaces import client_with_sweeper, new_namespace
from tests.rescind.sagas import Handle, eventually
from tests.support.application import LEDGER_LOGIN
from tests.support.databases import create_database
from tests.support.exemptions import Exemption
from tests.system.field.proxy import Fault, FaultyProxy, Injection
from tests.system.harness import fetch_namespace_id, get_saga_id, ignore_closed_workflow, wait_for_outcome

Ending = Literal["commit", "later failure", "no retry", "cancel", "terminate"]
"""With `no retry` the call has one attempt. A cancellation or termination comes while the proxy holds the write."""
Verdict = Literal["right", "unverified", "escalated", "hangs", "wrong"]
VERDICTS: tuple[Verdict, ...] = ("right", "unverified", "escalated", "hangs", "wrong")

ORDINARY, REFUSED, EXISTING = "z", "r", "e"
"""The last letter of a user's ID: nothing special, the server refuses the write, or the effect exists already."""

FAULTS = {
    "no fault": Fault(),
    "lost request": Fault(loses="request"),
    "lost response": Fault(loses="response"),
    **{f"{seconds} s late": Fault(late_seconds=seconds) for seconds in (2, 10, 20)},
    "lost undo request": Fault(loses="request", write=2),
    "lost undo response": Fault(loses="response", write=2),
    "late undo": Fault(late_seconds=20, write=2),
}

_UNANSWERED_UNDOS = ("lost undo response", "late undo")
_QUEUE = "field"
_CONCURRENT_SAGAS = 60
_HANG_SECONDS = 600
_FINAL = (SagaStatus.DONE, SagaStatus.UNDONE, SagaStatus.NEEDS_A_PERSON, SagaStatus.NOT_CLEAN)
_numbers = itertools.count()


@dataclass(frozen=True)
class Operation:
    """An activity whose first argument is a user, and the means to inspect its server without the proxy."""

    name: str
    arguments: tuple[Any, ...]
    proxy: FaultyProxy
    prepare: Callable[[str], object]
    read: Callable[[str], object]
    applied: object
    """What `read` returns once the activity has taken effect exactly once."""
    attempts: int = 0
    """The call's `maximum_attempts`. Zero is Temporal's default, which is unlimited."""


@dataclass(frozen=True)
class Case:
    """A saga whose last step meets a fault, after earlier steps that meet none."""

    operation: Operation
    fault: str
    ending: Ending
    user: str = ORDINARY
    earlier: tuple[Operation, ...] = ()


@dataclass(frozen=True)
class Run:
    """The result of a case."""

    case: Case
    verdict: Verdict
    has_committed: bool
    is_as_claimed: bool
    was_injected: bool
    was_alerted: bool
    details: str

    @property
    def has_reported_unanswered_undo(self) -> bool:
        """Whether a compensation took effect without a response, was not repeated, and an operator was told."""
        return self.verdict == "unverified" and self.case.fault in _UNANSWERED_UNDOS and self.was_alerted

    @property
    def has_reported_late_request(self) -> bool:
        """Whether a late request did apply the step again after its undo, and an operator was told."""
        fault = FAULTS[self.case.fault]
        is_late_call = fault.late_seconds > 0 and fault.write == 1
        is_reported = self.verdict == "escalated" and not (self.has_committed or self.is_as_claimed)
        return is_late_call and is_reported and Exemption.LATE_COPY.excuse(repr(self))

    def __repr__(self) -> str:
        case = self.case
        return (
            f"{case.operation.name}, {case.fault}, {case.ending}, {case.user}: {self.verdict}; {self.details}"
        )


@workflow.defn
class RunCalls:
    """A saga of the given calls, each as its name, arguments and maximum attempts."""

    @workflow.run
    async def run(self, calls: list[tuple[str, list[Any], int]], ending: Ending) -> None:
        async with Saga() as saga:
            for name, arguments, attempts in calls:
                await workflow.execute_activity(
                    name,
                    args=arguments,
                    start_to_close_timeout=timedelta(seconds=30),
                    retry_policy=RetryPolicy(maximum_attempts=attempts),
                )
            if ending == "later failure":
                raise ApplicationError("a later check failed")
            await workflow.wait_condition(lambda: ending not in ("cancel", "terminate"))
            await saga.commit()


def build_cases(
    operations: Iterable[Operation],
    endings: Sequence[Ending] = get_args(Ending),
    user: str = ORDINARY,
    earlier: tuple[Operation, ...] = (),
) -> list[Case]:
    """Cross the operations with the faults and endings. A compensation's fault needs an effect and a later failure."""
    return [
        Case(operation, fault, ending, user, earlier)
        for operation, fault, ending in itertools.product(operations, FAULTS, endings)
        if FAULTS[fault].write == 1 or (ending, user) == ("later failure", ORDINARY)
    ]


async def run_trial(cases: Sequence[Case], activities: list[Any], environment: dict[str, str]) -> list[Run]:
    """Run the cases on one worker with a sweeper, in a namespace and a ledger of their own."""
    admin_dsn, dsn = create_database(environment)
    install(admin_dsn, workers=[LEDGER_LOGIN])
    address = environment["TEMPORAL_ADDRESS"]
    pager = Pager()
    plugin = RescindPlugin(ledger=dsn, alerts=[pager], sweeping=Sweeping(every=timedelta(seconds=5)))
    client = await Client.connect(address, namespace=await new_namespace(address, "field"), plugins=[plugin])
    slots = asyncio.Semaphore(_CONCURRENT_SAGAS)

    async def run(case: Case) -> Run:
        async with slots:
            return await _run_case(client, ledger, pager, case)

    with ThreadPoolExecutor(100) as threads:
        worker = Worker(
            client,
            task_queue=_QUEUE,
            workflows=[RunCalls],
            activities=activities,
            activity_executor=threads,
            workflow_runner=UnsandboxedWorkflowRunner(),
        )
        async with worker, client_with_sweeper(client), Ledger(dsn, connections=2) as ledger:
            runs = await asyncio.gather(*map(run, random.Random(1).sample(cases, len(cases))))
    print(_format_table(runs))  # noqa: T201 - the result, shown by `pytest -s`
    return runs


async def _run_case(client: Client, ledger: Ledger, pager: Pager, case: Case) -> Run:
    steps = {f"usr{next(_numbers):06}{ORDINARY}": operation for operation in case.earlier}
    user = f"usr{next(_numbers):06}{case.user}"
    steps[user] = case.operation

    def read() -> list[object]:
        return [operation.read(name) for name, operation in steps.items()]

    async def interrupt() -> None:
        if case.ending in ("cancel", "terminate"):
            await getattr(client.get_workflow_handle(user), case.ending)()

    for name, operation in steps.items():
        await asyncio.to_thread(operation.prepare, name)
    before = await asyncio.to_thread(read)
    fault = FAULTS[case.fault]
    injection = case.operation.proxy.injections[user] = Injection(fault, interrupt)
    calls = [
        (
            each.name,
            [name, *each.arguments],
            1 if name == user and case.ending == "no retry" else each.attempts,
        )
        for name, each in steps.items()
    ]
    handle = await client.start_workflow(RunCalls.run, args=[calls, case.ending], id=user, task_queue=_QUEUE)
    outcome, view = await _wait_for_saga(client, ledger, handle)
    if injection.has_arrived:  # the first final report must still be true after a late request
        await injection.done.wait()
    after = await asyncio.to_thread(read)

    has_committed = outcome == "COMPLETED"
    is_as_claimed = after == ([each.applied for each in steps.values()] if has_committed else before)
    needs_response = fault.loses == "response" or fault.late_seconds > 0
    rows = [
        (row.state.value, row.attempt, row.restoration, row.error) for row in (view.effects if view else ())
    ]
    verdict = _judge(view, has_committed, is_as_claimed)
    if verdict == "unverified" and case.fault in _UNANSWERED_UNDOS:
        with suppress(TimeoutError):
            await eventually(lambda: pager.was_alerted(handle), within=_HANG_SECONDS)
    return Run(
        case,
        verdict,
        has_committed,
        is_as_claimed,
        was_injected=injection.has_arrived and bool(injection.response) == needs_response,
        was_alerted=pager.was_alerted(handle),
        details=f"{user} {outcome}, {view and view.status.value}, from {before} to {after}, {rows}",
    )


async def _wait_for_saga(client: Client, ledger: Ledger, handle: Handle) -> tuple[str, SagaView | None]:
    """Return the workflow's outcome, and the saga when it first has a final status or the time is up."""
    saga = f"{await fetch_namespace_id(client)}/{get_saga_id(handle)}"
    outcome = "RUNNING"
    try:
        async with asyncio.timeout(_HANG_SECONDS):
            outcome, _ = await wait_for_outcome(handle, within=None)
            while not (view := await ledger.show(saga)) or view.status not in _FINAL:  # noqa: ASYNC110 - polls a server
                await asyncio.sleep(1)
    except TimeoutError:
        view = await ledger.show(saga)
        with ignore_closed_workflow():
            await handle.terminate()
    return outcome, view


def _judge(view: SagaView | None, has_committed: bool, is_as_claimed: bool) -> Verdict:
    """Data that contradicts the report is wrong even if the report says `unverified`."""
    if view is None or view.status not in _FINAL:
        return "hangs"
    if view.status.is_alarming:
        return "escalated"
    if not is_as_claimed or has_committed != (view.status is SagaStatus.DONE):
        return "wrong"
    grades = [row.restoration["grade"] for row in view.effects if isinstance(row.restoration, dict)]
    return "unverified" if Grade.UNVERIFIED in grades else "right"


def select(runs: list[Run], *names: str) -> list[Run]:
    """Return the runs of the named operations, each of which must have some."""
    selected = [run for run in runs if run.case.operation.name in names]
    assert {run.case.operation.name for run in selected} == set(names)
    return selected


def assert_none(runs: Iterable[Run]) -> None:
    """Fail with one line for each run."""
    lines = "\n".join(map(repr, runs))
    assert not lines, lines


def assert_faults_were_injected(runs: Sequence[Run]) -> None:
    """Fail if the proxy missed a write, or a late request did not reach the server."""
    assert {run.case.fault for run in runs} == set(FAULTS)
    assert_none(run for run in runs if run.case.fault != "no fault" and not run.was_injected)


def _format_table(runs: Sequence[Run]) -> str:
    """Return the number of each verdict by operation, as Markdown."""
    counts = Counter((run.case.operation.name, run.verdict) for run in runs)
    rows = [["Operation", *map(str.capitalize, VERDICTS)], ["---", *["---:"] * len(VERDICTS)]]
    for name in sorted({name for name, _ in counts}):
        rows.append([f"`{name}`", *(str(counts[name, verdict]) for verdict in VERDICTS)])  # noqa: PERF401 - clearer
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)
