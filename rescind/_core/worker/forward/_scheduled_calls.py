"""Reads a call that another version of the application may have scheduled.

A worker neither drops a field that it does not know, nor invents a missing one: `currency="JPY"` must not be charged in
euros. It leaves such a call to another worker, so that a rolling deploy which adds the field fails no saga.

The same holds for a call of another `version`, whose 50 dollars must not be charged as 50 cents. It runs only if
`upgrade` leaves its request unchanged, as when the version rose for the result. The converted request is not sent
instead, because the approval, the locks and the ledger's digest are those of the scheduled one.
"""

import math
from datetime import timedelta
from typing import Any

from pydantic import ValidationError
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind._core._timings import TIMINGS
from rescind._core.contract._models import Call
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._payloads import ForwardInput
from rescind._core.worker.coordination._step_notices import report_unreadable_call
from rescind._core.worker.runtime._attempt import mark_attempt_uncounted
from rescind._core.worker.runtime._failures import contract_broken_error
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind._core.worker.runtime._tool_values import (
    StoredStep,
    UnreadableStepError,
    build_call_from_input,
    upgrade_step,
)

_ALERT_ATTEMPT = 24
_LAST_ATTEMPT = 48
"""The attempts that alert an operator and that fail the step, after about four and ten minutes of retries."""

_UNKNOWN_FIELD_ERRORS = {"extra_forbidden", "unexpected_keyword_argument"}
_MISSING_FIELD_ERRORS = {"missing", "missing_argument"}


async def read_scheduled_call(tool: AnyTool, runtime: WorkerRuntime, params: ForwardInput) -> Call[Any]:
    """Like `build_call_from_input`, but retry a request with other fields or of another version."""
    would_misread = _would_misread(tool, params)
    try:
        if would_misread:
            raise _build_version_error(tool, params)
        return build_call_from_input(tool, params)
    except ApplicationError as error:
        attempt = activity.info().attempt
        # A step has a record only if a worker could read its request, so the code has changed since.
        recorded = await runtime.ledger.fetch_step(runtime.effect_address(params)) if attempt > 1 else None
        if not (would_misread or recorded or _is_from_other_version(tool, params, error.__context__)):
            raise
        is_last = attempt >= (params.tries or math.inf)
        unreadable_attempts = max(1, attempt - recorded.tries) if recorded else attempt
        if is_last or unreadable_attempts >= min(_ALERT_ATTEMPT, _LAST_ATTEMPT):  # tests lower either limit
            await report_unreadable_call(runtime, params)
        if is_last or unreadable_attempts >= _LAST_ATTEMPT:
            raise
        if tool.read_only:  # the ledger counts the attempts of the others
            await mark_attempt_uncounted()
        delay = min(timedelta(seconds=unreadable_attempts), TIMINGS.deploy_retry_interval)
        raise ApplicationError(
            error.message, *error.details, type=error.type, next_retry_delay=delay
        ) from None


def _would_misread(tool: AnyTool, params: ForwardInput) -> bool:
    """Return whether the call is of another version, and no `upgrade` shows that its request means the same."""
    if params.version in (0, tool.version):  # 0 means that it was not recorded
        return False
    try:
        upgraded = upgrade_step(
            tool, StoredStep(key=params.key, version=params.version, request=params.request)
        )
    except UnreadableStepError:
        return True
    return upgraded.request != params.request


def _build_version_error(tool: AnyTool, params: ForwardInput) -> ApplicationError:
    message = (
        f"{tool.name}: the call was scheduled for version {params.version}, and this worker has version "
        f"{tool.version}; the tool was not called. Run a worker of version {params.version} until such calls have ended"
    )
    return contract_broken_error(message, state=None)


def _is_from_other_version(tool: AnyTool, params: ForwardInput, error: BaseException | None) -> bool:
    """Return whether a request is invalid only because the workflow's version of the code has other fields.

    An `undoable` call shows that by other parameter names. A `Tool` step sends no names, and shows it by an unknown
    field, because a missing field alone may just be a user's incomplete form.
    """
    if params.parameters and params.parameters == tuple(tool.request_type.model_fields):
        return False
    if not isinstance(error, ValidationError):
        return False
    kinds = {each["type"] for each in error.errors()}
    if kinds - _UNKNOWN_FIELD_ERRORS - _MISSING_FIELD_ERRORS:  # a value is invalid
        return False
    if params.parameters:
        return bool(kinds)
    return bool(kinds & _UNKNOWN_FIELD_ERRORS)
