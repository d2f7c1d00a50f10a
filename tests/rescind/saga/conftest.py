"""Runs the engine's rules inside a real workflow, for tests that need its context but no activity."""

import asyncio
import inspect
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextvars import ContextVar
from typing import Any

import pytest
from temporalio import worker, workflow
from temporalio.client import Client
from temporalio.worker import Worker

InWorkflow = Callable[..., Awaitable[Any]]

_FUNCTIONS: dict[str, Callable[[], Any]] = {}
_RESULTS: dict[str, Any] = {}
_replies = ContextVar["Replies"]("replies")


class Replies:
    """Answers the current task's next activities with these results and errors, and keeps their inputs."""

    def __init__(self, *answers: Any) -> None:
        self.answers, self.calls = list(answers), []
        _replies.set(self)

    def start_activity(self, call: worker.StartActivityInput) -> Any:
        self.calls.append(call)
        answer, future = self.answers[len(self.calls) - 1], asyncio.Future()
        (future.set_exception if isinstance(answer, Exception) else future.set_result)(answer)
        return future

    async def run(self, work: Awaitable[Any]) -> Any:
        """Return the result or error of the work, which must use exactly these answers."""
        [result] = await asyncio.gather(work, return_exceptions=True)
        assert len(self.calls) == len(self.answers), result
        return result


class _Inbound(worker.WorkflowInboundInterceptor):
    def init(self, outbound: Any) -> None:
        outbound.start_activity = lambda call: _replies.get().start_activity(call)
        super().init(outbound)


class _Interceptor(worker.Interceptor):
    def workflow_interceptor_class(self, _: Any) -> Any:
        return _Inbound


@workflow.defn(sandboxed=False)
class CallFunction:
    """Calls the function that is registered under its workflow ID."""

    @workflow.run
    async def run(self) -> None:
        name = workflow.info().workflow_id
        try:
            result = _FUNCTIONS[name]()
            _RESULTS[name] = (await result if inspect.isawaitable(result) else result), None
        except (Exception, pytest.fail.Exception) as error:  # noqa: BLE001  (raised in the test)
            _RESULTS[name] = None, error


@pytest.fixture(scope="module")
async def in_workflow(stack_environment: dict[str, str]) -> AsyncIterator[InWorkflow]:
    """Calls a function in a new workflow without the plugin, and returns or raises what it does."""
    client, queue = await Client.connect(stack_environment["TEMPORAL_ADDRESS"]), f"rules-{uuid.uuid4()}"

    async def call(function: Callable[[], Any], **options: Any) -> Any:
        _FUNCTIONS[name := str(uuid.uuid4())] = function
        await client.execute_workflow(CallFunction.run, id=name, task_queue=queue, **options)
        result, error = _RESULTS.pop(name)
        if error:
            raise error
        return result

    async with Worker(client, task_queue=queue, workflows=[CallFunction], interceptors=[_Interceptor()]):
        yield call
