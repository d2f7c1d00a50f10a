"""Lets a saga commit a model's writes only after the workflow has checked that the model succeeded.

A model that cannot finish often apologizes and ends its run normally, which would otherwise commit half of its work.
Only a write that the commit would keep counts. So a workflow may run an optional agent in a savepoint, or fall back on
its own steps after the model's only write was declined.

A check names no saga, so its place decides which sagas it covers:

- It covers the saga in whose block it is made.
- It covers any saga to which the same block, or outside all blocks the same handler, has let a model write.
- Otherwise it covers the workflow's saga without a key, or else its only open saga.

A check adds no command, so that an application can add one while its workflows are running.
"""

from collections.abc import Callable

from rescind._core.saga._block import enclosing_blocks
from rescind._core.saga._model_calls import is_in_tool_function
from rescind._core.saga._patches import Patch
from rescind._core.saga._registry import current_handler, find_default_block, find_registry
from rescind._core.saga._state import SagaContext


def note_model_write(context: SagaContext, is_kept: Callable[[], bool]) -> None:
    """Refuse the commit while `is_kept()` is true, until a success is checked. This may write a marker."""
    if Patch.CHECK_MODEL_WRITES.is_active_for(context.key):
        context.model_writes.add_unchecked(_get_origin(), is_kept)


def note_checked_success(context: SagaContext | None = None) -> None:
    """Let the commit keep the models' writes so far, in the given saga or else in those of the caller."""
    for each in [context] if context else _list_callers_sagas():
        if not is_in_tool_function(each):  # a sub-agent's success says nothing about its parent's
            each.model_writes.mark_checked()


def _get_origin() -> object:
    """Return the current task's innermost block, or else its handler."""
    blocks = enclosing_blocks.get()
    return blocks[-1] if blocks else current_handler.get()


def _list_callers_sagas() -> list[SagaContext]:
    registry = find_registry()
    unfinished = [block.context for block in registry.get_unfinished()] if registry else []
    written = [context for context in unfinished if context.model_writes.has_unchecked_from(_get_origin())]
    if blocks := enclosing_blocks.get():
        return [blocks[-1].context, *written]
    if written:
        return written
    default = find_default_block()
    if default and not default.progress.has_ended:
        return [default.context]
    return unfinished if len(unfinished) == 1 else []
