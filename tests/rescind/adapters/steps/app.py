"""Runs a test's local functions as workflows and activities."""

import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from datetime import timedelta
from typing import Any

from temporalio import workflow
from temporalio.client import Client, WorkflowFailureError
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from rescind import RescindPlugin, Saga, SagaReport
from rescind.recovery import UndoSagaInput, start_undo
from tests.rescind.sagas import Handle
from tests.support.sdk_limits import long_deadlock_limit

Body = Callable[[], Awaitable[Any]]
BODIES: dict[str, Body] = {}
SECOND = timedelta(seconds=1)
_ERROR_FIELDS = (
    "type",
    "activity_type",
    "retry_state",
    "non_retryable",
    "details",
    "category",
    "last_heartbeat_details",
)


@workflow.defn
class RunBody:
    """Runs the function that is registered under its workflow ID."""

    is_resumed = is_paused = False

    @workflow.run
    async def run(self, _input: Any = None) -> Any:
        return await BODIES[workflow.info().workflow_id]()

    @workflow.update
    async def wait_until_paused(self) -> None:
        await workflow.wait_condition(lambda: self.is_paused)

    @workflow.signal
    def resume(self) -> None:
        self.is_resumed = True


async def pause() -> None:
    instance = workflow.instance()
    instance.is_paused = True
    await workflow.wait_condition(lambda: instance.is_resumed)


def then_pause(body: Body) -> Body:
    async def run() -> None:
        await body()
        await pause()

    return run


def retries(attempts: int, **options: Any) -> RetryPolicy:
    return RetryPolicy(**{"maximum_attempts": attempts, "initial_interval": SECOND / 20} | options)


def call(function: Any, *args: Any, **options: Any) -> Any:
    defaults = {"start_to_close_timeout": 60 * SECOND, "retry_policy": retries(3)}
    return workflow.start_activity(function, args=args, **defaults | options)


def call_locally(function: Any, *args: Any, **options: Any) -> Any:
    defaults = {"start_to_close_timeout": 15 * SECOND, "retry_policy": retries(3)}
    return workflow.start_local_activity(function, args=args, **defaults | options)


def in_saga(body: Body, *, fail: bool = False) -> Body:
    async def run() -> Any:
        async with Saga() as saga:
            result = await body()
            if fail:
                raise ApplicationError("a later step failed", type="Later")
            await saga.commit()
        return result

    return run


async def get_outcome(handle: Handle) -> Any:
    """Return the workflow's result, or the type of its failure."""
    try:
        return await handle.result()
    except WorkflowFailureError as error:
        return getattr(error.cause, "type", None) or type(error.cause).__name__


def describe_error(error: BaseException | None) -> list[Any]:
    """Return what a caller can read from an error and its causes."""
    if error is None:
        return []
    fields = {name: getattr(error, name) for name in _ERROR_FIELDS if hasattr(error, name)}
    message = error.message if isinstance(error, ApplicationError) else ""
    return [f"{type(error).__name__} {message} {fields}", *describe_error(error.__cause__)]


class App:
    """An application with its own task queue. Each `serve` block is one deployment."""

    client: Client

    def __init__(self, address: str, namespace: str, dsn: str) -> None:
        self.address, self.namespace, self.dsn, self.queue = address, namespace, dsn, str(uuid.uuid4())

    @asynccontextmanager
    async def serve(
        self,
        *activities: Any,
        tools: Sequence[Any] | None = (),
        client_options: Any = None,
        worker_options: Any = None,
        cache: int = 0,
        **options: Any,
    ) -> AsyncIterator[None]:
        """Run a worker, without the plugin if `tools` is None. By default every workflow task replays."""
        options = {"ledger": self.dsn, "sweeping": None, "operations": False, "approval_alerts": ()} | options
        plugins = [] if tools is None else [RescindPlugin(tools, **options)]
        self.client = await Client.connect(
            self.address, namespace=self.namespace, plugins=plugins, **client_options or {}
        )
        with ThreadPoolExecutor(100) as threads, long_deadlock_limit():
            async with Worker(
                self.client,
                task_queue=self.queue,
                activities=activities,
                workflow_runner=UnsandboxedWorkflowRunner(),
                max_cached_workflows=cache,
                max_heartbeat_throttle_interval=SECOND / 4,
                graceful_shutdown_timeout=SECOND,
                workflow_failure_exception_types=[workflow.NondeterminismError],
                **{"workflows": [RunBody], "activity_executor": threads, **(worker_options or {})},
            ):
                yield

    async def start(self, body: Body, **options: Any) -> Handle:
        BODIES[name := str(uuid.uuid4())] = body
        return await self.client.start_workflow(RunBody.run, id=name, task_queue=self.queue, **options)

    async def start_paused(self, body: Body) -> Handle:
        """Start a workflow, and wait until it has called `pause`."""
        handle = await self.start(body)
        await handle.execute_update(RunBody.wait_until_paused)
        return handle

    async def run(self, body: Body) -> Any:
        return await get_outcome(await self.start(body))

    async def undo(self, handle: Handle) -> SagaReport:
        saga = f"{handle.id}/{handle.first_execution_run_id}"
        params = UndoSagaInput(saga=saga, who="ada", why="test", committed=True, task_queue=self.queue)
        try:
            return await (await start_undo(self.client, params, join=True)).result()
        except WorkflowFailureError as error:
            return SagaReport.model_validate(error.cause.details[0])
