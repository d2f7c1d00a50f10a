"""Keeps the values of sensitive fields out of the log records of activities."""

import logging
import traceback
from typing import Any

from temporalio import activity
from temporalio.worker import ActivityInboundInterceptor, ExecuteActivityInput, Interceptor

from rescind.contract._sensitive import activity_secrets, mask_text


class MaskingInterceptor(Interceptor):
    """Gives each activity its own set of sensitive values, and masks them in Temporal's and stamina's loggers."""

    def __init__(self) -> None:
        for logger in (activity.logger.base_logger, logging.getLogger("stamina")):
            logger.addFilter(_mask_log_record)

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        """Wrap the next activity interceptor."""
        return _MaskingInboundInterceptor(next)


class _MaskingInboundInterceptor(ActivityInboundInterceptor):
    async def execute_activity(self, input: ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        activity_secrets.set(set())  # never reset: the SDK logs a failure later, in the same task
        return await super().execute_activity(input)


def _mask_log_record(record: logging.LogRecord) -> bool:
    if not activity_secrets.get():
        return True
    try:
        record.msg = record.getMessage()
    except (TypeError, ValueError, KeyError):  # a malformed logging call must not fail the tool
        record.msg = f"{record.msg} {record.args}"
    record.args = ()
    if record.exc_info and (error := record.exc_info[1]):
        trace = "".join(traceback.format_exception(error))
        if mask_text(trace) != trace:
            record.exc_info, record.exc_text = None, trace
    fields = vars(record)
    fields.update({name: mask_text(value) for name, value in fields.items() if isinstance(value, str)})
    return True
