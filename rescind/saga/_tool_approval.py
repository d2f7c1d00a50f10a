"""Runs a step again, once approved, if its tool called `require_approval`."""

from temporalio import workflow

from rescind.contract._catalogue import AnyTool
from rescind.contract._errors import StepFailed, get_cause_message, get_failure_type
from rescind.contract._tool import Risk
from rescind.protocol._approval_reason import StepNeedsApproval, add_approval_reason
from rescind.protocol._states import RecordState
from rescind.protocol._step_record import Record
from rescind.saga._approvals import ApprovalCoordinator
from rescind.saga._preconditions import check_size_and_throttle
from rescind.saga._state import SagaContext
from rescind.saga._step import execute_step, raise_if_cancelled


async def execute_step_with_approvals(
    context: SagaContext,
    approvals: ApprovalCoordinator,
    tool: AnyTool,
    record: Record,
    *,
    approval: str | None,
    asked: bool,
) -> None:
    """Run a step like `execute_step`, and wait for each approval that its tool requests."""
    while True:
        try:
            with context.throttle.count_running():
                return await execute_step(context, tool, record, approval=approval, asked=asked)
        except StepFailed as error:
            if not _is_approval_request(record, error):
                raise
            approval, asked = get_cause_message(error), True
        await _wait_for_approval(approvals, tool, record, approval)
        await check_size_and_throttle(context, tool.name, record.request)


def _is_approval_request(record: Record, error: StepFailed) -> bool:
    return (
        get_failure_type(error.__cause__ or error) == StepNeedsApproval.__name__
        and not record.settlings  # settling fences a step, which then cannot run again
        and workflow.patched("rescind-tool-requests-approval")
    )


async def _wait_for_approval(
    approvals: ApprovalCoordinator, tool: AnyTool, record: Record, reason: str
) -> None:
    raise_if_cancelled()
    approvals.require_update_handlers(tool.name)
    request = record.request
    record.state, record.error, record.ended = RecordState.INTENDED, None, None
    record.request = add_approval_reason(request, reason)
    try:
        await approvals.wait_for_approval(
            record, risk=tool.risk, approvers=2 if tool.risk is Risk.CRITICAL else 1
        )
    finally:
        record.request = request
    raise_if_cancelled()
