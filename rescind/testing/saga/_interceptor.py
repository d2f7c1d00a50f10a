"""A worker interceptor that identifies steps and injects faults without changes to the application."""

import dataclasses
import json
from collections import Counter
from collections.abc import Mapping
from typing import Any, NoReturn

from temporalio import activity, workflow
from temporalio.api.common.v1 import Payload
from temporalio.common import RetryPolicy
from temporalio.worker import (
    ActivityInboundInterceptor,
    ContinueAsNewInput,
    ExecuteActivityInput,
    Interceptor,
    StartActivityInput,
    StartChildWorkflowInput,
    StartLocalActivityInput,
    WorkflowInboundInterceptor,
    WorkflowInterceptorClassInput,
    WorkflowOutboundInterceptor,
)
from temporalio.workflow import ActivityHandle, ChildWorkflowHandle

from rescind._core.approvals._payloads import RequestApprovalInput
from rescind._core.ledger._values import resource_scope
from rescind._core.protocol._activity_spec import is_internal_activity
from rescind._core.protocol._locks import LockRequest, OnceInput
from rescind._core.protocol._payloads import ForwardInput, StepRef, UndoInput
from rescind._core.protocol._remote_calls import BeginRemoteInput, FinishRemoteInput
from rescind._core.protocol._saga_activities import DeclarePivotInput
from rescind._core.saga._agent_frameworks import is_framework_read
from rescind._core.worker.runtime._application_calls import WrapperInterceptor
from rescind._core.worker.runtime._attempt import get_activity_state
from rescind.testing.saga._faults import ActivityKey, Fault, FaultInjector, format_numbered_name
from rescind.testing.saga._http._injector import watch_application_function

_POSITION_HEADER = "rescind-testing-place"

_FIRST_INPUTS = (OnceInput, LockRequest, DeclarePivotInput, ForwardInput)
"""The inputs of the activities with which a saga can begin."""

_REMOTE_WAIT_SECONDS = 10.0
"""Limits how long an undo waits for an interrupted remote call, which is otherwise the call's whole timeout."""


class FaultInterceptor(Interceptor):
    """Numbers each workflow's activities and passes their attempts to the run's `FaultInjector`.

    An agent framework's model requests and other reads are passed on only with `has_model_faults`.
    """

    def __init__(self, *, has_model_faults: bool) -> None:
        self.runs: dict[str, FaultInjector] = {}
        self.has_model_faults = has_model_faults

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        return _FaultActivityInbound(next, self)

    def workflow_interceptor_class(
        self,
        input: WorkflowInterceptorClassInput,  # noqa: A002  (Temporal's own parameter name)
    ) -> type[WorkflowInboundInterceptor]:
        """See base class."""
        return type("_BoundNumberingInbound", (_StepNumberingInbound,), {"runs": self.runs})


class _FaultActivityInbound(WrapperInterceptor):
    can_be_late = False

    def __init__(self, next: ActivityInboundInterceptor, root: FaultInterceptor) -> None:  # noqa: A002  (Temporal's own parameter name)
        super().__init__(next)
        self._runs = root.runs
        self._has_model_faults = root.has_model_faults

    async def execute_activity(self, input: ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        function = watch_application_function(input.fn)  # this has an effect only on the second pass
        return await super().execute_activity(
            input if function is input.fn else dataclasses.replace(input, fn=function)
        )

    async def intercept(self, call: ExecuteActivityInput) -> Any:
        end_wait_before_undo(call)
        params = next(iter(call.args), None)
        root, step, is_internal = self._identify_step(call.headers.get(_POSITION_HEADER), params)
        if run := self._runs.get(root):
            resource_scope.set(run.scope)  # a lock that one run leaves quarantined must not block the others
            run.observe_activity(params)
            run.watch_lookups(params)
        if run and isinstance(params, BeginRemoteInput | FinishRemoteInput):
            waits = params.model_dump(include={"seconds", "seconds_if_failed"})
            limited = {name: min(seconds, _REMOTE_WAIT_SECONDS) for name, seconds in waits.items()}
            call.args = [params.model_copy(update=limited)]
        if run is None or (is_framework_read(step.activity, call.headers) and not self._has_model_faults):
            return await self.proceed(call)
        if is_internal and not _changes_external_state(step.activity, params):
            outcome = await self.proceed(call)
        else:
            get_activity_state().headers = call.headers  # a lookup may be questioned before the call
            outcome = await run.run_attempt(step, params, lambda: self.proceed(call))
        run.note_outcome(params, outcome)
        return outcome

    def _identify_step(self, header: Payload | None, params: object) -> tuple[str, ActivityKey, bool]:
        """Return the attempt's root workflow ID and step, and whether Rescind made the call."""
        name = activity.info().activity_type
        if header is None and isinstance(params, StepRef):  # recovery workflows send none, but name the saga
            root = next((root for root, run in self._runs.items() if params.saga in run.sagas), "")
            # A step's key has its run's ID, and only its name is the same in the run that gets the fault.
            names = self._runs[root].steps_by_effect if root else {}
            return root, ActivityKey(names.get(params.key, params.step), name, 0), True
        root, workflow_path, (number, is_internal) = (
            json.loads(header.data) if header else ("", "", (0, False))
        )
        return root, ActivityKey(workflow_path, name, number), is_internal


def end_wait_before_undo(call: ExecuteActivityInput) -> None:
    """Let the request of `Saga(ask_before_undo=...)` expire at once, because a test has no operator to answer it."""
    params = next(iter(call.args), None)
    if isinstance(params, RequestApprovalInput) and params.is_before_undo:
        call.args = [params.model_copy(update={"seconds": 0})]


def _changes_external_state(name: str, params: object) -> bool:
    """Return whether Rescind's call is a step or a compensation, as opposed to bookkeeping, a lookup or a notice."""
    if isinstance(params, ForwardInput):
        return not isinstance(params, BeginRemoteInput)  # its effect comes from the call that follows
    return isinstance(params, UndoInput) and not name.startswith("rescind.")


def _allow_one_attempt(options: StartActivityInput | StartLocalActivityInput, params: object) -> None:
    if isinstance(params, ForwardInput):  # the ledger counts a step's attempts
        options.args = [params.model_copy(update={"tries": 1})]
    else:
        options.retry_policy = dataclasses.replace(options.retry_policy or RetryPolicy(), maximum_attempts=1)


class _StepNumberingInbound(WorkflowInboundInterceptor):
    runs: Mapping[str, FaultInjector]

    def init(self, outbound: WorkflowOutboundInterceptor) -> None:
        super().init(_StepNumberingOutbound(outbound, self.runs))


class _StepNumberingOutbound(WorkflowOutboundInterceptor):
    """Numbers activities and child workflows by type, and passes the number in a header."""

    def __init__(self, next: WorkflowOutboundInterceptor, runs: Mapping[str, FaultInjector]) -> None:  # noqa: A002  (Temporal's own parameter name)
        super().__init__(next)
        self._runs = runs
        info = next.info()  # handlers can start activities before the run method begins
        header = info.headers.get(_POSITION_HEADER)
        position: list[Any] = json.loads(header.data) if header else [info.workflow_id, "", {}]
        self.root = str(position[0])
        self.workflow_path = str(position[1])
        self.counts = Counter[str](position[2])

    def start_activity(self, input: StartActivityInput) -> ActivityHandle[Any]:  # noqa: A002  (Temporal's own parameter name)
        self._tag_activity(input)
        return super().start_activity(input)

    def start_local_activity(self, input: StartLocalActivityInput) -> ActivityHandle[Any]:  # noqa: A002  (Temporal's own parameter name)
        self._tag_activity(input)
        return super().start_local_activity(input)

    async def start_child_workflow(self, input: StartChildWorkflowInput) -> ChildWorkflowHandle[Any, Any]:  # noqa: A002  (Temporal's own parameter name)
        name = format_numbered_name(input.workflow, self._next_number(input.workflow))
        input.headers = self._add_position_header(input.headers, f"{self.workflow_path}{name}/", {})
        return await super().start_child_workflow(input)

    def continue_as_new(self, input: ContinueAsNewInput) -> NoReturn:  # noqa: A002  (Temporal's own parameter name)
        input.headers = self._add_position_header(input.headers, self.workflow_path, self.counts)
        super().continue_as_new(input)

    def _tag_activity(self, options: StartActivityInput | StartLocalActivityInput) -> None:
        step = ActivityKey(self.workflow_path, options.activity, self._next_number(options.activity))
        numbering = step.number, is_internal_activity(options.activity)
        options.headers = self._add_position_header(options.headers, self.workflow_path, numbering)
        if run := self._runs.get(self.root):
            params = next(iter(options.args), None)
            # Concurrent sagas begin in the same order in every run, but their activities reach the worker in any.
            if isinstance(params, _FIRST_INPUTS) and not workflow.unsafe.is_replaying():
                run.number_saga(params.saga)
            timeout = run.get_attempt_timeout(step, options.start_to_close_timeout, params)
            options.start_to_close_timeout = timeout
            if run.plan.get(step) is Fault.PENDING:
                _allow_one_attempt(options, params)

    def _next_number(self, name: str) -> int:
        self.counts[name] += 1
        return self.counts[name]

    def _add_position_header(
        self, headers: Mapping[str, Payload], workflow_path: str, numbering: object
    ) -> dict[str, Payload]:
        data = json.dumps([self.root, workflow_path, numbering]).encode()
        return {**headers, _POSITION_HEADER: Payload(metadata={"encoding": b"binary/plain"}, data=data)}
