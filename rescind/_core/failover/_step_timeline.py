"""Replays the history of one step: its calls, its undos and the operators' decisions, in their order.

A ledger that has a decision has everything before it, so the replay begins after the last one in the journal. From
there, an outcome is missing if the journal has never had its state. If the ledger rejects a missing decision or
outcome, the replay stops and hands the step to an operator. For example, a `confirm` does not fit an undone step.
Handing over every step that a repair touches would be simpler, but would alert even after a lossless switchover.

A step's history records its version twice. The input has the workflow's version, which is all that an unfinished call
leaves. The result has the ledger's version, which takes precedence, because another release may have run the activity.

If the ledger has lost the record that a call finished, and the history does not show it either, Rescind can make the
call again. That happens in these cases:

- A step or its compensation ran as a local activity (a quick step), and its worker stopped before the workflow task
  ended. Temporal records local activities only at the end of the task. The call is repeated with the same idempotency
  key.
- A compensation, such as a refund, had started, and its step has no lookup. Nothing shows whether the refund was made,
  so it runs again.
- A refund had started, and the lookup was already unable to find the payment before the refund's last recorded attempt.
  "Not found" then does not prove that the refund was made, so it runs again.
- A failover lost the record that a refund had started, and the repair sees no sign of any lost write. Rescind takes the
  next attempt for the first, so the refund can be made twice.

A history does not record every attempt of an activity. If the ledger has lost an attempt that the history does not
show, that attempt's effect goes unnoticed. That happens in these cases:

- An activity ended, for example by a timeout, but its code kept running and charged the card afterwards.
- An activity was retried, and was then cancelled or timed out while it waited for a further retry. Only the ledger knew
  of the retry that ran.
- A workflow was reset while the outcome of a charge was unknown. The repair can miss that charge if it was a retry, or
  if the saga had begun to roll back. If the new run called the step with other arguments, such as another amount, the
  refund can receive those instead of the ones that were charged.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from pydantic import JsonValue

from rescind._core.contract._errors import TAKEN_OVER_FAILURE_TYPE, truncate_and_escape
from rescind._core.contract._sentences import NOT_STARTED_MARK, UNREPEATED_MARK
from rescind._core.contract._tool import Risk
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.failover._ledger_calls import REPAIR_EPOCH, RestoredStep
from rescind._core.failover._lost_decisions import get_request_state, restore_approval, select_decisions
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._connection import call_function
from rescind._core.ledger._facts import FACTS
from rescind._core.ledger._operator_calls import LookupFinding
from rescind._core.ledger._results import EffectAddress, LedgerRefusal, StepIsolation, Wait
from rescind._core.ledger._values import JsonDocument, truncate_message
from rescind._core.protocol._keys import get_application_queue, make_effect_key
from rescind._core.protocol._locks import BLOCKED_FAILURE_TYPE
from rescind._core.protocol._payloads import (
    RESULT_VERSION_KEY,
    UNKNOWN_TOOL_UNDO_SPEC,
    FailedUndo,
    StepOrigin,
    UsedResources,
)
from rescind._core.protocol._saga_activities import (
    CANCELLED_OUT,
    RECORD_EXPLICIT_UNDO_ACTIVITY,
    UNDONE_AFTER_COMMIT,
)
from rescind._core.protocol._states import CLEARED_STATES, GateState, OperatorAction, RecordState, SagaState
from rescind._core.reconciliation._activities import VERDICT_BY_ACTION
from rescind._core.reconciliation._payloads import (
    OPERATOR_ACTION_ACTIVITY,
    Action,
    OperatorActionInput,
    OperatorActionResult,
)
from rescind._core.recovery._payloads import CLAIM_SAGA_ACTIVITY, ClaimSagaResult
from rescind._core.reports._history_steps import (
    APPROVAL_ACTIVITIES,
    Role,
    SagaActivity,
    parse_or_none,
    root_failure_message,
)

Write = tuple[datetime, Callable[[], Awaitable[None]]]
"""A ledger write, and when it was first made."""

StepChanges = list[tuple[str | None, RecordState | None]]
"""The decision ID and the new state in each of a step's journal entries, oldest first."""

_MAX_QUOTED_EVENTS = 8
_EXPIRED_HOLD_SECONDS = 1e-6


class StepTimeline:
    """One step's activities and journal. The ID of its saga is added to `restored` if a write was missing."""

    def __init__(
        self,
        ledger: Ledger,
        address: EffectAddress,
        activities: Sequence[SagaActivity],
        changes: StepChanges,
        restored: set[str],
    ) -> None:
        seq = next((tuple(item.params["seq"]) for item in activities if item.params.get("seq")), (0,))
        self.address = EffectAddress(address.saga, address.epoch, address.key, seq)
        self.is_unsettled = self._is_closed = self._may_be_compensated = False
        self.handed_over: RecordState | None = None
        self._ledger = ledger
        self._restored = restored
        self._all = sorted(activities, key=_get_time)
        self._state, self._seen, self._activities = None, set[RecordState | None](), self._all
        for word, state in changes:
            self._state = state or self._state
            self._seen.add(self._state)
            if word and (ends := [n for n, item in enumerate(self._all, 1) if _has_id(item, word)]):
                self._activities, self._seen = self._all[ends[-1] :], set[RecordState | None]([self._state])
                self._is_closed = self._state in CLEARED_STATES

    def list_writes(self) -> list[Write]:
        """Return the writes that may be missing."""
        writes = list(self._list_votes())
        calls = list[SagaActivity]()
        seen = self._seen
        is_closed = self._is_closed
        undos = list(filter(_is_undo, self._all))
        for item in _drop_absence_after_undo(self._activities):
            if item.role in (Role.FORWARD, Role.SETTLE):
                calls.append(item)
                is_closed &= item.reported_state is not RecordState.APPLIED
            elif _is_decision(item):
                writes += [
                    *self._list_call_writes(calls, seen),
                    self._write(item, self._restore_decision, item),
                ]
                state = RecordState(item.result["state"])
                seen = set[RecordState | None]([state])
                calls = []
                is_closed = state in CLEARED_STATES
            elif item.name == CLAIM_SAGA_ACTIVITY.name and RecordState.RESOLVED in seen:
                writes.append(self._write(item, self._reopen_for_undo, item))
                is_closed = False
            elif _is_undo(item) and not is_closed:  # the undo of a closed step succeeds without a call
                # A retry can fail as an earlier undo did, after the ledger has recorded only its start.
                is_unfinished = (
                    self._state is RecordState.UNDOING and item is undos[-1] and bool(item.failure)
                )
                writes.append(
                    self._write(
                        item, self._restore_undo, item, is_unfinished or item.reported_state not in seen
                    )
                )
        writes += self._list_call_writes(calls, seen)
        # An undo shows that a step exists, even a quick one whose workflow task had not ended.
        if self._state is None and (
            undos or any(item.name == CLAIM_SAGA_ACTIVITY.name for item in self._all)
        ):
            writes.append(self._write(self._all[-1], self._hand_over_unless, *RecordState))
        return writes

    def _write(
        self, at: SagaActivity | datetime, restore: Callable[..., Awaitable[object]], *args: object
    ) -> Write:
        async def write() -> None:
            if not self.handed_over and await restore(*args):
                self._restored.add(self._all[0].saga)

        return at if isinstance(at, datetime) else _get_time(at), write

    def _list_call_writes(
        self, calls: Sequence[SagaActivity], seen: set[RecordState | None]
    ) -> Iterator[Write]:
        """Return the call's start and end with their times, because conflict detection compares their order."""
        if not (step := _fold_calls(calls)):
            return
        call = calls[0]
        has_ended = step.state is not RecordState.INTENDED
        step.is_new = step.state not in seen
        if has_ended and step.state is self._state and not (step.is_new or step.was_pending):
            return
        for later in calls:  # a reset repeats a failed call's activity, but the step keeps its place
            if later.role is Role.FORWARD and not (call.has_succeeded or step.state is RecordState.ABSENT):
                call = later
            if later.reported_state is RecordState.APPLIED:
                break  # any further activity was refused or got this result
        # The ledger accepts no request once a step is applied.
        if step.is_new and step.state is RecordState.APPLIED:
            for item in self._activities:
                if get_request_state(item) and not item.params.get("has_failed"):
                    at = min(item.last_active, get_start(call))
                    yield self._write(at, restore_approval, self._ledger, self.address, item)
        yield self._write(
            get_start(call), self._restore_call, step.model_copy(update={"only_start": has_ended}), call
        )
        if has_ended:
            yield self._write(call, self._restore_call, step, call)
        else:
            yield self._write(get_start(call), self._restore_call_before_reset, calls)

    def _list_votes(self) -> Iterator[Write]:
        """Return a request that has ended, with its votes."""
        confirms = [
            n
            for n, item in enumerate(self._all)
            if _is_decision(item) and item.params["verb"] == Action.CONFIRM
        ]
        calls = [
            item
            for item in self._all[: min(confirms, default=None)]
            if item.role in (Role.FORWARD, Role.SETTLE)
        ]
        has_failed = not (step := _fold_calls(calls)) or step.has_failed or step.state is RecordState.ABSENT
        for item in select_decisions(self._all, has_failed=has_failed, is_confirmed=bool(confirms)):
            yield self._write(item, self._restore_vote, item)

    async def _restore_vote(self, activity: SagaActivity) -> None:
        await restore_approval(self._ledger, self.address, activity)
        if (state := get_request_state(activity)) and state in (GateState.GRANTED, GateState.EXPIRED):
            await self._ledger.restore_request_end(self.address, state)

    async def _restore_call(self, step: RestoredStep, call: SagaActivity) -> bool:
        is_lost = await self._ledger.restore_step(self.address, step)
        self.is_unsettled = is_lost and step.state is RecordState.INTENDED
        if is_lost and step.only_start and isinstance(call.result, dict) and call.result.get("used"):
            used = UsedResources.model_validate(call.result["used"])
            await self._ledger.restore_locks(
                self.address, StepIsolation(used.resources, used.lock, used.detects_conflicts)
            )
        if step.is_new and step.state is RecordState.APPLIED and not (is_lost or step.only_start):
            return await self._hand_over_unless(*{*RecordState} - {RecordState.ABSENT, RecordState.IN_DOUBT})
        return is_lost

    async def _restore_call_before_reset(self, calls: Sequence[SagaActivity]) -> bool:
        """An activity that never reached the ledger says nothing about the one that it repeats.

        For example, a payment's response is lost, the workflow is reset, and the new run's activity has not started.
        """
        for n, later in reversed(list(enumerate(calls))):
            if later.role is not Role.FORWARD:
                continue
            # A ledger that may have the later attempt would have everything before it.
            if self.is_unsettled or _was_blocked(later) or (later.attempts and self._state):
                break
            if not (step := _fold_calls(calls[:n])) or step.state is not RecordState.INTENDED:
                break
            await self._restore_call(step, later)
        return self.is_unsettled

    async def _restore_undo(self, undo: SagaActivity, is_new: bool) -> bool:  # noqa: FBT001  (called through `_write`)
        step = _describe_undo(undo)
        at = self.address
        is_lost = (
            is_new and step.state is not RecordState.INTENDED and await self._ledger.restore_step(at, step)
        )
        if step.state is RecordState.UNDONE:
            return is_new and (await self._hand_over_unless(*CLEARED_STATES) or is_lost)
        if failed := parse_or_none(undo.result, FailedUndo):
            is_lost |= await restore_facts(self._ledger, at.saga, [at.key], failed.facts)
        # As after a worker's death, the lookup decides about the repeat of a call that may have been made.
        if undo.role is Role.UNDO and undo.attempts and not (failed and (undo.failure or undo.is_waiting)):
            self._may_be_compensated = True
        # What is assumed depends on the step's state, so a second repair would add to it after a later undo got stuck.
        if self._may_be_compensated:
            facts: dict[str, JsonValue] = {
                "unknown_undo": {},
                "may_have_returned": True,
                "was_seen": True,
                "was_seen_last": False,
            }
            await restore_facts(self._ledger, at.saga, [at.key], facts, is_assumed=True)
        return is_lost

    async def _reopen_for_undo(self, claim: SagaActivity) -> bool:
        """`rescind undo` reopens a disputed step, without a decision ID."""
        who = ClaimSagaResult.model_validate(claim.result).requester or claim.params["who"]
        state = await self._ledger.resolve(
            self.address, OperatorAction.REOPEN, who=who, note=claim.params["why"]
        )
        return isinstance(state, RecordState)

    async def _restore_decision(self, activity: SagaActivity) -> bool:
        action = OperatorActionInput.model_validate(activity.params)
        at = self.address
        result = OperatorActionResult.model_validate(activity.result)
        is_hold = action.verb is Action.HOLD
        self._may_be_compensated = False  # a second repair starts after this decision
        left = action.seconds and max(
            _EXPIRED_HOLD_SECONDS, action.seconds - seconds_since(activity.last_active)
        )
        await call_function(self._ledger, bool, "restore_escalation", at.saga, at.key, list(at.seq), is_hold)
        # Storing an equal result again would repeat a compensation that has returned.
        stored = await self._ledger.fetch_step(at) if result.keeps_result else None
        state = await self._ledger.resolve(
            at,
            VERDICT_BY_ACTION[action.verb],
            who=result.author or action.word.who,
            note=action.word.note,
            result=None
            if stored and stored.result == result.confirmed
            else result.confirmed or action.word.result,
            word=_get_id(activity),
            seen=LookupFinding(result.seen, result.disagrees) if result.seen else None,
            seconds=left,
            corrects=result.was_disputed,
        )
        # The undo stands, although the ledger may have lost the late attempt's doubt, which no history shows.
        if action.verb is Action.ABSENT and _get_state(state) is RecordState.UNDONE:
            return isinstance(state, RecordState)
        is_accepted = isinstance(state, RecordState) and (is_hold or state is result.state)
        # A hold that was released may have expired by now.
        return is_accepted or (left != 0 and await self._hand_over_unless())

    async def _hand_over_unless(self, *expected: RecordState) -> bool:
        events = [_describe(item) for item in self._all if item.role or _is_decision(item)]
        why = (
            f"the ledger lost writes, and its history cannot be replayed. Check the provider before you decide. The "
            f"history ends with (UTC): {'; '.join(events[-_MAX_QUOTED_EVENTS:])}"
        )
        at = self.address
        last = _get_id(self._all[-1])
        args = (
            at.saga,
            at.key,
            list(at.seq),
            [state.value for state in expected],
            truncate_message(why),
            last,
        )
        self.handed_over = await call_function(self._ledger, RecordState | None, "hand_over", *args)
        return self.handed_over is not None


async def restore_facts(
    ledger: Ledger, saga: str, keys: list[str], facts: dict[str, JsonValue], *, is_assumed: bool = False
) -> bool:
    """Add the facts that outstanding steps lack, and return whether a recorded one was missing."""
    known = JsonDocument(facts, encrypt=[name for name in facts if FACTS[name].encrypted])
    return bool(await call_function(ledger, bool, "restore_facts", saga, keys, known, is_assumed))


def list_step_names(activity: SagaActivity) -> list[str]:
    """Return the steps in whose timelines an activity belongs."""
    if activity.name == CLAIM_SAGA_ACTIVITY.name:
        return (
            list(ClaimSagaResult.model_validate(activity.result).steps_to_undo)
            if activity.has_succeeded
            else []
        )
    is_of_step = activity.role or activity.name in APPROVAL_ACTIVITIES or _is_decision(activity)
    return list(filter(None, map(activity.params.get, ("step", "reversed_by")))) if is_of_step else []


def get_address(namespace_id: str, activity: SagaActivity, step: str | None = None) -> EffectAddress:
    """Return the address of the activity's step, or of another one in its saga."""
    params = activity.params
    key = make_effect_key(activity.saga, step or params.get("step") or params.get("requester", ""))
    return EffectAddress(f"{namespace_id}/{activity.saga}", REPAIR_EPOCH, key, tuple(params.get("seq", ())))


def seconds_since(moment: datetime) -> float:
    """Return the age of an event."""
    return (datetime.now(UTC) - moment).total_seconds()


def get_start(activity: SagaActivity) -> datetime:
    """Return when an activity was scheduled. A local one has only the time of its marker."""
    return activity.scheduled_at or activity.last_active


def _get_state(answer: RecordState | LedgerRefusal | Wait) -> RecordState | SagaState | None:
    """Return the state of a step after a decision, whether or not the ledger has accepted it."""
    if isinstance(answer, Wait):
        return None
    return answer.state if isinstance(answer, LedgerRefusal) else answer


def _get_time(activity: SagaActivity) -> datetime:
    """A decision or a claim wakes other workflows, whose next activity can end before its own does."""
    is_early = _is_decision(activity) or activity.name == CLAIM_SAGA_ACTIVITY.name
    return get_start(activity) if is_early else activity.last_active


def _get_id(activity: SagaActivity) -> str:
    """Return a decision's ID in the journal, or a similar one for another activity."""
    own = activity.scheduled.activity_id if _is_decision(activity) else activity.event.event_id
    return f"{activity.run.run_id}/{own}"


def _has_id(activity: SagaActivity, word: str) -> bool:
    """Before 0.7.0, the ID of a decision named the saga's run instead of the reconciliation's."""
    run, _, own = word.partition("/")
    return _get_id(activity) == (
        f"{activity.run.run_id}/{own}" if run in activity.saga and _is_decision(activity) else word
    )


def _is_decision(activity: SagaActivity) -> bool:
    is_action = activity.has_succeeded and activity.name == OPERATOR_ACTION_ACTIVITY.name
    return is_action and activity.params["verb"] != Action.LOOK_UP


def _is_undo(activity: SagaActivity) -> bool:
    is_recorded = (
        activity.name == RECORD_EXPLICIT_UNDO_ACTIVITY.name and activity.reported_state is RecordState.UNDONE
    )
    return is_recorded or activity.role in (Role.UNDO, Role.MARK_STUCK)


def _drop_absence_after_undo(activities: Sequence[SagaActivity]) -> Iterator[SagaActivity]:
    """Up to 0.9.0, a lookup that ruled out a late attempt reported the step as absent, even after its undo."""
    is_undone = False
    for item in activities:
        is_undone |= _is_undo(item) and item.reported_state is RecordState.UNDONE
        is_absence = item.role is Role.SETTLE and item.reported_state is RecordState.ABSENT
        if not (is_undone and is_absence):
            yield item


def _was_blocked(activity: SagaActivity) -> bool:
    """Only a step without effect is blocked."""
    failure = activity.failure
    return failure is not None and failure.application_failure_info.type == BLOCKED_FAILURE_TYPE


def _keeps_earlier_request(call: SagaActivity, earlier: dict[str, Any]) -> bool:
    """Return whether the provider received the `earlier` input, although a reset may have given `call` other arguments.

    That needs proof that the ledger never admitted the call. A rejected retry may follow an attempt that was admitted.
    """
    failure = call.failure
    kind = failure.application_failure_info.type if failure else ""
    if kind == "KeyReused":
        return True
    # The ledger reports `intended` only for an equal request. A takeover can also stop an attempt that has begun.
    is_refused = kind == "RefusedByLedger" and call.reported_state is not RecordState.INTENDED
    is_too_late = (
        failure is not None and kind == TAKEN_OVER_FAILURE_TYPE and NOT_STARTED_MARK in failure.message
    )
    return "request" in earlier and (
        not call.attempts or (call.attempts == 1 and (is_refused or is_too_late))
    )


def _describe(activity: SagaActivity) -> str:
    what = "an undo" if _is_undo(activity) else "the call" if activity.role is Role.FORWARD else "a check"
    what = activity.params["verb"] if _is_decision(activity) else what
    return f"{activity.last_active:%Y-%m-%d %H:%M:%S} {what} ({activity.reported_state or 'outcome unknown'})"


def _start_step(activity: SagaActivity) -> RestoredStep:
    """Describe a step from its first activity. A worker that has the tool replaces the placeholders later."""
    scheduled = activity.scheduled
    run = activity.run
    is_forward = activity.role is Role.FORWARD
    request: JsonValue = activity.params.get("request")
    fields = (
        tuple(request) if isinstance(request, dict) else ()
    )  # all are masked as long as the tool is unknown
    queue = get_application_queue(scheduled.task_queue.name)
    origin = StepOrigin(
        task_queue=queue,
        workflow_id=run.workflow_id,
        run_id=run.run_id,
        workflow_type=run.workflow_type,
        activity_id=scheduled.activity_id,
        scheduled_at=activity.scheduled_at if is_forward else None,
        dropped_headers=tuple(sorted(scheduled.header.fields)),
        undo=UNKNOWN_TOOL_UNDO_SPEC.model_copy(update={"queue": queue, "sensitive": fields}),
        risk=Risk.HIGH,
    )
    timeout = scheduled.start_to_close_timeout.ToTimedelta().total_seconds()
    timeout += activity.params.get("seconds") or 0  # a remote call starts after the activity that records it
    return RestoredStep(
        tool=activity.params.get("tool", ""),
        origin=origin.model_dump(mode="json") | {"sensitive": activity.params.get("sensitive") or []},
        request=request,
        recorded_version=activity.params.get("version") or None,
        labels=activity.params.get("labels"),
        activity_attempts=0 if _was_blocked(activity) else activity.attempts,
        in_flight=max(0, timeout - seconds_since(activity.last_active)),
    )


def _fold_calls(calls: Sequence[SagaActivity]) -> RestoredStep | None:
    """Return what the results of forward and settle activities prove. A timeout or a cancellation proves nothing."""
    step = None
    params = None
    for activity in calls:
        failure = activity.failure
        result = activity.result
        is_forward = activity.role is Role.FORWARD
        if step is None or (is_forward and step.state in (RecordState.INTENDED, RecordState.ABSENT)):
            if params is None or not _keeps_earlier_request(activity, params):
                params = activity.params
            step = _start_step(replace(activity, params=params))
        match state := activity.reported_state:
            case RecordState.APPLIED if not failure:
                step.state, step.result, step.changed = state, result["result"], result["changed"]
                recorded: dict[str, Any] = result.get("recorded") or {}
                step.recorded_version = recorded.get("version", step.recorded_version)
                step.fingerprint = recorded.get("fingerprint", step.fingerprint)
                if "result_version" in recorded and isinstance(step.result, dict):
                    step.result = step.result | {RESULT_VERSION_KEY: recorded["result_version"]}
                step.was_pending |= bool(result.get("is_pending"))
                # For example, a shipment that was made only in part. A reset must not take it for a success.
                step.has_failed = step.result is None and bool(
                    step.has_failed or result.get("why") or activity.params.get("failed")
                )
            case RecordState.INTENDED if is_forward and not failure:
                step.attempt = result.get(
                    "attempt", step.attempt
                )  # the number that a remote outcome will name
            case RecordState.ABSENT | RecordState.IN_DOUBT:
                step.state = state
                step.error = truncate_and_escape(root_failure_message(failure)) if failure else result["why"]
            case _:
                pass
    return step


def _describe_undo(undo: SagaActivity) -> RestoredStep:
    """Return the step as an undo has left it. It stays `intended` if the activity proves nothing."""
    step = _start_step(undo)
    failure = undo.failure
    why = undo.params.get("why")
    if undo.role is Role.UNDO:
        own: JsonValue = why if undo.params.get("arguments") is None else {"kind": "rolled_back"}
        step.undo_reason = {"same_as": make_effect_key(undo.saga, why)} if isinstance(why, str) else own
    match state := undo.reported_state:
        case RecordState.STUCK if failure:
            step.state, step.error = state, truncate_and_escape(failure.message)
            outcomes = {"Conflict": "conflict", "Stuck": "failed"}
            step.undo_outcome = outcomes.get(failure.application_failure_info.type, "final")
        case RecordState.STUCK:
            step.state = state
            step.error = (
                undo.params.get("reason")
                or f"{format_tool_name(step.tool)} cannot be undone and needs an operator"
            )
        case RecordState.UNDONE if undo.role is Role.RECORD:
            restoration = CANCELLED_OUT if undo.params.get("reversed_by") else UNDONE_AFTER_COMMIT
            step.state, step.restoration = state, restoration.model_dump(mode="json")
        case RecordState.UNDONE if not failure:
            step.state, step.restoration = (
                state,
                {name: undo.result.get(name) for name in ("grade", "detail")},
            )
            step.is_unrepeated = UNREPEATED_MARK in (undo.result.get("detail") or "")
        case _:
            pass
    return step
