"""The cost benchmark's workload, as a saga and as a hand-written workflow without guarantees."""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

with workflow.unsafe.imports_passed_through():
    from rescind import Call, Receipt, Repeat, Request, Restoration, Result, Saga, Tool
    from rescind.evidence import Refused

DEFAULT_STEP_COUNT = 5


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
        local: Whether the hand-written workflow uses local activities.
    """

    steps: int = DEFAULT_STEP_COUNT
    local: bool = False

    def build_request(self, number: int) -> WorkRequest:
        """Return the request for a step, counting from 1."""
        return WorkRequest(seconds=self.seconds, fails=self.fails and number == self.steps)


async def simulate_latency(seconds: float) -> None:
    """Simulate the latency of an external service."""
    if seconds:
        await asyncio.sleep(seconds)


@activity.defn
async def work(call: Call[WorkRequest]) -> WorkResult:
    """The tool's forward activity."""
    await simulate_latency(call.request.seconds)
    if call.request.fails:
        raise Refused("refused")
    return WorkResult(seconds=call.request.seconds)


@activity.defn
async def unwork(receipt: Receipt[WorkRequest, WorkResult]) -> Restoration:
    """The tool's compensation."""
    await simulate_latency(receipt.call.request.seconds)
    return Restoration.exact()


@activity.defn
async def bare_work(work: WorkRequest) -> WorkResult:
    """The hand-written forward activity."""
    await simulate_latency(work.seconds)
    if work.fails:
        raise ApplicationError("refused", type="Refused", non_retryable=True)
    return WorkResult(seconds=work.seconds)


@activity.defn
async def bare_unwork(work: WorkRequest) -> None:
    """The hand-written compensation."""
    await simulate_latency(work.seconds)


WORK_TOOL = Tool(
    name="benchmark.work",
    description="Take some time.",
    forward=work,
    compensate=unwork,
    is_reversible=True,
    repeat=Repeat.DEDUPLICATED,
    timeout=timedelta(seconds=5),
    undo_timeout=timedelta(seconds=5),
    quick=True,
)


@workflow.defn
class WithSaga:
    """The workload as a saga."""

    @workflow.run
    async def run(self, params: WorkloadInput) -> float:
        """Run the steps."""
        total = 0.0
        async with Saga() as saga:
            for number in range(1, params.steps + 1):
                total += (await saga.step(WORK_TOOL, params.build_request(number))).seconds
            await saga.commit()
        return total


@workflow.defn
class ByHand:
    """The baseline: plain activities with saga-like summaries and a list of compensations."""

    @workflow.run
    async def run(self, params: WorkloadInput) -> float:
        """Run the steps."""
        run: Callable[..., Awaitable[Any]]
        run = workflow.execute_local_activity if params.local else workflow.execute_activity
        options: dict[str, Any] = {"start_to_close_timeout": timedelta(seconds=8)}
        done: list[WorkRequest] = []
        total = 0.0
        try:
            for number in range(1, params.steps + 1):
                request = params.build_request(number)
                summary = f"benchmark.work seconds={params.seconds}"
                total += (await run(bare_work, request, summary=summary, **options)).seconds
                done.append(request)
        except Exception:
            for request in reversed(done):
                await run(
                    bare_unwork, request, summary=f"undo: benchmark.work seconds={params.seconds}", **options
                )
            raise
        return total
