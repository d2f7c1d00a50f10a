"""Passes a run's sagas to the next run, in the headers of its continue-as-new command.

That has two stages. `pass_sagas_to_next_run` is synchronous, and adds the headers. The `ContinueAsNewError` then
reaches the wrapper of the run method or signal handler in `_workflow_end.py`, which can wait.

In a cancelled saga, `continue_as_new` raises the cancellation, so that the next run cannot commit that saga.

Histories store the headers, and the next run may be on a worker of another release. `protocol/_checkpoint.py` has their
models.
"""

import asyncio

from temporalio import workflow
from temporalio.worker import ContinueAsNewInput

from rescind._core.protocol._checkpoint import (
    KEYED_SAGAS_HEADER,
    SAGA_HEADER,
    InterruptedSaga,
    KeyedSagasHeader,
    encode_header,
)
from rescind._core.saga._block import SagaBlock, enclosing_blocks
from rescind._core.saga._cancellation import (
    is_workflow_cancelled,
)
from rescind._core.saga._patches import Patch
from rescind._core.saga._registry import (
    SagaRegistry,
    find_registry,
    find_unkeyed_block,
)
from rescind._core.saga._state import get_inherited_header
from rescind._core.saga._workflow_end import undo_interrupted_sagas
from rescind._temporal_compat import get_activity_name, is_cancellation_queued, take_queued_cancellation


def pass_sagas_to_next_run(command: ContinueAsNewInput) -> None:
    """Add the saga headers to a continue-as-new command."""
    # An inherited saga that this run has not entered passes on unchanged.
    header = get_inherited_header() if find_unkeyed_block() is None else None
    if header:
        command.headers = {**command.headers, SAGA_HEADER: header}
    undo_interrupted_sagas()  # a signal handler can get here before the run method starts
    registry = find_registry()
    candidates = dict.fromkeys((find_unkeyed_block(), *enclosing_blocks.get()))  # in order, without repeats
    blocks = [block for block in candidates if block and block.can_continue]
    has_unentered_keyed_saga = registry is not None and bool(registry.inherited.resumable)
    _raise_missed_cancellation(blocks, has_unentered_saga=bool(header) or has_unentered_keyed_saga)
    if registry:
        if not any(block.context.rollbacks.is_any_running for block in blocks):
            _add_saga_headers(command, registry, blocks)
        else:
            # The checkpoints must wait for the rollbacks, so `_prepare_continue_as_new` adds them. That is in time,
            # because the SDK reads the input only when the exception has left the interceptors.
            registry.delay_headers(lambda: _add_saga_headers(command, registry, blocks))


def _raise_missed_cancellation(blocks: list[SagaBlock], *, has_unentered_saga: bool) -> None:
    """Keep a cancelled saga from the next run, which would have no cancellation request and could commit it.

    For example, an order is cancelled while no worker runs, and then gets the signal for its next batch. The SDK
    delivers the signal first. A block checks for a delivered request itself, but an inherited saga may have none yet.
    """
    is_queued = bool(blocks or has_unentered_saga) and is_cancellation_queued()
    is_missed = is_queued or (has_unentered_saga and is_workflow_cancelled())
    if is_missed and Patch.CANCEL_BEFORE_CONTINUING.is_active():
        if is_queued:
            take_queued_cancellation()
        raise asyncio.CancelledError(workflow.cancellation_reason())


def _add_saga_headers(command: ContinueAsNewInput, registry: SagaRegistry, blocks: list[SagaBlock]) -> None:
    """Pass `blocks` to the next run to resume, and the other unfinished keyed sagas to undo.

    Undoing those in this run would delay continue-as-new, and lose the signals that arrive meanwhile.
    """
    checkpoints = {block.context.key: block.make_next_checkpoint() for block in blocks}
    headers = dict(command.headers)
    if unkeyed := checkpoints.pop("", None):
        headers[SAGA_HEADER] = unkeyed.payload()
    if _needs_keyed_sagas_header(registry, resumes_unkeyed=unkeyed is not None):
        interrupted = {
            key: _describe_interrupted(block) for key, block in registry.keyed.items() if block not in blocks
        }
        committed = registry.find_revocable_commit()
        header = KeyedSagasHeader(
            run_id=workflow.info().run_id,
            execution=registry.inherited.execution,
            resumable=registry.inherited.resumable | checkpoints,
            interrupted=interrupted,
            has_sealed_saga=registry.has_sealed_saga,
            untracked_calls=tuple(committed.untracked_calls) if committed else (),
            read_only_calls=tuple(sorted(committed.options.read_only_calls)) if committed else (),
        )
        headers[KEYED_SAGAS_HEADER] = encode_header(header)
    command.headers = headers
    for block in blocks:
        block.progress.pass_to_next_run()


def _needs_keyed_sagas_header(registry: SagaRegistry, *, resumes_unkeyed: bool) -> bool:
    """Return whether the next run needs the header, which also has facts about the saga without a key."""
    if registry.has_keyed_sagas:
        return True
    if registry.unkeyed is None:
        return False
    if registry.unkeyed.progress.is_sealed and not resumes_unkeyed:  # the next run must know about its commit
        return True
    # With `maximum_attempts=1`, a run without the header would take itself for a retry.
    return workflow.info().retry_policy is not None


def _describe_interrupted(block: SagaBlock) -> InterruptedSaga:
    names = tuple(get_activity_name(notifier) or str(notifier) for notifier in block.on_failure)
    context = block.context
    is_committed = context.progress.is_committed and not context.progress.is_unwinding
    return InterruptedSaga(checkpoint=context.make_checkpoint(), on_failure=names, is_committed=is_committed)
