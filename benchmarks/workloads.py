"""The cost benchmark's workload: a saga of tools, a saga of `undoable` activities, and a hand-written workflow."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Call, Receipt, Repeat, Request, Restoration, Result, Saga, Tool, undoable
from rescind.evidence import Refused
from tests.compat.keywords import new_keywords

STEP_COUNT = 5
_TIMEOUT = timedelta(seconds=10)

PROVIDER_CALLS = Counter[str]()
"""The calls of this process by kind, which show that every variant did the same work."""


class WorkRequest(Request):
    """A simulated provider call.

    Attributes:
        seconds: The provider's latency.
        fails: Whether the provider rejects the call.
    """

    seconds: float
    fails: bool = False


class WorkResult(Result):
    """The result of a simulated call."""

    seconds: float


class WorkloadInput(WorkRequest):
    """The workflow input.

    Attributes:
        fails: Whether the last step is rejected.
        steps: The number of steps.
        local: Whether the workflow calls the hand-written activities as local ones.
        lock: Whether the saga of tools declares a lock, which no other saga wants.
        final: Whether the saga of `undoable` activities makes its commit final.
    """

    steps: int = STEP_COUNT
    local: bool = False
    lock: bool = False
    final: bool = False

    def build_requests(self) -> list[WorkRequest]:
        """Return the request of each step."""
        return [
            WorkRequest(seconds=self.seconds, fails=self.fails and number == self.steps)
            for number in range(1, self.steps + 1)
        ]


async def call_provider(kind: str, seconds: float) -> None:
    """Count a call to the simulated provider and wait for its latency."""
    PROVIDER_CALLS[kind] += 1
    if seconds:
        await asyncio.sleep(seconds)


@activity.defn
async def work(call: Call[WorkRequest]) -> WorkResult:
    """The tool's forward activity."""
    await call_provider("forward", call.request.seconds)
    if call.request.fails:
        raise Refused("refused")
    return WorkResult(seconds=call.request.seconds)


@activity.defn
async def unwork(receipt: Receipt[WorkRequest, WorkResult]) -> Restoration:
    """The tool's compensation."""
    await call_provider("undo", receipt.call.request.seconds)
    return Restoration.exact()


@activity.defn
async def bare_work(work: WorkRequest) -> WorkResult:
    """The hand-written forward activity."""
    await call_provider("forward", work.seconds)
    if work.fails:
        raise ApplicationError("refused", type="Refused", non_retryable=True)
    return WorkResult(seconds=work.seconds)


@activity.defn
async def bare_unwork(work: WorkRequest) -> None:
    """The hand-written compensation."""
    await call_provider("undo", work.seconds)


WORK_TOOL = Tool(
    name="benchmark.work",
    description="Take some time.",
    forward=work,
    compensate=unwork,
    is_reversible=True,
    repeat=Repeat.DEDUPLICATED,
    timeout=_TIMEOUT,
    undo_timeout=_TIMEOUT,
    quick=True,
)
undoable(
    bare_work,
    undo=bare_unwork,
    idempotent=True,
    refused=["Refused"],
    undo_timeout=_TIMEOUT,
    **new_keywords(creates=True, undo_idempotent=True),
)


@workflow.defn
class WithTools:
    """The workload as a saga of tools."""

    @workflow.run
    async def run(self, params: WorkloadInput) -> None:
        """Run the steps."""
        async with Saga(locks=[workflow.info().workflow_id] if params.lock else []) as saga:
            for request in params.build_requests():
                await saga.step(WORK_TOOL, request)
            await saga.commit()


@workflow.defn
class WithUndoable:
    """The workload as a saga of the hand-written activities."""

    @workflow.run
    async def run(self, params: WorkloadInput) -> None:
        """Run the steps."""
        run: Callable[..., Awaitable[Any]]
        run = workflow.execute_local_activity if params.local else workflow.execute_activity
        async with Saga() as saga:
            for request in params.build_requests():
                await run(bare_work, request, start_to_close_timeout=_TIMEOUT)
            await saga.commit(final=params.final)


@workflow.defn
class WithHandler(WithUndoable):
    """The same saga in a workflow that can receive a signal, which makes its seal a regular activity."""

    @workflow.signal
    def nudge(self) -> None:
        """Do nothing."""

    @workflow.run
    async def run(self, params: WorkloadInput) -> None:
        """Run the steps."""
        await super().run(params)


@workflow.defn
class ByHand:
    """The baseline: plain activities and a list of compensations."""

    @workflow.run
    async def run(self, params: WorkloadInput) -> None:
        """Run the steps."""
        run: Callable[..., Awaitable[Any]]
        run = workflow.execute_local_activity if params.local else workflow.execute_activity
        done: list[WorkRequest] = []
        try:
            for request in params.build_requests():
                await run(bare_work, request, start_to_close_timeout=_TIMEOUT)
                done.append(request)
        except Exception:
            for request in reversed(done):
                await run(bare_unwork, request, start_to_close_timeout=_TIMEOUT)
            raise
