"""Tells approvers about a request. A workflow of its own sends the message, so a channel cannot delay the approval.

Requests never go to the operators' channels, because a chat whose users approve would page for each order. If the
application has not said how approvers are told, operators get a shared notice about that for each tool.
"""

import logging
import re
from contextlib import suppress
from datetime import timedelta

from pydantic import JsonValue
from temporalio import activity
from temporalio.common import WorkflowIDReusePolicy
from temporalio.exceptions import WorkflowAlreadyStartedError

from rescind._core._timings import TIMINGS
from rescind._core.alerts._dispatch import SweepAlertInput
from rescind._core.alerts._models import APPROVERS, Alert, AlertConfig, Severity, SweepFinding
from rescind._core.approvals._payloads import RequestApprovalInput
from rescind._core.contract._sensitive import mask_fields
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._results import OpenGate
from rescind._core.protocol._activity_spec import truncate_summary
from rescind._core.protocol._formatting import (
    escape_markdown,
    format_approver_count,
    format_command,
    format_step_summary,
    quote_request,
)
from rescind._core.protocol._keys import get_application_queue, parse_saga_id, provider_key
from rescind._core.protocol._payloads import Notice, NoticeText
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE, make_system_workflow_id
from rescind._core.sweeper._delivery import SendSweepAlert
from rescind._core.worker.coordination._shared_notices import send_shared_notice
from rescind._core.worker.internal._approvals import find_pending_request
from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._runtime import WorkerRuntime

_LOG = logging.getLogger(__name__)

_DIGEST_CHARS = 16


async def announce_approval_request(
    runtime: WorkerRuntime, alerting: AlertConfig, params: RequestApprovalInput
) -> None:
    """Log a request that the ledger has just recorded, and start its delivery unless an earlier attempt has.

    Raises:
        LedgerUnavailable: The ledger is unavailable. The call can be repeated.
        temporalio.service.RPCError: The same for Temporal.
    """
    level = logging.INFO if alerting.approval_channels else logging.WARNING
    _LOG.log(level, "A step waits for approval: %s", _format_decision(params, "approve"))
    queue = get_application_queue(activity.info().task_queue)
    # Without a channel, the alert would only repeat the line above, and use up its one delivery.
    if alerting.are_approvers_unstated and alerting.channels and not runtime.is_in_development:
        await send_shared_notice(get_client(), runtime, _build_untold_notice(params, queue))
    if not alerting.approval_channels:
        return
    request = await find_pending_request(runtime.ledger, runtime.ledger_saga_id(params.saga), params.key)
    if request is None:  # it has been decided already
        return
    alert = _build_alert(params, request, is_encrypted=runtime.ledger.has_keys)
    # No reminder follows, so a failing channel is retried for as long as the request can wait.
    limit = timedelta(seconds=params.seconds)
    channels = [APPROVERS + channel.name for channel in alerting.approval_channels]
    with suppress(WorkflowAlreadyStartedError):
        await get_client().start_workflow(
            SendSweepAlert.run,
            SweepAlertInput(alert=alert, channels=channels, limit=limit, task_queue=queue),
            id=make_system_workflow_id(f"rescind-approvers-{alert.key[-12:]}", params.saga),
            task_queue=OPERATIONS_QUEUE,
            id_reuse_policy=WorkflowIDReusePolicy.REJECT_DUPLICATE,
            execution_timeout=limit + TIMINGS.worker_wait,
            static_summary=truncate_summary(
                escape_markdown(f"tell approvers about {parse_saga_id(params.saga).short_name}")
            ),
        )


def _build_untold_notice(params: RequestApprovalInput, queue: str) -> Notice:
    tool = format_tool_name(params.tool)
    text = NoticeText(
        key=f"no-approval-channel/{tool}",
        what=f"{tool} waits for approval, but nobody is told of its requests",
        world="a request that nobody decides expires, and its step fails",
        to_do=(
            "decide the requests that `rescind approvals` lists. Pass the approvers' channels as "
            "`RescindPlugin(approval_alerts=[...])`, or `approval_alerts=[]` if they learn of requests in another way"
        ),
    )
    reference = params.labels.reference if params.labels else None
    return Notice(saga=params.saga, task_queue=queue, reference=reference, cause=text, is_shared=True)


def _build_alert(params: RequestApprovalInput, request: OpenGate, *, is_encrypted: bool) -> Alert:
    """Build the alert for approvers. With encryption, it names the tool and omits the arguments.

    The key, and with it the ID of the sending workflow, includes the time of the request. So a retry of the activity
    sends nothing twice, but a request that is made again after a reset is announced again.

    `params.request` has the step's arguments, whereas `request` is the ledger's record of the request for approval.
    """
    tool = format_tool_name(params.tool)
    # Masking comes first, because an escape could keep it from recognizing the copy of a secret.
    shown = _show_line_breaks(mask_fields(params.request, params.sensitive))
    summary = tool if is_encrypted else format_step_summary(params.tool, shown, params.sensitive)
    # The digest binds the command to the arguments in this message, but would also let a reader guess hidden ones.
    digest = () if is_encrypted or params.sensitive else ("--digest", request.digest[:_DIGEST_CHARS])
    change = " again, because its request has changed" if params.has_changed else ""
    approve = _format_decision(params, "approve", *digest)
    reject = _format_decision(params, "reject", "--note", "REASON")
    reference = params.labels.reference if params.labels else None
    finding = SweepFinding(
        key=params.key,
        what=f"{params.step} waits for approval{change}",
        world=f"not started, and needs {format_approver_count(params.people)}: {quote_request(summary)}",
        to_do=f"read the whole request with `rescind approvals`, then run one of:\n{approve}\n{reject}",
    )
    return Alert(
        key=provider_key(f"{request.key}/approval/{request.asked.timestamp()}"),
        number=1,
        severity=Severity.HIGH,
        reference=reference or parse_saga_id(params.saga).short_name,
        saga=params.saga,
        total=1,
        questions=[finding],
        group_key=f"approval/{tool}",  # `Alert.text` recognizes a request for approval by this prefix
        expires_at=request.until,
        is_redacted=is_encrypted,
    )


def _show_line_breaks(value: JsonValue) -> JsonValue:
    """Escape all whitespace except spaces in every string of a value.

    A summary joins lines with a space, so the second command of a script would otherwise look like an argument.
    """
    if isinstance(value, dict):
        return {name: _show_line_breaks(each) for name, each in value.items()}
    if isinstance(value, list):
        return [*map(_show_line_breaks, value)]
    if isinstance(value, str):
        return re.sub(r"[^\S ]", lambda found: f"\\u{ord(found[0]):04x}", value)
    return value


def _format_decision(params: RequestApprovalInput, verdict: str, *options: str) -> str:
    return format_command("rescind", verdict, params.saga, options=("--step", params.step, *options))
