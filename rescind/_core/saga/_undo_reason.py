"""Turns the error that caused an undo into the reason that compensations get, and masks the secrets in errors."""

from collections.abc import Collection, Iterator
from typing import cast

from temporalio import workflow
from temporalio.exceptions import ActivityError, FailureError, is_cancelled_exception

from rescind._core.contract._errors import (
    RollbackIncomplete,
    StepFailed,
    get_cause_message,
    get_failure_type,
    truncate_text,
)
from rescind._core.contract._models import UndoReason
from rescind._core.contract._sensitive import find_secrets, mask_text
from rescind._core.protocol._keys import prefix_with_saga_key
from rescind._core.saga._state import SagaContext

_MAX_REASON_CHARS = 2_000


def describe_undo_reason(context: SagaContext, error: BaseException) -> UndoReason:
    """Return the reason that compensations get for an undo which this error has caused."""
    is_cancelled = is_cancelled_exception(error)
    text = (workflow.cancellation_reason() or "") if is_cancelled else get_cause_message(error)
    # PostgreSQL's jsonb cannot store a NUL.
    masked = mask_text(text, collect_secrets(context)).replace("\0", "\N{SYMBOL FOR NULL}")
    message = truncate_text(masked, _MAX_REASON_CHARS)
    if is_cancelled:
        return UndoReason(kind="cancelled", message=message)
    if get_failure_type(error) == "RolledBack" and not isinstance(error, ActivityError):
        return UndoReason(kind="rolled_back", message=message)
    return UndoReason(kind="failed", step=find_failed_step(context, error), message=message)


def collect_secrets(context: SagaContext) -> set[str]:
    """Return the steps' sensitive values, which the workflow's own error may quote."""
    return context.steps.read_only_secrets | {
        secret
        for record in context.steps.records
        if record.reversal and record.reversal.sensitive
        for secret in find_secrets([record.request, record.result], record.reversal.sensitive)
    }


def mask_error(error: BaseException, secrets: Collection[str]) -> None:
    """Mask the messages of an error and of those in its traceback. They change in place, to keep their types."""
    if not secrets:
        return
    for linked in _iter_linked_errors(error):
        args = tuple(mask_text(arg, secrets) if isinstance(arg, str) else arg for arg in linked.args)
        if args == linked.args:
            continue
        if isinstance(linked, FailureError):  # `message` has no setter
            FailureError.__init__(linked, mask_text(linked.message, secrets), exc_args=args)
        else:
            BaseException.__init__(linked, *args)  # also works for a frozen dataclass


def _iter_linked_errors(error: BaseException) -> Iterator[BaseException]:
    pending: list[BaseException | None] = [error]
    seen = set[int]()
    while pending:
        linked = pending.pop()
        if linked is None or id(linked) in seen:
            continue
        seen.add(id(linked))
        yield linked
        pending += (linked.__cause__, linked.__context__)
        if isinstance(linked, BaseExceptionGroup):
            pending += cast("BaseExceptionGroup[BaseException]", linked).exceptions


def find_failed_step(context: SagaContext, error: BaseException) -> str | None:
    """Return the failed step. For an incomplete rollback, return the step that triggered it."""
    if isinstance(error, RollbackIncomplete):
        error = error.__cause__ or error
    if remote_step := getattr(error, "rescind_step", None):
        return str(remote_step)
    if isinstance(error, ActivityError):  # from a call to an `undoable` activity
        step = error.activity_id.removeprefix(prefix_with_saga_key(context.saga, ""))
        return next((record.step for record in context.steps.records if record.step == step), None)
    return error.step if isinstance(error, StepFailed) else None
