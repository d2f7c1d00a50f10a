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

from rescind.adapters._payloads import written
from rescind.adapters._undoable import PARTS
from rescind.contract._errors import SagaRefused
from rescind.protocol._checkpoint import HEADER, EarlierRuns
from rescind.saga._child import ChildAnswer, handed_down
from rescind.saga._saga import Saga, saga_of_this_workflow
from rescind.saga._state import handed_to_this_run, header_of_this_run
from rescind.saga._validation import size_of


class HandOn(WorkflowOutboundInterceptor):
    """Adds the saga header to continue-as-new commands and child saga starts."""

    def continue_as_new(self, input: ContinueAsNewInput) -> NoReturn:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        saga = saga_of_this_workflow()
        header = header_of_this_run() if saga is None else saga.hand_on()
        if header is not None:
            input.headers = {**input.headers, HEADER: header}
        super().continue_as_new(input)

    async def start_child_workflow(self, input: StartChildWorkflowInput) -> ChildWorkflowHandle[Any, Any]:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        if header := handed_down.get():
            input.headers = {**input.headers, HEADER: header}
        return await super().start_child_workflow(input)


async def entered_or_undone(run: Callable[[], Awaitable[Any]]) -> Any:
    """Run a workflow, and unwind an inherited saga if the workflow ends without entering it.

    A child saga returns its result together with its applied steps, and undoes those steps if it fails.
    """
    checkpoint = handed_to_this_run()
    if checkpoint is None:
        return await run()
    if checkpoint.under is not None:
        return await _as_a_part(run, checkpoint)
    return await _as_an_heir(run)


async def _as_a_part(run: Callable[[], Awaitable[Any]], checkpoint: EarlierRuns) -> ChildAnswer:
    try:
        result = await (_in_a_saga(run) if workflow.info().workflow_type in PARTS else run())
        child_result = _answer(result)
    except GeneratorExit:  # garbage-collected with its worker, outside the workflow event loop
        raise
    except BaseException as error:  # `Saga` distinguishes failures from bugs and evictions
        if saga := saga_of_this_workflow():
            await saga.undo_after(error)
        await _undo_if_not_entered(error)
        raise
    if checkpoint.steps:
        await _undo_if_not_entered(_not_entered())
    saga = saga_of_this_workflow()
    return child_result.model_copy(update={"part": saga.part()}) if saga else child_result


def _answer(result: Any) -> ChildAnswer:
    """Wrap the result for the parent. Fail if it is not serializable, which would block both workflows."""
    _refuse_formless(result)
    child_result = ChildAnswer(result=to_jsonable_python(result), part=EarlierRuns())
    _refuse_formless(child_result)
    return child_result


def _refuse_formless(value: object) -> None:
    try:
        size_of(value)
    except ValueError as error:
        raise ApplicationError(
            f"the workflow's result {error}; its steps are undone", type="ContractBroken", non_retryable=True
        ) from None


async def _in_a_saga(run: Callable[[], Awaitable[Any]]) -> JsonValue:
    """Run a `saga_part` workflow, which has no saga block of its own."""
    async with Saga() as saga:
        result = written(await run(), workflow.payload_converter())
        await saga.commit()
    return result


async def _as_an_heir(run: Callable[[], Awaitable[Any]]) -> Any:
    try:
        result = await run()
    except GeneratorExit:  # garbage-collected with its worker, outside the workflow event loop
        raise
    except BaseException as error:  # `Saga` distinguishes failures from bugs and evictions
        await _undo_if_not_entered(error)
        raise
    await _undo_if_not_entered(_not_entered())
    return result


def _not_entered() -> SagaRefused:
    return SagaRefused(
        "this run inherited a saga from the previous run but never entered it, so the saga is undone. Enter `async "
        "with Saga()` in every run"
    )


def has_saga() -> bool:
    """Return whether this run has entered or inherited a saga."""
    return saga_of_this_workflow() is not None or header_of_this_run() is not None


async def _undo_if_not_entered(error: BaseException) -> None:
    if saga_of_this_workflow() is None:
        async with Saga():
            raise error
