"""Selects and repeats the approval requests and votes that chose a workflow's path.

For example, `bill#1` was declined past the pivot, an operator approved another call, and `bill#2` succeeded. A reset
takes the same path only if the journal has that decision, and has it before `bill#2`. Otherwise it would bill again. A
closed workflow's decisions count too, because a reset is how an operator finishes it.

A "decision" here is a vote on a request, unlike in `_step_timeline.py`. A request asks either for an approval before a
call, or what to do about a failed step. The second kind has `has_failed` in its input.
"""

from collections.abc import Sequence
from dataclasses import replace

from rescind._core.approvals._payloads import (
    RECORD_DECISION_ACTIVITY,
    REQUEST_APPROVAL_ACTIVITY,
    ApprovalStatus,
    RequestApprovalInput,
)
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._digests import KeyedDigests
from rescind._core.ledger._results import EffectAddress
from rescind._core.protocol._states import GateState
from rescind._core.temporal_reads._history_call import APPROVAL_ACTIVITIES, APPROVAL_REQUESTS, HistoryCall
from rescind._core.worker.internal._approvals import record_approval_request


def get_request_state(activity: HistoryCall) -> GateState | None:
    """Return the state in which an activity found or left an approval request, or None if it says nothing about one."""
    status = _get_status(activity)
    return status.state if status and not status.refused else None


def asks_after_failure(activity: HistoryCall) -> bool:
    """Return whether the activity requests a decision about a step that has failed, instead of an approval."""
    return activity.has_type(*APPROVAL_REQUESTS) and _get_request(activity).has_failed


def _get_request(activity: HistoryCall) -> RequestApprovalInput:
    """Return the input of a request of either kind."""
    return activity.require_input(REQUEST_APPROVAL_ACTIVITY)


def _get_status(activity: HistoryCall) -> ApprovalStatus | None:
    """Return the result of a request, a poll or a vote that has succeeded. All have the same type."""
    if activity.has_succeeded and activity.has_type(*APPROVAL_ACTIVITIES):
        return activity.require_result(REQUEST_APPROVAL_ACTIVITY)
    return None


def apply_request_changes(activities: Sequence[HistoryCall]) -> list[HistoryCall]:
    """Put each request that a deploy has changed in the place of the old one, and drop the votes that lapsed.

    The decision that found the change has also made the new request. Restoring the old one would erase the new votes.
    """
    # What takes each activity's place in the result. The dict keeps the original order.
    replacements = {id(item): [item] for item in activities}
    # For each saga and step: the approval activities since its latest request, which is first, and the current digest.
    since_request: dict[tuple[str, str], list[HistoryCall]] = {}
    digests: dict[tuple[str, str], str | None] = {}
    for item in activities:
        status = _get_status(item)
        if status is None:
            continue
        step = (item.saga, item.step_name)
        digest = status.digest
        if item.has_type(*APPROVAL_REQUESTS):
            since_request[step] = [item]
            digests[step] = digest
            continue
        if step not in since_request:
            continue
        has_new_request = status.has_changed and digest != digests[step]
        current = item.require_input(RECORD_DECISION_ACTIVITY).current if has_new_request else None
        if current:
            old_request = since_request[step][0]
            request = replace(old_request.with_input(current), closed_at=item.closed_at, run=item.run)
            for lapsed in since_request[step]:
                replacements[id(lapsed)] = []
            replacements[id(item)] = [request, item]
            digests[step] = digest
        since_request[step].append(item)
    return [item for items in replacements.values() for item in items]


def select_decisions(
    activities: Sequence[HistoryCall], *, has_failed: bool, is_confirmed: bool
) -> list[HistoryCall]:
    """Return the votes among one step's activities, with the request that they answer.

    Args:
        activities: The step's activities, in the order in which they ended.
        has_failed: Whether the step still counted as failed. If not, a reset has called it again after any request.
        is_confirmed: Whether an operator has confirmed the step.
    """
    asked: list[HistoryCall] = []  # a request, followed by the later activities that report its state
    for activity in filter(get_request_state, activities):
        is_request = activity.has_type(*APPROVAL_REQUESTS)
        if is_request and get_request_state(activity) is GateState.WAITING:
            asked.clear()  # it has replaced the earlier requests
        if is_request or asked:
            asked.append(activity)
    states = set(map(get_request_state, asked))
    if asked and asks_after_failure(asked[0]):
        # The request asked what to do about a failed step. A `confirm` answers it without a vote.
        was_answered = states != {GateState.WAITING} or is_confirmed
        return asked if has_failed and was_answered else []
    # An approval that was granted is restored with its step.
    return asked if states & {GateState.REJECTED, GateState.EXPIRED} else []


async def restore_approval(
    ledger: Ledger, at: EffectAddress, activity: HistoryCall, elapsed: float = 0
) -> None:
    """Repeat a request, of whose time `elapsed` seconds have passed, or a vote."""
    if activity.has_type(*APPROVAL_REQUESTS):
        request = _get_request(activity)
        request = request.model_copy(update={"seconds": max(0.0, request.seconds - elapsed)})
        run = activity.run
        await record_approval_request(ledger, at, request, workflow_id=run.workflow_id, run_id=run.run_id)
    elif activity.has_type(RECORD_DECISION_ACTIVITY):
        await _restore_vote(ledger, at, activity)


async def _restore_vote(ledger: Ledger, at: EffectAddress, activity: HistoryCall) -> None:
    status = activity.require_result(RECORD_DECISION_ACTIVITY)
    if status.refused:
        return
    vote = activity.require_input(RECORD_DECISION_ACTIVITY)
    await ledger.decide(
        at,
        digest=await KeyedDigests(ledger).match_approval_digest(at.key, status.digest or vote.digest),
        verdict=vote.verdict.value,
        who=status.author or vote.who,
        note=vote.note,
        decision_id=vote.decision_id,
    )
