"""Turns calls declared with `undoable_remote` into saga steps, and reports undeclared Nexus calls."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Generator
from typing import Any, cast

from temporalio import workflow
from temporalio.api.common.v1 import Payload
from temporalio.worker import StartActivityInput, StartNexusOperationInput, WorkflowOutboundInterceptor
from temporalio.workflow import ActivityHandle, NexusOperationHandle

from rescind.adapters._remote import find_remote_declaration
from rescind.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind.contract._errors import SagaRefused
from rescind.protocol._payloads import ForwardInput
from rescind.protocol._remote_calls import UNDECLARED_CALL_HEADER
from rescind.saga._concurrency import raise_if_evicted
from rescind.saga._declaration_changes import is_declared_step, note_untracked_call
from rescind.saga._remote_step import RemoteStep, current_remote_step
from rescind.saga._saga import Saga, get_current_saga
from rescind.saga._setup_checks import warn_about_call_outside_saga
from rescind.saga._undoable_interceptor import is_internal_call

_REJECT_NEXUS_PATCH = "rescind-reject-nexus"

_SYSTEM_ENDPOINT_PREFIX = "__temporal"
"""The SDK sends some of its own requests, such as signal-with-start, as Nexus operations."""


class RemoteCallInterceptor(WorkflowOutboundInterceptor):
    """Wraps the interceptor for `undoable` calls. A remote step sends its own call through `direct` instead."""

    def __init__(self, outbound: WorkflowOutboundInterceptor, direct: WorkflowOutboundInterceptor) -> None:
        super().__init__(outbound)
        self._direct = direct

    def start_activity(self, input: StartActivityInput) -> ActivityHandle[Any]:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        if (step := current_remote_step.get()) and input.args and isinstance(input.args[0], ForwardInput):
            return cast("ActivityHandle[Any]", asyncio.create_task(step.execute(input)))
        queue = input.task_queue or workflow.info().task_queue
        declared = find_remote_declaration(None, input.activity, queue)
        is_unknown = (
            declared is None and input.arg_types is None and input.activity not in UNDOABLE_ACTIVITIES
        )
        if not (declared or is_unknown) or is_internal_call(input):
            return super().start_activity(input)
        if (saga := get_current_saga()) is None:
            if declared and not declared.retired:
                warn_about_call_outside_saga(input.activity)
            return super().start_activity(input)
        if declared is None:
            marked = {**input.headers, UNDECLARED_CALL_HEADER: Payload(metadata={"encoding": b"binary/null"})}
            return super().start_activity(dataclasses.replace(input, headers=marked))
        if not is_declared_step(input.activity, is_retired=declared.retired):
            return super().start_activity(input)
        step = RemoteStep(declared, input, queue, self._direct)
        return cast("ActivityHandle[Any]", asyncio.create_task(step.run(saga)))

    async def start_nexus_operation(
        self,
        input: StartNexusOperationInput[Any, Any],  # noqa: A002  (Temporal's own parameter name)
    ) -> NexusOperationHandle[Any]:
        """See base class."""
        if input.endpoint.startswith(_SYSTEM_ENDPOINT_PREFIX):
            return await super().start_nexus_operation(input)
        declared = find_remote_declaration(input.service, input.operation_name, input.endpoint)
        name = f"{input.service}/{input.operation_name}"
        if (saga := get_current_saga()) is None:
            if declared and not declared.retired:
                warn_about_call_outside_saga(name)
            return await super().start_nexus_operation(input)
        if declared is None or not is_declared_step(name, is_retired=declared.retired):
            _report_untracked_operation(saga, f"{input.endpoint}/{name}")
            note_untracked_call(name)
            return await super().start_nexus_operation(input)
        handle = _NexusStepHandle(RemoteStep(declared, input, input.endpoint, self._direct), saga)
        await handle.wait_until_started()
        return handle


def _report_untracked_operation(saga: Saga, name: str) -> None:
    try:
        saga.run_beside(name)
    except SagaRefused:
        if workflow.patched(_REJECT_NEXUS_PATCH):
            raise


class _NexusStepHandle(NexusOperationHandle[Any]):
    """Presents a remote step as an ordinary operation handle."""

    def __init__(self, step: RemoteStep, saga: Saga) -> None:
        self._step, self._task = step, asyncio.create_task(step.run(saga))

    async def wait_until_started(self) -> None:
        """Wait for an asynchronous operation's token, or else for the end of the step."""
        try:
            await workflow.wait_condition(lambda: bool(self.operation_token) or self._task.done())
        except asyncio.CancelledError:
            raise_if_evicted()
            self.cancel()
            await self._task
            raise
        if not self.operation_token:
            self._task.result()

    @property
    def operation_token(self) -> str | None:
        return self._step.operation_token

    def cancel(self) -> bool:
        return self._task.cancel()

    def __await__(self) -> Generator[Any, Any, Any]:
        return self._task.__await__()
