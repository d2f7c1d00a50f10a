"""Makes one saga go forward past its pivot, for `resume` and the console.

If its workflow waits, that is an approval of each failed step. If it has stopped, a worker resets it.

`resume` is a separate command from `retry`, because scripts run `retry --tool` on a schedule. If `retry` also called
failed steps again, such a script would repeat work that an operator has done by hand but not yet confirmed.
"""

import asyncio
import time
import uuid
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

from pydantic import JsonValue, ValidationError
from pydantic_core import to_json
from temporalio.client import Client, WorkflowExecutionDescription, WorkflowFailureError
from temporalio.exceptions import WorkflowAlreadyStartedError
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.contract._errors import get_cause_message
from rescind._core.ledger._forward_sagas import ForwardSagas
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._results import OpenGate
from rescind._core.protocol._formatting import format_command, format_step_summary
from rescind._core.protocol._keys import compute_request_checksum, parse_saga_id
from rescind._core.protocol._payloads import ForwardInput, remove_approval_reason
from rescind._core.protocol._report import SagaReport, StepReport
from rescind._core.protocol._system_workflows import choose_operations_queue
from rescind._core.resume._workflow import ResumeSagaInput, ResumeSagaWorkflow
from rescind._core.saga._registry import REQUEST_CHECKSUMS_QUERY
from rescind._core.temporal_reads._run_history import read_run
from rescind._core.temporal_reads._workflow_status import describe_owner_workflow, describe_workflow
from rescind._operator._connection import Server
from rescind._operator._deadlines import await_result, execute_system_workflow
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._pollers import recheck_unpolled_task_types
from rescind._operator._submit import (
    MAX_REQUESTS_SEARCHED,
    find_failure_type,
    find_replacement,
    get_approval_details,
    get_approval_workflow_id,
    get_pending_step_name,
    has_request_changed,
    qualify_pending_step,
    send_approval,
)
from rescind.approvals import Verdict
from rescind.identity import Proof, Statement
from rescind.ledger import Ledger, LedgerError
from rescind.saga import QUERY

_WORKER_TIMEOUT = timedelta(seconds=90)
_OUTCOME_SECONDS = 10.0
_POLL_SECONDS = 0.25

_LIVE_ROUTE_SECONDS = 15.0
"""A worker renews its route about every four seconds."""

_BLOCKING = ("held", "running", "in_doubt", "stuck")


class RequestChanged(Stopped):
    """A failed step was not called again, because a deploy has changed its request. A new preview shows it."""


@dataclass(frozen=True, slots=True)
class ChangedCall:
    """A step's new arguments. `identity` is their digest or checksum, or else their summary."""

    text: str = field(compare=False)
    identity: str | None


@dataclass(frozen=True, slots=True)
class ResumeAction:
    """One decision about the saga with the ledger ID `saga`: to call a failed step again, or to reset the workflow."""

    saga: str
    subject: OpenGate | ResumeSagaInput

    @property
    def token(self) -> str:
        """Identifies what the preview has shown."""
        return self.build_statement(None).digest

    def build_statement(self, note: str | None) -> Statement:
        """Return what the operator signs."""
        if isinstance(self.subject, ResumeSagaInput):
            return self.subject.model_copy(update={"note": note}).build_statement(self.saga)
        step = get_pending_step_name(self.subject)
        return Statement.for_approval(Verdict.APPROVE, self.saga, step, digest=self.subject.digest, note=note)

    async def send(self, server: Server, *, who: str, note: str | None, proof: Proof | None) -> str:
        """Send the decision and return the reply, or raise `Stopped`."""
        if isinstance(self.subject, ResumeSagaInput):
            await _ask_worker(
                server, self.subject.model_copy(update={"who": who, "note": note, "proof": proof})
            )
            return "the workflow is reset, and continues"
        decision: dict[str, JsonValue] = {
            "step": qualify_pending_step(self.subject),
            "digest": self.subject.digest,
            "who": who,
            "note": note,
        }
        if proof:
            decision["proof"] = proof.model_dump()
        return await send_approval(server, Verdict.APPROVE, self.subject, decision)


@dataclass(frozen=True, slots=True)
class ResumePreview:
    """What `resume` would do. Without `actions`, there is a `refusal`, or the saga already goes forward.

    `concerns` are those `lines` because of which an operator must look at this saga itself before it is resumed.
    `has_risk` says that one of them could make work happen twice or go wrong, which only a person can rule out.
    `changed_calls` are those that show a request that a deploy has changed, which a person must confirm. `changes` has
    each step's new arguments, including those that the ledger does not know yet.
    """

    lines: list[str]
    actions: list[ResumeAction] = field(default_factory=list[ResumeAction])
    refusal: str | None = None
    concerns: list[str] = field(default_factory=list[str])
    has_risk: bool = False
    changed_calls: list[str] = field(default_factory=list[str])
    changes: dict[str, ChangedCall] = field(default_factory=dict[str, ChangedCall])


_NOT_RESUMABLE = ResumePreview(
    [],
    refusal=(
        "Only a saga that is open past its pivot, or whose workflow waits after a failed step, can be resumed, and "
        "this is neither. Nothing was changed. `show` says what it needs, and whether `keep` or `undo` applies."
    ),
)


async def preview_resume(server: Server, ledger: Ledger, saga: str, only: str | None = None) -> ResumePreview:
    """Find out how the saga with this ledger ID can go forward.

    With `only`, a waiting workflow calls just that step again, and only if nothing speaks against it. A stopped one
    repeats as little as it can, and so keeps the step's arguments too.
    """
    view = await ledger.outline(saga, keys=[])
    if view and view.state in ("sealed", "committed"):
        return ResumePreview(["The saga has committed, so there is nothing to resume."])
    if not (view and (view.pivot or await ForwardSagas(ledger).list_steps(saga))):
        return _NOT_RESUMABLE
    try:
        owner = await describe_owner_workflow(server.client, strip_namespace(saga))
        if owner.task_queue and "workflow" in await recheck_unpolled_task_types(
            server.client, owner.task_queue, server.ledger
        ):
            raise Stopped(
                f"No worker polls the task queue {owner.task_queue!r}. Nothing was changed. Start one.",
                ExitCode.UNREACHABLE,
            )
        concerns = await list_run_concerns(server, ledger, saga, owner.run, owner.pinned_version)
    except RPCError as error:
        raise Stopped(
            f"The request to Temporal at {server.where} failed: {error.message}. Nothing was changed.",
            ExitCode.UNREACHABLE,
        ) from None
    if owner.state == "running" and not await _has_stopped(ledger, saga):
        preview = await _preview_calls(server, ledger, saga, only, is_past_pivot=bool(view.pivot))
    elif not view.pivot:  # its workflow has ended during the wait, so the saga rolls back
        return _NOT_RESUMABLE
    else:
        request = ResumeSagaInput(
            saga=strip_namespace(saga), task_queue=owner.task_queue, keeps_input=bool(only)
        )
        preview = await _preview_reset(server, ledger, saga, request)
    if not preview.actions:
        return preview
    warnings = [f"WARNING: {each}." for each in concerns]
    return replace(
        preview,
        lines=[*warnings, *preview.lines],
        concerns=[*warnings, *preview.concerns],
        has_risk=preview.has_risk or bool(warnings),
    )


async def list_run_concerns(
    server: Server,
    ledger: Ledger,
    saga: str,
    run: WorkflowExecutionDescription | None,
    pinned_version: str | None,
) -> list[str]:
    """Return what speaks against continuing the last run of the saga with this ledger ID, apart from its history.

    Raises:
        temporalio.service.RPCError: The server is unavailable.
    """
    concerns = list[str]()
    if run and await _has_parent_seen_end(server.client, run):
        concerns.append(
            f"its parent workflow {run.parent_id} has seen it end, and will not get the new result. Check that the "
            "parent has not replaced the failed step, and whether its own work is unfinished"
        )
    if run and pinned_version:
        routes = await ledger.list_live_routes(saga.partition("/")[0], _LIVE_ROUTE_SECONDS)
        served = {(route.task_queue, route.deployment_version) for route in routes if route.has_workflows}
        if (run.task_queue, pinned_version) not in served:
            concerns.append(
                f"its workflow is pinned to version {pinned_version}, which has no worker. It cannot continue until "
                "one starts"
            )
    return concerns


async def _has_parent_seen_end(client: Client, run: WorkflowExecutionDescription) -> bool:
    """Only a parent that closed first has not. It still lists the child as pending, and no reset has replaced it."""
    if not (run.close_time and run.parent_id):
        return False
    try:
        parent = (await describe_workflow(client, run.parent_id, run.parent_run_id)).raw_description
    except RPCError as error:
        if error.status is not RPCStatusCode.NOT_FOUND:
            raise
        return False  # its retention has ended before the child's
    if parent.workflow_extended_info.reset_run_id or not parent.workflow_execution_info.HasField(
        "close_time"
    ):
        return True
    return all(child.workflow_id != run.id for child in parent.pending_children)


async def _has_stopped(ledger: Ledger, saga: str) -> bool:
    return bool((case := await ledger.open_effects(saga, 1)) and case.has_stopped)


async def _preview_calls(
    server: Server, ledger: Ledger, saga: str, only: str | None, *, is_past_pivot: bool
) -> ResumePreview:
    requests = await _list_failed_requests(ledger, saga)
    changed = await list_changed_calls(server, ledger, saga)
    preview = ResumePreview([], changes=changed)
    obstacles = list[str]()
    has_risk = False
    for step in await ForwardSagas(ledger).list_steps(saga):
        if only not in (None, step.step):
            continue
        request = requests.get(step.step)
        if request and step.progress in (("failed",) if only else ("failed", "pending", "was_held")):
            preview.actions.append(ResumeAction(saga, request))
            call = changed[step.step].text if step.step in changed else _format_arguments(request)
            preview.lines.append(f"{step.step} is called again with {call}. It failed with: {step.error}")
            options = ("--step", step.step, "--digest", request.digest)
            approve = format_command("rescind", "approve", strip_namespace(saga), options=options)
            if has_request_changed(request):
                preview.changed_calls.append(preview.lines[-1])
            if get_approval_details(request).get("needs_approval"):
                preview.concerns.append(
                    f"WARNING: resuming approves the changed request of {step.step}. That needs a prompt, or: {approve}"
                )
                preview.lines.append(preview.concerns[-1])
            elif has_request_changed(request):
                preview.lines.append(f"Without a prompt, only this sends the changed request: {approve}")
            undo = (
                ". Unless its lookup now finds it complete, that part is compensated first" * step.has_effect
            )
            preview.lines.extend([f"WARNING: {step.concern}{undo}."] if step.concern else [])
            has_risk |= step.progress == "was_held"
        elif is_past_pivot and step.concern and (request or step.progress in ("held", "in_doubt", "pending")):
            obstacles.append(step.concern)
    if not preview.actions:
        if obstacles:
            return _refuse(saga, f"{'; '.join(obstacles)}. `show` gives the decisions about that step")
        return ResumePreview(
            ["The workflow is running, and waits for no failed step, so there is nothing to resume."]
        )
    preview.lines.extend(f"Not called: {each}." for each in obstacles)
    alternatives = (
        " If you did the work manually, run `confirm` instead. If the workflow has read wrong data since its last "
        "applied step, correct the data, `reject` the step, and then resume."
    )
    preview.lines.append(f"The workflow then continues.{alternatives if is_past_pivot else ''}")
    return replace(preview, has_risk=has_risk)


async def list_changed_calls(server: Server, ledger: Ledger, saga: str) -> dict[str, ChangedCall]:
    """Describe the new arguments of each failed step that a running workflow would now call differently."""
    return {
        step: newer or ChangedCall(_format_arguments(request), request.digest)
        for step, request in (await _list_failed_requests(ledger, saga)).items()
        if (newer := await _fetch_newer_call(server, request)) or has_request_changed(request)
    }


async def _list_failed_requests(ledger: Ledger, saga: str) -> dict[str, OpenGate]:
    return {
        get_pending_step_name(each): each
        for each in await ledger.gates(saga, MAX_REQUESTS_SEARCHED)
        if each.saga == saga and each.has_failed
    }


def _format_arguments(request: OpenGate) -> str:
    """Show a changed request whole, because a summary may omit the field that has changed."""
    details = get_approval_details(request)
    arguments = remove_approval_reason(details["request"])
    if has_request_changed(request):
        return f"arguments that have changed: {to_json(arguments).decode()}"
    return f"the same arguments: {format_step_summary(details['tool'], arguments)}"


async def _fetch_newer_call(server: Server, request: OpenGate) -> ChangedCall | None:
    """Summarize the call that the workflow's code would make now, if it is not the one that the ledger has."""
    steps = await _query_steps(server, get_approval_workflow_id(request), request.saga)
    step = steps.get(get_pending_step_name(request))
    if step and step.waits and step.waits.digest != request.digest:
        return ChangedCall(f"arguments that have changed: {step.summary}", step.waits.digest)
    return None


async def list_recomputed_calls(server: Server, ledger: Ledger, saga: str) -> dict[str, ChangedCall]:
    """Like `list_changed_calls`, for a closed workflow, whose replay is compared with its history and its report.

    The history lacks the request of a quick step, and a replay those of a keyed saga that has ended. The report has
    only summaries, and a workflow that was terminated has stored none.
    """
    workflow_id = parse_saga_id(strip_namespace(saga)).workflow_id
    new = await _query_steps(server, workflow_id, saga)
    identities = {
        each.step: summary
        for each in await _read_reported_steps(ledger, saga)
        if (summary := new.get(each.step, each).summary) != each.summary
    }
    identities |= await _compare_requests(server.client, workflow_id, strip_namespace(saga))
    return {
        step: ChangedCall(
            f"arguments that have changed: {new[step].summary if step in new else step}", identity
        )
        for step, identity in identities.items()
    }


async def _read_reported_steps(ledger: Ledger, saga: str) -> list[StepReport]:
    try:
        return SagaReport.model_validate((view := await ledger.show(saga)) and view.report).steps
    except ValidationError, LedgerError:
        return []


async def _compare_requests(client: Client, workflow_id: str, saga: str) -> dict[str, str]:
    """Return the new checksum of each request that a replay computes differently from how it was scheduled."""
    handle = client.get_workflow_handle(workflow_id)
    with suppress(Exception):  # no worker may answer the query, and a codec may raise anything
        new: dict[str, str] = await handle.query(
            REQUEST_CHECKSUMS_QUERY, saga, rpc_timeout=TIMINGS.caller_query_timeout
        )
        run = await read_run(client, workflow_id, (await handle.describe()).run_id)
        old = {
            call.step_name: compute_request_checksum(call.tool_input.request)
            for call in run.calls
            if call.saga == saga and call.role and isinstance(call.tool_input, ForwardInput)
        }
        return {step: checksum for step, checksum in new.items() if old.get(step, checksum) != checksum}
    return {}


async def _query_steps(server: Server, workflow_id: str, saga: str) -> dict[str, StepReport]:
    """Return a saga's steps as the deployed code replays them, or none if the query fails."""
    handle = server.client.get_workflow_handle(workflow_id)
    key = parse_saga_id(saga).key or None
    with suppress(Exception):  # a codec may raise anything
        report = SagaReport.model_validate(
            await handle.query(QUERY, key, rpc_timeout=TIMINGS.caller_query_timeout)
        )
        return {each.step: each for each in report.steps if report.saga == strip_namespace(saga)}
    return {}


async def _preview_reset(
    server: Server, ledger: Ledger, saga: str, request: ResumeSagaInput
) -> ResumePreview:
    request = await _ask_worker(server, request)
    plan = request.plan
    steps = await ForwardSagas(ledger).list_steps(saga)
    assert plan is not None  # noqa: S101  (set by the worker)
    concerns = [f"The workflow was {plan.stopped_by}."] if plan.stopped_by else []
    if plan.obstacle:
        return _refuse(saga, plan.obstacle, concerns)
    if blocking := [str(step.concern) for step in steps if step.progress in _BLOCKING]:
        return _refuse(saga, f"{'; '.join(blocking)}. Try again once that is settled", concerns)
    concerns += [f"{step.concern}." for step in steps if step.concern]
    if plan.repeated_calls:
        concerns.append(
            f"WARNING: these calls are not declared, and may be made again: {', '.join(plan.repeated_calls)}."
        )
    if plan.recomputed_steps:
        concerns.append(
            f"WARNING: no later point is usable, so the arguments of {', '.join(plan.recomputed_steps)} are computed "
            "again. If they differ, that call is rejected, and the saga is unfinished again."
        )
    concerns += [f"WARNING: {each}." for each in plan.warnings]
    kept = ", ".join(step.step for step in steps if step.has_effect)
    changed = await list_recomputed_calls(server, ledger, saga)
    again = [
        f"{step.step} is called again, with the arguments that the deployed code computes."
        + (f" It failed with: {step.error}" if step.error else "")
        for step in steps
        if step.progress in ("failed", "rejected", "was_held")
    ]
    summary = f"The workflow is reset, and runs the rest of its code. It does not repeat {kept} or any earlier step."
    changed_calls = [
        f"{step.step} would be sent with {changed[step.step].text}."
        for step in steps
        if step.step in changed and step.progress != "done"
    ]
    return ResumePreview(
        [*concerns, summary, *again, *changed_calls],
        [ResumeAction(saga, request)],
        concerns=concerns,
        has_risk=plan.has_risk or any(step.progress == "was_held" for step in steps),
        changed_calls=changed_calls,
        changes=changed,
    )


def _refuse(saga: str, reason: str, lines: Sequence[str] = ()) -> ResumePreview:
    keep = format_command("rescind", "keep", strip_namespace(saga), options=("--note", "REASON"))
    undo = format_command("rescind", "undo", strip_namespace(saga), options=("--dry-run",))
    return ResumePreview(
        [*lines],
        refusal=(
            f"The saga cannot be resumed: {reason}. Nothing was changed. To end an unfinished saga instead, do its "
            f"remaining work manually and run `{keep}`, or reverse it, starting with `{undo}`."
        ),
    )


async def _ask_worker(server: Server, params: ResumeSagaInput) -> ResumeSagaInput:
    """Have a worker plan the reset, or make the one that was planned. Return the request with its plan."""
    try:
        return await _run_in_turn(server, params)
    except (WorkflowFailureError, RPCError) as error:
        if isinstance(error, WorkflowFailureError) and find_failure_type(error) == "NotTaken":
            raise Stopped(f"Not resumed: {get_cause_message(error)}.", ExitCode.BAD_INPUT) from None
        raise Stopped(
            f"No worker finished the request: {get_cause_message(error)}. "
            f"{'The workflow may have been reset' if params.plan else 'Nothing was changed'}. Check that a worker of "
            "this release is running, and repeat the command.",
            ExitCode.UNREACHABLE,
        ) from None


async def _run_in_turn(server: Server, params: ResumeSagaInput) -> ResumeSagaInput:
    """Let one request at a time reset a run. Each gets its own answer, because another operator may be rejected."""
    workflow_id = f"rescind-resume/{params.plan.run_id if params.plan else uuid.uuid4()}"
    while True:
        with suppress(WorkflowAlreadyStartedError):
            plan = await execute_system_workflow(
                server.client,
                ResumeSagaWorkflow.run,
                params,
                id=workflow_id,
                task_queue=choose_operations_queue(5),
                execution_timeout=_WORKER_TIMEOUT,
                static_summary="Resume a saga" if params.plan else "Preview how a saga would resume",
            )
            return params.model_copy(update={"plan": plan})
        with suppress(WorkflowFailureError):
            await await_result(
                server.client, server.client.get_workflow_handle(workflow_id).result(), workflow_id
            )


async def resume_and_watch(
    server: Server,
    ledger: Ledger,
    signed: Sequence[tuple[ResumeAction, Proof | None]],
    *,
    who: str,
    note: str | None,
) -> tuple[bool, str]:
    """Send one saga's actions, and wait briefly for the calls. Return whether it goes on, and a message.

    Raises:
        RequestChanged: A step's request is no longer the one in the preview. The other actions were sent.
        Stopped: An action was not accepted, or a reset has failed like the one before it.
    """
    saga = signed[0][0].saga
    sagas = ForwardSagas(ledger)
    replies = list[str]()
    known = {(step.step, step.since) for step in await sagas.list_steps(saga)}
    changed = list[str]()
    for action, proof in signed:
        try:
            replies.append(await action.send(server, who=who, note=note, proof=proof))
        except Stopped as stopped:
            if stopped.code is ExitCode.UNREACHABLE or not isinstance(action.subject, OpenGate):
                raise
            if await find_replacement(ledger, action.subject):
                changed.append(get_pending_step_name(action.subject))
            elif await _was_overtaken(ledger, action.subject):
                replies.append("somebody else has already resumed it")
            else:
                raise
    if changed:
        replies.append(f"{', '.join(changed)} was not called yet, because its request has changed")
        raise RequestChanged(f"{'; '.join(replies)}. Resume again to review it.", ExitCode.BAD_INPUT)
    return await _watch_calls(ledger, [action for action, _ in signed], known, "; ".join(replies))


async def _watch_calls(
    ledger: Ledger, actions: Sequence[ResumeAction], known: set[tuple[str, datetime]], reply: str
) -> tuple[bool, str]:
    """Wait briefly for the steps whose name and time were not `known` before the actions were sent."""
    saga = actions[0].saga
    subject = actions[0].subject
    sagas = ForwardSagas(ledger)
    deadline = time.monotonic() + _OUTCOME_SECONDS
    asked = {
        get_pending_step_name(action.subject) for action in actions if isinstance(action.subject, OpenGate)
    }
    while (steps := await sagas.list_steps(saga)) and time.monotonic() < deadline:
        new = [step for step in steps if (step.step, step.since) not in known and step.step not in asked]
        if any(step.is_awaited and step.step in asked for step in steps):  # it needs a second approver
            return False, reply
        if failed := next((step for step in new if step.is_awaited or step.progress == "in_doubt"), None):
            return False, f"{reply}, but {failed.step} then failed: {failed.error}"
        if await _has_stopped(ledger, saga):
            if isinstance(subject, ResumeSagaInput) and subject.plan and subject.plan.may_fail_again:
                raise Stopped(
                    "The workflow was reset, but the saga is unfinished again, as after the earlier reset. `show` says "
                    "why. Unless you can restore the step's first arguments, end the saga with `keep` or `undo`.",
                    ExitCode.BAD_INPUT,
                )
            return False, f"{reply}, but the saga is unfinished again; `show` says why"
        if asked and sum(step.progress == "done" for step in new) >= len(asked):
            return True, f"{reply}, and has succeeded"
        await asyncio.sleep(_POLL_SECONDS)
    return True, f"{reply}; the saga {'is still running' if steps else 'has finished'}"


async def _was_overtaken(ledger: Ledger, request: OpenGate) -> bool:
    """Return whether a step's approval was refused only because the step has gone forward since the preview."""
    name = get_pending_step_name(request)
    steps = await ForwardSagas(ledger).list_steps(request.saga)
    view = await ledger.outline(request.saga, keys=[])
    return bool(view and view.state in ("sealed", "committed")) or any(
        step.step == name and not step.is_awaited and step.progress in ("called_again", "done")
        for step in steps
    )
