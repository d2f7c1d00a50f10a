"""Runs a workflow that has inherited a saga, as a child saga or from its previous run.

The interceptor wraps every run method in `run_with_inherited_saga`. Without an inherited saga, that adds no command to
those of `_workflow_end.py`.
"""

from collections.abc import Awaitable, Callable
from typing import Any

from pydantic import JsonValue
from pydantic_core import to_jsonable_python
from temporalio import workflow
from temporalio.exceptions import ApplicationError

from rescind._core.adapters._encoding import encode_value
from rescind._core.adapters._undoable import CHILD_SAGA_WORKFLOWS
from rescind._core.contract._errors import (
    SagaRefused,
)
from rescind._core.protocol._checkpoint import (
    SagaCheckpoint,
)
from rescind._core.protocol._saga_activities import CHILD_SAGA_MARKER
from rescind._core.saga._child import ChildSagaResult
from rescind._core.saga._preconditions import measure_json_bytes
from rescind._core.saga._registry import (
    find_unkeyed_block,
)
from rescind._core.saga._saga import Saga, saga_of_this_workflow
from rescind._core.saga._state import get_inherited_checkpoint
from rescind._core.saga._workflow_end import run_and_end_sagas, undo_interrupted_sagas


async def run_with_inherited_saga(run: Callable[[], Awaitable[Any]]) -> Any:
    """Run a workflow, and unwind an inherited saga if the workflow ends without entering it.

    A child saga returns its result together with its applied steps, and undoes those steps if it fails.
    """
    undo_interrupted_sagas()
    checkpoint = get_inherited_checkpoint()
    if checkpoint is None:
        return await run_and_end_sagas(run)
    if checkpoint.under is not None:
        return await _run_as_child_saga(run, checkpoint)
    return await _run_continued_workflow(run)


async def _run_as_child_saga(
    run: Callable[[], Awaitable[Any]], checkpoint: SagaCheckpoint
) -> ChildSagaResult:
    """Run a workflow as a child saga, and return its result together with its checkpoint for the parent."""
    if not workflow.unsafe.is_replaying():
        workflow.deprecate_patch(CHILD_SAGA_MARKER)  # a replay skips a deprecated marker
    try:
        is_implicit = workflow.info().workflow_type in CHILD_SAGA_WORKFLOWS
        result = await run_and_end_sagas(lambda: _run_in_implicit_saga(run) if is_implicit else run())
        child_result = _wrap_child_result(result)
    except GeneratorExit:  # garbage-collected with its worker, outside the workflow event loop
        raise
    except BaseException as error:  # `Saga` distinguishes failures from bugs and evictions
        if saga := saga_of_this_workflow():
            await saga.undo_after(error)
        await _undo_saga_if_not_entered(error)
        raise
    if checkpoint.steps:  # this child has continued as new, and its earlier runs made steps
        await _undo_saga_if_not_entered(_saga_not_entered_error())
    saga = saga_of_this_workflow()
    return child_result.model_copy(update={"part": saga.make_parent_checkpoint()}) if saga else child_result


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
    """Run a workflow that has inherited the open root saga without a key from its previous run."""
    try:
        result = await run_and_end_sagas(run)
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


async def _undo_saga_if_not_entered(error: BaseException) -> None:
    """If this run has not entered its inherited saga, enter it and fail its block with `error`, which undoes it."""
    if find_unkeyed_block() is None and not isinstance(error, workflow.ContinueAsNewError):
        async with Saga():
            raise error
