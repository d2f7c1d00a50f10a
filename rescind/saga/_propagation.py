"""Propagates a saga to continued runs and child workflows, and unwinds it if they never enter it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, NoReturn

from pydantic import JsonValue
from pydantic_core import to_jsonable_python
from temporalio import workflow
from temporalio.exceptions import ApplicationError
from temporalio.worker import ContinueAsNewInput, StartChildWorkflowInput, WorkflowOutboundInterceptor
from temporalio.workflow import ChildWorkflowHandle

from rescind.adapters._undoable import CHILD_SAGA_WORKFLOWS
from rescind.adapters._value_encoding import encode_value
from rescind.contract._errors import SagaRefused
from rescind.protocol._checkpoint import SAGA_HEADER, SagaCheckpoint
from rescind.saga._child import ChildSagaResult, pending_child_header
from rescind.saga._preconditions import measure_json_bytes
from rescind.saga._saga import Saga, saga_of_this_workflow
from rescind.saga._state import get_inherited_checkpoint, get_inherited_header


class SagaHeaderInterceptor(WorkflowOutboundInterceptor):
    """Adds the saga header to continue-as-new commands and child saga starts."""

    def continue_as_new(self, input: ContinueAsNewInput) -> NoReturn:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        saga = saga_of_this_workflow()
        header = get_inherited_header() if saga is None else saga.hand_on()
        if header is not None:
            input.headers = {**input.headers, SAGA_HEADER: header}
        super().continue_as_new(input)

    async def start_child_workflow(self, input: StartChildWorkflowInput) -> ChildWorkflowHandle[Any, Any]:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        if header := pending_child_header.get():
            input.headers = {**input.headers, SAGA_HEADER: header}
        return await super().start_child_workflow(input)


async def run_with_inherited_saga(run: Callable[[], Awaitable[Any]]) -> Any:
    """Run a workflow, and unwind an inherited saga if the workflow ends without entering it.

    A child saga returns its result together with its applied steps, and undoes those steps if it fails.
    """
    checkpoint = get_inherited_checkpoint()
    if checkpoint is None:
        return await run()
    if checkpoint.under is not None:
        return await _run_as_child_saga(run, checkpoint)
    return await _run_continued_workflow(run)


async def _run_as_child_saga(
    run: Callable[[], Awaitable[Any]], checkpoint: SagaCheckpoint
) -> ChildSagaResult:
    try:
        is_implicit = workflow.info().workflow_type in CHILD_SAGA_WORKFLOWS
        result = await (_run_in_implicit_saga(run) if is_implicit else run())
        child_result = _wrap_child_result(result)
    except GeneratorExit:  # garbage-collected with its worker, outside the workflow event loop
        raise
    except BaseException as error:  # `Saga` distinguishes failures from bugs and evictions
        if saga := saga_of_this_workflow():
            await saga.undo_after(error)
        await _undo_saga_if_not_entered(error)
        raise
    if checkpoint.steps:
        await _undo_saga_if_not_entered(_saga_not_entered_error())
    saga = saga_of_this_workflow()
    return child_result.model_copy(update={"part": saga.part()}) if saga else child_result


def _wrap_child_result(result: Any) -> ChildSagaResult:
    """Wrap the result for the parent. Fail if it is not serializable, which would block both workflows."""
    _require_serializable(result)
    child_result = ChildSagaResult(result=to_jsonable_python(result), part=SagaCheckpoint())
    _require_serializable(child_result)
    return child_result


def _require_serializable(value: object) -> None:
    try:
        measure_json_bytes(value)
    except ValueError as error:
        raise ApplicationError(
            f"the workflow's result {error}; its steps are undone", type="ContractBroken", non_retryable=True
        ) from None


async def _run_in_implicit_saga(run: Callable[[], Awaitable[Any]]) -> JsonValue:
    """Run a `saga_part` workflow, which has no saga block of its own."""
    async with Saga() as saga:
        result = encode_value(await run(), workflow.payload_converter())
        await saga.commit()
    return result


async def _run_continued_workflow(run: Callable[[], Awaitable[Any]]) -> Any:
    try:
        result = await run()
    except GeneratorExit:  # garbage-collected with its worker, outside the workflow event loop
        raise
    except BaseException as error:  # `Saga` distinguishes failures from bugs and evictions
        await _undo_saga_if_not_entered(error)
        raise
    await _undo_saga_if_not_entered(_saga_not_entered_error())
    return result


def _saga_not_entered_error() -> SagaRefused:
    return SagaRefused(
        "this run inherited a saga from the previous run but never entered it, so the saga is undone. Enter `async "
        "with Saga()` in every run"
    )


def workflow_has_saga() -> bool:
    """Return whether this run has entered or inherited a saga."""
    return saga_of_this_workflow() is not None or get_inherited_header() is not None


async def _undo_saga_if_not_entered(error: BaseException) -> None:
    if saga_of_this_workflow() is None:
        async with Saga():
            raise error
