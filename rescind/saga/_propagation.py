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

from rescind._temporal_compat import get_activity_name
from rescind.adapters._undoable import CHILD_SAGA_WORKFLOWS
from rescind.adapters._value_encoding import encode_value
from rescind.contract._errors import SagaRefused
from rescind.protocol._checkpoint import SAGA_HEADER, SagaCheckpoint, encode_header
from rescind.protocol._keyed_sagas import KEYED_SAGAS_HEADER, InterruptedSaga, KeyedSagasHeader
from rescind.saga._block import SagaBlock
from rescind.saga._child import ChildSagaResult, pending_child_header
from rescind.saga._preconditions import measure_json_bytes
from rescind.saga._registry import SagaRegistry, enclosing_blocks, find_registry, find_unkeyed_block
from rescind.saga._saga import Saga, saga_of_this_workflow
from rescind.saga._state import get_inherited_checkpoint, get_inherited_header
from rescind.saga._workflow_end import run_and_end_sagas, undo_interrupted_sagas


class SagaHeaderInterceptor(WorkflowOutboundInterceptor):
    """Adds the saga header to continue-as-new commands and child saga starts."""

    def continue_as_new(self, input: ContinueAsNewInput) -> NoReturn:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        if header := get_inherited_header() if find_unkeyed_block() is None else None:
            input.headers = {**input.headers, SAGA_HEADER: header}
        undo_interrupted_sagas()  # a signal handler can get here before the run method starts
        if registry := find_registry():
            candidates = dict.fromkeys((registry.unkeyed, *enclosing_blocks.get()))
            blocks = [block for block in candidates if block and block.can_continue]
            if all(task.done() for block in blocks for task in block.context.rollbacks):
                _add_saga_headers(input, registry, blocks)
            else:  # the SDK reads the input only when the exception has left the interceptors
                registry.add_delayed_headers = lambda: _add_saga_headers(input, registry, blocks)
        super().continue_as_new(input)

    async def start_child_workflow(self, input: StartChildWorkflowInput) -> ChildWorkflowHandle[Any, Any]:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        if header := pending_child_header.get():
            input.headers = {**input.headers, SAGA_HEADER: header}
        return await super().start_child_workflow(input)


def _add_saga_headers(command: ContinueAsNewInput, registry: SagaRegistry, blocks: list[SagaBlock]) -> None:
    """Pass `blocks` to the next run to resume, and the other unfinished keyed sagas to undo.

    Undoing those in this run would delay continue-as-new, and lose the signals that arrive meanwhile.
    """
    checkpoints = {block.context.key: block.make_next_checkpoint() for block in blocks}
    headers = dict(command.headers)
    if unkeyed := checkpoints.pop("", None):
        headers[SAGA_HEADER] = unkeyed.payload()
    if registry.has_keyed_sagas:
        interrupted = {
            key: _describe_interrupted(block) for key, block in registry.keyed.items() if block not in blocks
        }
        header = KeyedSagasHeader(
            run_id=workflow.info().run_id,
            execution=registry.inherited.execution,
            resumable=registry.inherited.resumable | checkpoints,
            interrupted=interrupted,
        )
        headers[KEYED_SAGAS_HEADER] = encode_header(header)
    command.headers = headers
    for block in blocks:
        block.mark_continued()


def _describe_interrupted(block: SagaBlock) -> InterruptedSaga:
    names = tuple(get_activity_name(notifier) or str(notifier) for notifier in block.on_failure)
    return InterruptedSaga(checkpoint=block.context.make_checkpoint(), on_failure=names)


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
    if find_unkeyed_block() is None and not isinstance(error, workflow.ContinueAsNewError):
        async with Saga():
            raise error
