"""The workflow interceptors that the plugin installs: one runs workflows and their handlers, one routes activities.

`SagaInterceptor` wraps the run method and the handlers, and installs `SagaOutboundInterceptor`, which turns calls into
steps. `RoutingInterceptor` sees each activity after that, and may change its task queue. Both run in every workflow of
a worker, so they must add no command to one without a saga. Workflow code reaches the worker's own state through extern
functions, whose results can differ on replay, and so must not choose a command without a marker.

Invalid input fails a workflow only if the workflow declares `failure_exception_types=[ValidationError]`. By default,
Temporal retries the workflow task forever, although no deployment can fix bad input. Other workflows keep that default,
because their mismatch may come from a bad deployment that can be reverted.
"""

import asyncio
import dataclasses
import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any, cast

from pydantic import BaseModel, ValidationError
from temporalio import worker, workflow
from temporalio.api.sdk.v1 import WorkflowMetadata
from temporalio.common import RawValue
from temporalio.converter import PayloadConverter
from temporalio.exceptions import ApplicationError
from temporalio.worker import (
    ExecuteWorkflowInput,
    HandleQueryInput,
    HandleSignalInput,
    HandleUpdateInput,
    WorkflowInboundInterceptor,
    WorkflowInterceptorClassInput,
    WorkflowOutboundInterceptor,
)

from rescind._core.approvals._payloads import (
    POLL_APPROVAL_ACTIVITY,
    RECORD_DECISION_ACTIVITY,
    REQUEST_APPROVAL_ACTIVITY,
    REQUEST_DECISION_ACTIVITY,
)
from rescind._core.contract._catalogue import Catalogue
from rescind._core.contract._errors import SagaUndone, UndoIncomplete
from rescind._core.contract._tracebacks import drop_engine_frames
from rescind._core.protocol._activity_spec import is_internal_activity
from rescind._core.protocol._checkpoint import SAGA_HEADER
from rescind._core.protocol._payloads import ForwardInput
from rescind._core.protocol._remote_calls import FENCE_STEP_ACTIVITY
from rescind._core.protocol._saga_activities import (
    MARK_STUCK_ACTIVITY,
    OPEN_SAGA_HEADER_PREFIX,
    OPEN_SAGA_QUERY,
)
from rescind._core.saga._after_commit import mark_pause_after_commit
from rescind._core.saga._inherited_saga import run_with_inherited_saga
from rescind._core.saga._local_activities import WORKFLOW_CACHE_EXTERN_FUNCTION
from rescind._core.saga._outbound import SagaOutboundInterceptor
from rescind._core.saga._preconditions import CATALOGUE_EXTERN_FUNCTION, warn_about_missing_tool
from rescind._core.saga._quick_calls import QUICK_STEPS_EXTERN_FUNCTION
from rescind._core.saga._registry import QUERY, find_registry, owns_saga
from rescind._core.saga._saga import Saga
from rescind._core.saga._scheduling import make_unreadable_result_error
from rescind._core.saga._step import fail_if_unregistered
from rescind._core.saga._ui_details import LazyStepTable, current_live_details
from rescind._core.saga._workflow_end import run_signal_handler, run_update_handler
from rescind._temporal_compat import (
    METADATA_QUERY,
    edit_task_failures,
    fail_on_unreadable_results,
    redirect_failures_to_awaiters,
    track_activation_jobs,
)

ROUTE_EXTERN_FUNCTION = "rescind_route"
UNREGISTERED_TOOLS_EXTERN_FUNCTION = "rescind_unregistered_tools"

LEDGER_ONLY_ACTIVITIES = frozenset(
    spec.name
    for spec in (
        REQUEST_APPROVAL_ACTIVITY,
        REQUEST_DECISION_ACTIVITY,
        POLL_APPROVAL_ACTIVITY,
        RECORD_DECISION_ACTIVITY,
        MARK_STUCK_ACTIVITY,
        FENCE_STEP_ACTIVITY,
    )
)
"""These name a tool in their input but can run without it."""


def describe_argument_mismatch(name: str, run: Callable[..., Any], args: Sequence[Any]) -> str:
    """Describe how `args` fail to match the run method of the workflow `name`, or return an empty string.

    The data converter has already validated JSON payloads. This catches a wrong argument count, null and bytes.
    """
    parameters = list(inspect.signature(run, eval_str=True).parameters.values())[1:]  # without `self`
    if any(param.kind is param.VAR_POSITIONAL for param in parameters):
        return ""
    required = [param for param in parameters if param.default is param.empty]
    if not len(required) <= len(args) <= len(parameters):
        expected = (
            ", ".join(f"`{param.name}` ({_format_parameter_type(param)})" for param in parameters) or "none"
        )
        return f"{name} was given {len(args)} arguments, but takes {len(parameters)}: {expected}"
    for param, value in zip(parameters, args, strict=False):
        if _is_pydantic_class(param.annotation) and not isinstance(value, param.annotation):
            actual = "null" if value is None else f"a {type(value).__name__}"
            type_name = _format_parameter_type(param)
            return f"{name} was given {actual} for `{param.name}`, which must be a JSON object of {type_name}"
    return ""


def _is_pydantic_class(annotation: object) -> bool:
    return isinstance(annotation, type) and issubclass(annotation, BaseModel)


def _format_parameter_type(parameter: inspect.Parameter) -> str:
    annotation = parameter.annotation
    return annotation.__name__ if isinstance(annotation, type) else str(annotation)


def get_worker_catalogue() -> Catalogue:
    """Return the worker's tools from outside the sandbox, or raise `ApplicationError` if it has no catalogue."""
    functions = cast("Mapping[str, Callable[[], Catalogue]]", workflow.extern_functions())
    get_catalogue = functions.get(CATALOGUE_EXTERN_FUNCTION)
    if get_catalogue is None:
        raise ApplicationError(
            "this worker has no catalogue, so nothing was started; pass RescindPlugin(tools, ...) to its client",
            type="NoCatalogue",
            non_retryable=True,
        )
    return get_catalogue()


class SagaInterceptor(worker.Interceptor):
    """Keeps bad input and bad signals from blocking or abandoning a saga, and carries it across continue-as-new.

    A workflow that uses `Saga` and sets `failure_exception_types=[ValidationError]` also fails on missing, extra or
    null arguments, for which Temporal would retry the first workflow task indefinitely.

    Temporal closes a workflow without running its `finally` blocks after a failure in a signal handler, in a
    `wait_condition` predicate or while decoding a result. That would leave the saga neither sealed nor undone, so the
    first is delayed until the sagas are undone, and the other two are raised at the pending `await`.

    Args:
        catalogue: Returns the worker's tools, for workflows that select tools by name.
    """

    def __init__(self, catalogue: Callable[[], Catalogue]) -> None:
        self._catalogue = catalogue

    def workflow_interceptor_class(
        self,
        input: WorkflowInterceptorClassInput,  # noqa: A002  (Temporal's own parameter name)
    ) -> type[WorkflowInboundInterceptor]:
        """See base class."""
        input.unsafe_extern_functions[CATALOGUE_EXTERN_FUNCTION] = self._catalogue
        return _SagaInboundInterceptor


class EnableLocalActivitiesInterceptor(worker.Interceptor):
    """Lets a worker with a workflow cache run reports, and optionally quick steps, as local activities."""

    def __init__(self, *, quick_steps: bool) -> None:
        self._quick_steps = quick_steps

    def workflow_interceptor_class(
        self,
        input: WorkflowInterceptorClassInput,  # noqa: A002  (Temporal's own parameter name)
    ) -> None:
        """See base class."""
        input.unsafe_extern_functions[WORKFLOW_CACHE_EXTERN_FUNCTION] = lambda: True
        if self._quick_steps:
            input.unsafe_extern_functions[QUICK_STEPS_EXTERN_FUNCTION] = lambda: True


class _SagaInboundInterceptor(WorkflowInboundInterceptor):
    def init(self, outbound: WorkflowOutboundInterceptor) -> None:
        self._details = LazyStepTable()
        self._run_task: asyncio.Task[Any] | None = None
        redirect_failures_to_awaiters(query=QUERY, header=SAGA_HEADER)
        fail_on_unreadable_results(make_unreadable_result_error)
        track_activation_jobs()
        edit_task_failures(mark_pause_after_commit, query=QUERY)
        super().init(SagaOutboundInterceptor(outbound))

    async def execute_workflow(self, input: ExecuteWorkflowInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        current_live_details.set(self._details)
        self._run_task = asyncio.current_task()
        try:
            return await run_with_inherited_saga(lambda: self._validate_and_execute(input))
        except (SagaUndone, UndoIncomplete) as failure:
            drop_engine_frames(failure)
            raise

    async def _validate_and_execute(self, input: ExecuteWorkflowInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        registry = find_registry()
        if registry and registry.has_handler_failed:  # before the run method could start
            raise asyncio.CancelledError
        if _is_validation_error_fatal() and _uses_saga(input.type):
            mismatch = describe_argument_mismatch(workflow.info().workflow_type, input.run_fn, input.args)
            if mismatch:
                raise ApplicationError(
                    f"{mismatch}. Nothing was started and nothing has changed. Start the workflow again with valid "
                    "input.",
                    type=ValidationError.__name__,
                    non_retryable=True,
                )
        return await super().execute_workflow(input)

    async def handle_query(self, input: HandleQueryInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        if input.query == OPEN_SAGA_QUERY:  # the name of a header carries the saga's ID
            for header in input.headers:
                if header.startswith(OPEN_SAGA_HEADER_PREFIX):
                    return owns_saga(header.removeprefix(OPEN_SAGA_HEADER_PREFIX))
        result = await super().handle_query(input)
        if input.query == METADATA_QUERY and isinstance(result, RawValue):
            metadata: WorkflowMetadata = PayloadConverter.default.from_payload(
                result.payload, WorkflowMetadata
            )
            registry = find_registry()
            self._details.add_to(metadata, registry.render_keyed_sagas() if registry else "")
            return RawValue(PayloadConverter.default.to_payload(metadata))
        return result

    async def handle_signal(self, input: HandleSignalInput) -> None:  # noqa: A002  (Temporal's own parameter name)
        current_live_details.set(self._details)
        await run_signal_handler(
            lambda: self.next.handle_signal(input), lambda: self._run_task and self._run_task.cancel()
        )

    async def handle_update_handler(self, input: HandleUpdateInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        current_live_details.set(self._details)
        return await run_update_handler(lambda: self.next.handle_update_handler(input))


def _uses_saga(cls: type) -> bool:
    """Return whether the workflow is Rescind's, or `Saga` is named in its methods or the functions that they call.

    Input is validated before the workflow runs, so only its code can show whether it has a saga.
    """
    pending = [method for base in cls.__mro__ for method in vars(base).values() if inspect.isfunction(method)]
    seen = set(pending)
    while pending:
        function = inspect.unwrap(pending.pop())
        if not inspect.isfunction(function):
            continue
        for name in function.__code__.co_names:
            value = function.__globals__.get(name)
            if name == Saga.__name__ or (inspect.isclass(value) and issubclass(value, Saga)):
                return True
            if inspect.isfunction(value) and value not in seen:
                seen.add(value)
                pending.append(value)
    return cls.__module__.startswith("rescind.")


def _is_validation_error_fatal() -> bool:
    """Return whether the workflow's failure exception types include `ValidationError`."""
    return workflow.is_failure_exception(ValidationError.from_exception_data("", []))


class RoutingInterceptor(worker.WorkflowInboundInterceptor):
    """Lets the worker redirect activities. Temporal does not compare task queues on replay."""

    def init(self, outbound: worker.WorkflowOutboundInterceptor) -> None:
        """See base class."""
        super().init(_RoutingOutboundInterceptor(outbound))


class _RoutingOutboundInterceptor(worker.WorkflowOutboundInterceptor):
    def start_activity(self, input: worker.StartActivityInput) -> workflow.ActivityHandle[Any]:  # noqa: A002  (Temporal's own parameter name)
        input = fail_if_unregistered(input)  # noqa: A001  (Temporal's own parameter name)
        if workflow.unsafe.is_replaying():
            return super().start_activity(input)
        functions = cast("Mapping[str, Callable[..., str]]", workflow.extern_functions())
        own_queue = workflow.info().task_queue
        requested = input.task_queue or own_queue
        _warn_if_tool_is_missing(input.args, requested)
        with workflow.unsafe.sandbox_unrestricted(), workflow.unsafe.imports_passed_through():
            chosen = functions[ROUTE_EXTERN_FUNCTION](
                requested, input.activity, _get_needed_tool(input), own_queue
            )
        if chosen == requested:
            return super().start_activity(input)
        return super().start_activity(dataclasses.replace(input, task_queue=chosen))

    def start_local_activity(self, input: worker.StartLocalActivityInput) -> workflow.ActivityHandle[Any]:  # noqa: A002  (Temporal's own parameter name)
        if not workflow.unsafe.is_replaying():
            _warn_if_tool_is_missing(input.args, workflow.info().task_queue)
        return super().start_local_activity(input)


def find_unregistered_tools(task_queue: str, tools: list[str]) -> dict[str, bool]:
    """Return the tools that no known worker of a task queue has. The result differs on replay.

    A tool maps to True if it is certainly missing, and to False if its worker may have yet to start.
    """
    functions = cast("Mapping[str, Callable[..., dict[str, bool]]]", workflow.extern_functions())
    find = functions.get(UNREGISTERED_TOOLS_EXTERN_FUNCTION)
    with workflow.unsafe.sandbox_unrestricted(), workflow.unsafe.imports_passed_through():
        return find(task_queue, tools) if find else {}


def _warn_if_tool_is_missing(args: Sequence[object], queue: str) -> None:
    """Log a warning if no known worker has the tool of a `Tool` step.

    The step is scheduled anyway, because a deploy may be under way. The sweeper alerts if it keeps waiting.
    """
    params = args[0] if args else None
    # Remote steps have a subclass as their input, and `undoable` calls set `tries`.
    if (
        type(params) is ForwardInput
        and params.tries is None
        and find_unregistered_tools(queue, [params.tool])
    ):
        warn_about_missing_tool(params.tool, queue)


def _get_needed_tool(call: worker.StartActivityInput) -> str | None:
    """Return the tool that a worker must have to run one of Rescind's activities, or None if it needs none."""
    if not call.args or not is_internal_activity(call.activity) or call.activity in LEDGER_ONLY_ACTIVITIES:
        return None
    return getattr(call.args[0], "tool", None)
