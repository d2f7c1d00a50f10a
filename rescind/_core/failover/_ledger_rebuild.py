"""Brings the ledger back in sync with Temporal's histories, after a failover or the restore of a backup.

The ledger writes of recent activities are repeated. Writes that were not lost change nothing.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial

from pydantic import JsonValue
from temporalio.client import Client

from rescind._core.approvals._payloads import (
    RECORD_DECISION_ACTIVITY,
    REQUEST_APPROVAL_ACTIVITY,
    ApprovalStatus,
    RecordDecisionInput,
    RequestApprovalInput,
)
from rescind._core.contract._errors import truncate_and_escape
from rescind._core.contract._tool import Risk
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.failover._history_scan import HistoryScan
from rescind._core.failover._ledger_calls import REPAIR_EPOCH, RestoredStep
from rescind._core.failover._lost_decisions import (
    apply_request_changes,
    get_request_state,
    is_confirmation,
    is_reopening,
    select_decisions,
)
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._errors import IllegalTransition, SagaPurged
from rescind._core.ledger._operator_calls import LookupFinding
from rescind._core.ledger._results import EffectAddress, StepIsolation
from rescind._core.protocol import _saga_activities
from rescind._core.protocol._keys import get_application_queue, make_effect_key
from rescind._core.protocol._locks import BLOCKED_FAILURE_TYPE, WAIT_FOR_LOCKS_ACTIVITY
from rescind._core.protocol._payloads import (
    UNKNOWN_TOOL_UNDO_SPEC,
    StepOrigin,
    UsedResources,
)
from rescind._core.protocol._saga_activities import SEAL_ACTIVITY_NAME
from rescind._core.protocol._states import CLEARED_STATES, GateState, RecordState, SagaState
from rescind._core.protocol._system_workflows import undo_id
from rescind._core.reconciliation._activities import VERDICT_BY_ACTION
from rescind._core.reconciliation._payloads import (
    OPERATOR_ACTION_ACTIVITY,
    Action,
    OperatorActionInput,
    OperatorActionResult,
)
from rescind._core.recovery._history import (
    Role,
    SagaActivity,
    root_failure_message,
)
from rescind._core.recovery._keep import KEEP_EFFECTS_ACTIVITY, KeepSagaResult
from rescind._core.recovery._payloads import CLAIM_SAGA_ACTIVITY, ClaimSagaResult
from rescind._core.worker._approvals import record_approval_request

_MAX_CLOCK_SKEW = timedelta(minutes=10)
"""Assumed upper bound on the skew between Temporal's clock and the ledger's."""

_RESTORED_LEDGER_MESSAGE = (
    "the ledger was restored from an older backup; this step may have run after the backup was taken"
)

_Check = Callable[[], Awaitable[None]]

_StepWrite = tuple[EffectAddress, RestoredStep, JsonValue]
"""A step to restore, with the result of its forward activity."""


class LedgerRebuilder:
    """Restores the steps first, and then the locks, approvals, seals, claims and decisions in their original order.

    Attributes:
        restored: The IDs of the sagas of which a step or a state was missing.
    """

    def __init__(self, ledger: Ledger, namespace_id: str) -> None:
        self._ledger, self._namespace_id = ledger, namespace_id
        self.restored: set[str] = set()

    async def apply(self, activities: Sequence[SagaActivity], check: _Check | None = None) -> None:
        """Restore the writes of activities that are in the order in which they ended.

        `check` raises if the activities are out of date. It precedes each write, except those of steps, which the
        ledger checks itself.
        """
        activities = apply_request_changes(activities)
        for activity in activities:
            # An announcement that is still running may have been written and lost. One without a call does no harm.
            if activity.name == _saga_activities.DECLARE_PIVOT_ACTIVITY.name and activity.failure is None:
                with suppress(IllegalTransition):
                    if await self._ledger.restore_pivot(self._address(activity)):
                        self.restored.add(activity.saga)
        await self._restore_steps(activities, check)
        last_requests = {
            self._address(item): item for item in activities if item.name == REQUEST_APPROVAL_ACTIVITY.name
        }
        for activity in activities:
            is_superseded = (
                activity.name == REQUEST_APPROVAL_ACTIVITY.name
                and last_requests[self._address(activity)] is not activity
            )
            if activity.has_succeeded and not is_superseded and not _is_step_activity(activity):
                if check:
                    await check()
                with suppress(IllegalTransition):  # the saga was purged, or has moved on
                    await self._restore_decision(activity)
                    if await self._restore_saga_state(activity):
                        self.restored.add(activity.saga)
                        if reason := _find_undo_reason(activity):
                            await self._ledger.restore_undo_reason(self._address(activity).saga, reason)
        await self._restore_reopened_undos(activities)

    async def _restore_reopened_undos(self, activities: Sequence[SagaActivity]) -> None:
        """Restore the undos that followed a reopening, which did not fit while the ledger had the step as closed."""
        keys = {self._address(item).key for item in activities if is_reopening(item)}
        steps = self.collect_steps([item for item in activities if self._address(item).key in keys])
        for address, step in steps.items():
            if step.state is RecordState.UNDONE:
                with suppress(IllegalTransition):
                    await self._restore_step(address, step, None)

    def _address(self, activity: SagaActivity) -> EffectAddress:
        params = activity.params
        key = make_effect_key(activity.saga, params.get("step") or params.get("requester", ""))
        return EffectAddress(
            f"{self._namespace_id}/{activity.saga}", REPAIR_EPOCH, key, tuple(params.get("seq", ()))
        )

    def collect_steps(self, activities: Sequence[SagaActivity]) -> dict[EffectAddress, RestoredStep]:
        """Return the last state of each step that the activities show."""
        steps: dict[EffectAddress, RestoredStep] = {}
        reasons: dict[str, JsonValue] = {}
        reopened_at = {self._address(item).key: item.last_active for item in activities if is_reopening(item)}
        for activity in filter(_is_step_activity, activities):
            address = self._address(activity)
            # For example, a retry found the step waived and succeeded, and an operator then took the waiver back.
            is_outdated = address.key in reopened_at and _get_start(activity) < reopened_at[address.key]
            if is_outdated and activity.reported_state is RecordState.UNDONE:
                continue
            known = steps.get(address)
            if known is None or (
                activity.role is Role.FORWARD and known.state in (RecordState.INTENDED, RecordState.ABSENT)
            ):
                known = steps[address] = _start_step(activity)
            _advance_step(known, activity)
            if activity.role is Role.UNDO and known.undo_reason is None:
                known.undo_reason = _find_step_reason(activity, reasons)
                reasons[address.key] = known.undo_reason
        return steps

    async def _restore_steps(self, activities: Sequence[SagaActivity], check: _Check | None) -> None:
        """Restore the steps and, between them, the decisions that chose the workflow's path."""
        # A confirmed step is restored as its operator found it, so that the confirmation fits again.
        confirmed = {self._address(item): item for item in reversed(activities) if is_confirmation(item)}
        by_step: dict[EffectAddress, list[SagaActivity]] = defaultdict(list)
        earlier: list[SagaActivity] = []
        for activity in activities:
            by_step[address := self._address(activity)].append(activity)
            if activity.last_active <= _get_start(confirmed.get(address)):
                earlier.append(activity)
        steps = self.collect_steps(earlier)
        recorded = await self._ledger.effect_states(address.key for address in steps)
        lost = {
            address: step
            for address, step in steps.items()
            if step.state is RecordState.INTENDED
            or step.was_pending
            or step.state is not recorded.get(address.key)
        }
        await self._restore_used_approvals(activities, lost, check)
        writes = self._order_writes(earlier, lost)
        starts = {address: at for at, (address, _, _) in reversed(writes)}
        timeline = [(at, partial(self._restore_step, *write)) for at, write in writes]
        reopenings = list(filter(is_reopening, activities))  # their addresses lack the step's position
        for address, own in by_step.items():
            step = steps.get(address)
            has_failed = step is None or step.has_failed or step.state is RecordState.ABSENT
            for item in select_decisions(own, has_failed=has_failed):
                at = _get_start(item) if is_confirmation(item) else item.last_active
                # A request that came before its step would leave a tombstone, which rejects the step.
                timeline.append(
                    (max(at, starts.get(address, at)), partial(self._restore_choice, item, check))
                )
            if address in confirmed and (last := self.collect_steps([*own, *reopenings]).get(address)):
                timeline.append((own[-1].last_active, partial(self._restore_step, address, last, None)))
        for _, restore in sorted(timeline, key=lambda item: item[0]):
            with suppress(IllegalTransition):
                await restore()

    async def _restore_step(self, address: EffectAddress, step: RestoredStep, result: JsonValue) -> None:
        if await self._ledger.restore_step(address, step):
            self.restored.add(address.saga.removeprefix(f"{self._namespace_id}/"))
            if step.only_start and isinstance(result, dict) and result.get("used"):
                used = UsedResources.model_validate(result["used"])
                isolation = StepIsolation(used.resources, used.lock, used.detects_conflicts)
                await self._ledger.restore_locks(address, isolation)

    async def _restore_choice(self, activity: SagaActivity, check: _Check | None) -> None:
        """Restore a request that has since ended, or what ended it: a vote, its expiry, a reset or an action."""
        if check:
            await check()
        if (state := get_request_state(activity)) is None:
            await self._restore_operator_action(activity)
            return
        await self._restore_approval(activity, elapsed_seconds=0)
        if state in (GateState.GRANTED, GateState.EXPIRED):
            await self._ledger.restore_request_end(self._address(activity), state)

    def _order_writes(
        self, activities: Sequence[SagaActivity], steps: Mapping[EffectAddress, RestoredStep]
    ) -> list[tuple[datetime, _StepWrite]]:
        """Return the starts and ends of the calls with their times, because conflict detection compares their order."""
        calls: dict[EffectAddress, SagaActivity] = {}
        for activity in filter(_is_step_activity, activities):
            known = calls.get(address := self._address(activity))
            # A reset repeats a failed call's activity, but the step keeps its place.
            is_absent = address in steps and steps[address].state is RecordState.ABSENT
            if known is None or (activity.role is Role.FORWARD and not (known.has_succeeded or is_absent)):
                calls[address] = activity
        writes: list[tuple[datetime, _StepWrite]] = []
        for address, step in steps.items():
            call, has_ended = calls[address], step.state is not RecordState.INTENDED
            start = step.model_copy(update={"only_start": has_ended})
            writes.append((_get_start(call), (address, start, call.result)))
            if has_ended:
                writes.append((call.last_active, (address, step, call.result)))
        return writes

    async def _restore_used_approvals(
        self,
        activities: Sequence[SagaActivity],
        steps: Mapping[EffectAddress, RestoredStep],
        check: _Check | None,
    ) -> None:
        """Restore who approved the steps that took effect. The ledger accepts no request once a step is applied."""
        applied = (RecordState.APPLIED, RecordState.UNDONE, RecordState.STUCK)
        keys = {address.key for address, step in steps.items() if step.state in applied}
        for activity in activities:
            if (
                activity.has_succeeded
                and self._address(activity).key in keys
                and not (_is_step_activity(activity) or activity.params.get("has_failed"))
            ):
                if check:
                    await check()
                with suppress(IllegalTransition):
                    await self._restore_approval(activity, elapsed_seconds=0)

    async def _restore_approval(self, activity: SagaActivity, *, elapsed_seconds: float) -> None:
        address, run = self._address(activity), activity.run
        if activity.name == REQUEST_APPROVAL_ACTIVITY.name:
            seconds = max(0, activity.params["seconds"] - elapsed_seconds)
            request = RequestApprovalInput.model_validate(activity.params | {"seconds": seconds})
            await record_approval_request(
                self._ledger, address, request, workflow_id=run.workflow_id, run_id=run.run_id
            )
        elif activity.name == RECORD_DECISION_ACTIVITY.name and not activity.result["refused"]:
            vote = RecordDecisionInput.model_validate(activity.params)
            await self._ledger.decide(
                address,
                digest=activity.result.get("digest") or vote.digest,
                verdict=vote.verdict.value,
                who=ApprovalStatus.model_validate(activity.result).author or vote.who,
                note=vote.note,
                word=vote.word,
            )

    async def _restore_saga_state(self, activity: SagaActivity) -> bool:
        ledger, saga, params = self._ledger, self._address(activity).saga, activity.params
        match activity.name:
            case _saga_activities.SEAL_ACTIVITY_NAME:
                return await ledger.restore_saga(
                    saga, SagaState.COMMITTED if params.get("final") else SagaState.SEALED
                )
            case _saga_activities.BEGIN_UNWIND_ACTIVITY.name if not activity.result.get("pivot"):
                return await ledger.restore_saga(saga, SagaState.UNWINDING)
            case (
                _saga_activities.STORE_REPORT_ACTIVITY.name
                | _saga_activities.STORE_REPORT_LOCALLY_ACTIVITY.name
            ) if activity.saga in self.restored and not params["report"].get("pivot"):
                await ledger.report(saga, REPAIR_EPOCH, params["report"])
                return True
            case CLAIM_SAGA_ACTIVITY.name if epoch := activity.result["epoch"]:
                state = SagaState.UNWINDING if params["steps"] is None else SagaState.COMMITTED
                part = [make_effect_key(activity.saga, step) for step in params["steps"] or ()]
                return await ledger.restore_saga(
                    saga,
                    state,
                    epoch=epoch,
                    owner=undo_id(activity.saga),
                    part=part,
                    requester=ClaimSagaResult.model_validate(activity.result).requester,
                )
            case _:
                return False

    async def _restore_decision(self, activity: SagaActivity) -> None:
        address, run = self._address(activity), activity.run
        match activity.name:
            case WAIT_FOR_LOCKS_ACTIVITY.name if activity.params["take"]:
                await self._ledger.restore_locks(
                    address, StepIsolation(tuple(activity.params["resources"]), lock=True)
                )
            case REQUEST_APPROVAL_ACTIVITY.name | RECORD_DECISION_ACTIVITY.name if run.close_time is None:
                await self._restore_approval(activity, elapsed_seconds=_seconds_since(activity.last_active))
            case OPERATOR_ACTION_ACTIVITY.name if activity.params["verb"] != Action.LOOK_UP:
                await self._restore_operator_action(activity)
            case KEEP_EFFECTS_ACTIVITY.name:
                author = KeepSagaResult.model_validate(activity.result).author
                await self._ledger.keep(
                    address.saga, who=author, note=activity.params["note"], epoch=REPAIR_EPOCH
                )
            case _:
                pass

    async def _restore_operator_action(self, activity: SagaActivity) -> None:
        """Restore a decision that closed, reopened or held a step. The undo after any other is restored by itself.

        No undo follows a `confirm` past a pivot, so that is restored too.
        """
        action = OperatorActionInput.model_validate(activity.params)
        result = OperatorActionResult.model_validate(activity.result)
        verb, seconds = action.verb, None
        if action.seconds is not None:
            seconds = max(0, action.seconds - _seconds_since(activity.last_active))
        elif result.state not in CLEARED_STATES and result.confirmed is None:
            if verb is not Action.REOPEN and not result.was_disputed:
                return
            verb = Action.REOPEN
        if seconds == 0 and result.hold:  # it has expired, and another operator may hold the step by now
            return
        await self._ledger.resolve(
            self._address(activity),
            VERDICT_BY_ACTION[verb],
            who=result.author or action.word.who,
            note=action.word.note,
            result=result.confirmed,
            word=f"{activity.run.run_id}/{activity.scheduled.activity_id}",
            seen=LookupFinding(result.seen, result.disagrees) if result.seen else None,
            seconds=seconds,
            corrects=result.was_disputed,
        )


def _find_undo_reason(activity: SagaActivity) -> JsonValue:
    """Return the reason that an activity has recorded for an unwind or a claim, in the form of the SQL functions."""
    params = activity.params
    if activity.name != CLAIM_SAGA_ACTIVITY.name:
        return params.get("reason")
    requester = ClaimSagaResult.model_validate(activity.result).requester
    reason: dict[str, JsonValue] = {
        "kind": "requested" if requester else "abandoned",
        "message": params["why"],
    }
    return reason if params["steps"] is None else reason | {"is_partial": True}


def _find_step_reason(undo: SagaActivity, reasons: Mapping[str, JsonValue]) -> JsonValue:
    """Return the reason that an undo activity has recorded for its step. `reasons` has those of earlier steps."""
    why: JsonValue = undo.params.get("why")
    if isinstance(why, str):  # that step is restored later, unless the ledger still has it
        key = make_effect_key(undo.saga, why)
        return reasons.get(key) or {"same_as": key}
    return why if undo.params.get("arguments") is None else {"kind": "rolled_back"}


def _get_start(activity: SagaActivity | None) -> datetime:
    """Return when an activity was scheduled. Without one, that moment never comes."""
    return (activity.scheduled_at or activity.last_active) if activity else datetime.max.replace(tzinfo=UTC)


def _seconds_since(moment: datetime) -> float:
    return (datetime.now(UTC) - moment).total_seconds()


def _is_step_activity(activity: SagaActivity) -> bool:
    """Return whether the activity runs, settles or undoes a step."""
    return activity.role not in (None, Role.RECORD)


def _start_step(activity: SagaActivity) -> RestoredStep:
    """Describe a step from its first activity. A worker that has the tool replaces the placeholders later."""
    scheduled, run, is_forward = activity.scheduled, activity.run, activity.role is Role.FORWARD
    queue = get_application_queue(scheduled.task_queue.name)
    origin = StepOrigin(
        task_queue=queue,
        workflow_id=run.workflow_id,
        run_id=run.run_id,
        workflow_type=run.workflow_type,
        activity_id=scheduled.activity_id,
        scheduled_at=activity.scheduled_at if is_forward else None,
        dropped_headers=tuple(sorted(scheduled.header.fields)),
        undo=UNKNOWN_TOOL_UNDO_SPEC.model_copy(update={"queue": queue, "sensitive": _list_fields(activity)}),
        risk=Risk.HIGH,
    )
    was_blocked = (
        activity.failure is not None
        and activity.failure.application_failure_info.type == BLOCKED_FAILURE_TYPE
    )
    timeout = scheduled.start_to_close_timeout.ToTimedelta().total_seconds()
    timeout += activity.params.get("seconds", 0)  # a remote call starts after the activity that records it
    return RestoredStep(
        tool=activity.params["tool"],
        origin=origin.model_dump(mode="json") | {"sensitive": activity.params.get("sensitive") or []},
        request=activity.params.get("request"),
        labels=activity.params.get("labels"),
        activity_attempts=0 if was_blocked else activity.attempts,  # only a step without effect is blocked
        in_flight=max(0, timeout - _seconds_since(activity.last_active)),
    )


def _list_fields(activity: SagaActivity) -> tuple[str, ...]:
    """Return the request's fields, all of which are masked as long as the tool is unknown."""
    request: JsonValue = activity.params.get("request")
    return tuple(request) if isinstance(request, dict) else ()


def _advance_step(step: RestoredStep, activity: SagaActivity) -> None:
    """Apply what an activity's result or failure proves. A timeout or a cancellation proves nothing."""
    failure, role, state = activity.failure, activity.role, activity.reported_state
    match state:
        case RecordState.STUCK if failure:
            step.state, step.error = state, truncate_and_escape(failure.message)
            outcomes = {"Conflict": "conflict", "Stuck": "failed"}
            step.undo_outcome = outcomes.get(failure.application_failure_info.type, "final")
        case RecordState.STUCK if role is Role.MARK_STUCK:
            step.state = state
            step.error = f"{format_tool_name(step.tool)} cannot be undone and needs an operator"
        case RecordState.UNDONE if role is Role.UNDO and not failure:
            step.state, step.restoration = state, activity.result
        case RecordState.APPLIED if not failure:
            step.state, step.result, step.changed = (
                state,
                activity.result["result"],
                activity.result["changed"],
            )
            step.was_pending |= bool(activity.result.get("is_pending"))
            # For example, a shipment that was made only in part. A reset must not take it for a success.
            step.has_failed = step.result is None and bool(
                step.has_failed or activity.result.get("why") or activity.params.get("failed")
            )
        case RecordState.INTENDED if role is Role.FORWARD and not failure:
            # The number that a remote outcome will name.
            step.attempt = activity.result.get("attempt", step.attempt)
        case RecordState.ABSENT | RecordState.IN_DOUBT if role in (Role.FORWARD, Role.SETTLE):
            step.state = state
            step.error = (
                truncate_and_escape(root_failure_message(failure)) if failure else activity.result["why"]
            )
        case _:
            pass


async def reconcile_restored_ledger(
    client: Client, ledger: Ledger, namespace_id: str, *, skip_unreadable: bool = False
) -> dict[str, RecordState]:
    """Mark the steps whose attempts may be missing from a restored ledger. Safe to run repeatedly.

    A step is marked if a workflow scheduled it and the ledger has no record, no outcome, or only attempts without
    effect. The scan covers open workflows and those that closed after the ledger's newest saga started. It skips
    steps that the history shows as undone or without effect. Sagas that reached their pivot or commit or were kept, and
    declared locks, are restored from the history.

    The client needs the application's data converter.

    Returns:
        The new state by effect key: `in_doubt` needs an operator, and `intended` is settled like a lost response.

    Raises:
        RescindError: A history cannot be decoded and `skip_unreadable` is not set. Nothing was changed.
        temporalio.service.RPCError: The server is unavailable. Steps marked so far stay marked.
        rescind.ledger.LedgerError: The ledger is unavailable. Steps marked so far stay marked.
    """
    marked: dict[str, RecordState] = {}
    cutoff = await _find_restore_cutoff(ledger, namespace_id)
    activities = await HistoryScan(client, cutoff, skip_unreadable).run()
    endings = (SEAL_ACTIVITY_NAME, KEEP_EFFECTS_ACTIVITY.name, _saga_activities.DECLARE_PIVOT_ACTIVITY.name)
    sealed = {item.saga for item in activities if item.name in endings and item.has_succeeded}
    rebuilder = LedgerRebuilder(ledger, namespace_id)
    await rebuilder.apply(
        [item for item in activities if item.saga in sealed or item.name == WAIT_FOR_LOCKS_ACTIVITY.name]
    )
    steps = rebuilder.collect_steps([item for item in activities if item.saga not in sealed])
    for address, step in steps.items():
        if step.state in CLEARED_STATES:
            continue
        with suppress(SagaPurged):
            if state := await ledger.mistrust(address, late=step.in_flight, why=_RESTORED_LEDGER_MESSAGE):
                marked[address.key] = state
    return marked


async def _find_restore_cutoff(ledger: Ledger, namespace_id: str) -> datetime:
    """Return a time, by Temporal's clock, up to which the ledger is complete."""
    newest = await ledger.sagas(f"{namespace_id}/", limit=1)
    return newest[0].started - _MAX_CLOCK_SKEW if newest else datetime.fromtimestamp(0, UTC)
