"""Selects the operators' decisions that chose a workflow's path, which a repair must restore in their original order.

For example, `bill#1` was declined past the pivot, an operator approved another call, and `bill#2` succeeded. A reset
takes the same path only if the journal has that decision, and has it before `bill#2`. Otherwise it would bill again. A
closed workflow's decisions count too, because a reset is how an operator finishes it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from rescind._core.approvals._payloads import (
    REQUEST_APPROVAL_ACTIVITY,
)
from rescind._core.protocol._states import CLEARED_STATES, GateState, RecordState
from rescind._core.reconciliation._payloads import OPERATOR_ACTION_ACTIVITY, Action
from rescind._core.recovery._history import APPROVAL_ACTIVITIES, SagaActivity


def get_request_state(activity: SagaActivity) -> GateState | None:
    """Return the state in which an activity found or left an approval request, or None if it says nothing about one."""
    is_answer = activity.has_succeeded and activity.name in APPROVAL_ACTIVITIES
    return GateState(activity.result["state"]) if is_answer and not activity.result.get("refused") else None


def is_confirmation(activity: SagaActivity) -> bool:
    """Return whether an operator has confirmed a step of a saga that goes forward."""
    return _is_action(activity) and activity.result.get("confirmed") is not None


def is_reopening(activity: SagaActivity) -> bool:
    """Return whether an operator has made a closed step unresolved again, as `retry` does for an unrepeated undo."""
    return (
        _is_action(activity)
        and (activity.params["verb"] == Action.REOPEN or bool(activity.result.get("was_disputed")))
        and RecordState(activity.result["state"]) not in CLEARED_STATES
    )


def apply_request_changes(activities: Sequence[SagaActivity]) -> list[SagaActivity]:
    """Put each request that a deploy has changed in the place of the old one, and drop the votes that lapsed.

    The decision that found the change has also made the new request. Restoring the old one would erase the new votes.
    """
    kept = {id(item): [item] for item in activities}
    by_step: dict[tuple[str, str], list[SagaActivity]] = {}
    digests: dict[tuple[str, str], str | None] = {}
    for item in activities:
        if not (item.has_succeeded and item.name in APPROVAL_ACTIVITIES):
            continue
        step, digest = (item.saga, item.params["step"]), item.result.get("digest")
        if item.name == REQUEST_APPROVAL_ACTIVITY.name:
            by_step[step], digests[step] = [], digest
        elif item.result.get("has_changed") and step in by_step and digest != digests[step]:
            request = replace(
                by_step[step][0], params=item.params["current"], closed_at=item.closed_at, run=item.run
            )
            kept |= {id(earlier): [] for earlier in by_step[step]} | {id(item): [request, item]}
            digests[step] = digest
        by_step.get(step, []).append(item)
    return [item for items in kept.values() for item in items]


def select_decisions(activities: Sequence[SagaActivity], *, has_failed: bool) -> list[SagaActivity]:
    """Return the decisions among one step's activities, with the request that they answer.

    Args:
        activities: The step's activities, in the order in which they ended.
        has_failed: Whether the step still counted as failed. If not, a reset has called it again after any request.
    """
    asked: list[SagaActivity] = []
    for activity in filter(get_request_state, activities):
        is_request = activity.name == REQUEST_APPROVAL_ACTIVITY.name
        if is_request and get_request_state(activity) is GateState.WAITING:
            asked.clear()  # it has replaced the earlier requests
        if is_request or asked:
            asked.append(activity)
    states = set(map(get_request_state, asked))
    if asked and asked[0].params.get("has_failed"):
        is_decided = has_failed and (states != {GateState.WAITING} or any(map(is_confirmation, activities)))
    else:  # an approval that was granted is restored with its step
        is_decided = bool(states & {GateState.REJECTED, GateState.EXPIRED})
    actions = [
        item
        for item in activities
        if is_confirmation(item) or (asked and _is_action(item) and item.params["verb"] == Action.ABSENT)
    ]
    return [*(asked if is_decided else ()), *actions]


def _is_action(activity: SagaActivity) -> bool:
    return activity.has_succeeded and activity.name == OPERATOR_ACTION_ACTIVITY.name
