"""The sagas and steps that a workflow's plain call to a compensation can concern, given where it is made.

`own_undo/_compensation_calls.py` gets from the ledger the steps whose undo has the arguments of a call such as
`refund(...)`. Each is a `MatchedStep`, and may belong to any saga of the workflow. These functions tell it how the
calling task relates to such a step, and it decides from that whether the call becomes the undo, is skipped or runs as
written. They only read the run's state, but their results choose commands, so changing a result needs a `Patch`.

The caller's *handler* is the signal or Update handler, or the run method, from which the current task descends.
"""

import asyncio
import sys
from collections.abc import Iterable

from temporalio import workflow

from rescind._core.protocol._keys import SagaId, parse_saga_id
from rescind._core.protocol._saga_activities import MatchedStep
from rescind._core.protocol._states import RecordState
from rescind._core.saga._block import SagaBlock, enclosing_blocks
from rescind._core.saga._registry import current_handler, exiting_task, find_default_block, find_registry
from rescind._core.saga._state import get_inherited_checkpoint


def get_root_saga() -> str:
    """Return the prefix of the IDs of this workflow's sagas. A child saga belongs to its root's workflow."""
    checkpoint = get_inherited_checkpoint()
    info = workflow.info()
    if checkpoint and checkpoint.under:
        root = parse_saga_id(checkpoint.under.saga)
        return str(SagaId(root.workflow_id, root.first_run_id))
    return str(SagaId(info.workflow_id, info.first_execution_run_id))


def get_child_key_prefix() -> str:
    """Return the prefix of the effect keys of this child saga, or an empty string in a root workflow."""
    checkpoint = get_inherited_checkpoint()
    if checkpoint and checkpoint.under:
        return f"{checkpoint.under.saga}/{checkpoint.under.step}/"
    return ""


def find_block(saga: str) -> SagaBlock | None:
    """Return the saga with this ID if it has no key or has not ended."""
    registry = find_registry()
    return registry.find_block(saga) if registry else None


def is_callers_step(match: MatchedStep) -> bool:
    """Return whether this run has the step, no longer running, in a saga that the caller may mean.

    Any caller may mean an open saga, or a sealed one without a key. Only the handler that ran an undone saga may mean
    that one.
    """
    registry = find_registry()
    block = find_block(match.saga)
    if block:
        is_related = (
            not block.progress.has_ended or block.progress.is_sealed or block.handler is current_handler.get()
        )
        steps = block.context.steps.list_ended()
    elif registry and match.saga in registry.undone:
        handler, steps = registry.undone[match.saga]
        is_related = handler is current_handler.get()
    else:
        return False
    return is_related and _is_among(match, steps)


def _is_among(match: MatchedStep, steps: Iterable[str]) -> bool:
    """Return whether the match is one of the steps, or belongs to one that is a child saga.

    For example, `BookStay#1/reserve#1` belongs to `BookStay#1`. The added slashes keep `charge#12` from `charge#1`.
    """
    return f"{match.step}/".startswith(tuple(f"{step}/" for step in steps))


def is_cleaning_up() -> bool:
    """Return whether the caller is in `except` or `finally`, or in a task that was created after a block failed.

    Such a task, as `asyncio.gather` creates, cannot see the exception that its creator handles.
    """
    return sys.exception() is not None or exiting_task.get() not in (None, asyncio.current_task())


def is_in_scope(match: MatchedStep, *, is_cleanup: bool) -> bool:
    """Return whether a call that is made here can be this step's undo.

    It can in the step's own block, while that block is open in another task, and anywhere for the run's first
    `Saga()`. After a keyed block has exited, it can only if `is_cleanup`, which means in `except` or `finally`.
    """
    block = find_block(match.saga)
    callers_blocks = (find_default_block(), *enclosing_blocks.get())
    is_callers_saga = any(each and each.context.saga == match.saga for each in callers_blocks)
    is_block_open = block is not None and not block.progress.has_exited
    return is_callers_saga or is_cleanup or is_block_open


def _was_undo_requested(match: MatchedStep) -> bool:
    """Return whether this run has passed the step to `Saga.undo`."""
    registry = find_registry()
    return registry is not None and _is_among(match, registry.requested_undos.get(match.saga, ()))


def is_undone_by_another_task(match: MatchedStep) -> bool:
    """Return whether `Saga.undo` may be working on this step of an ended saga."""
    registry = find_registry()
    block = find_block(match.saga)
    if registry is None or match.saga not in registry.held:
        return False
    has_saga_ended = block is None or block.progress.has_ended
    return has_saga_ended and _was_undo_requested(match)


def is_undone_in_this_run(match: MatchedStep) -> bool:
    """Return whether `Saga.undo` or the rollback of the saga without a key has undone the step, in any handler."""
    is_rolled_back = _was_rolled_back_with_default_saga(match)
    return match.state is RecordState.UNDONE and (is_rolled_back or _was_undo_requested(match))


def _was_rolled_back_with_default_saga(match: MatchedStep) -> bool:
    """Return whether the step belongs to this run's first `Saga()`, and that saga has ended without a seal."""
    block = find_default_block()
    if block is None or block.context.saga != match.saga:
        return False
    if not block.progress.has_ended or block.progress.is_sealed:
        return False
    return _is_among(match, block.context.steps.list_ended())


def list_callers_sagas() -> dict[str, str]:
    """Return the sagas whose undone steps the caller may mean, each with the prefix of this workflow's keys in it."""
    registry = find_registry()
    handler = current_handler.get()
    if registry is None:
        return {}
    blocks = (find_default_block(), *enclosing_blocks.get(), *registry.get_background_undos())
    sagas = [
        *(block.context.saga for block in blocks if block),
        *(saga for saga, (other, _) in registry.undone.items() if other is handler),
        *registry.requested_undos,
    ]
    return {saga: get_child_key_prefix() or f"{saga}/" for saga in sagas}
