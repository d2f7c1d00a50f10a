"""Repeats the ledger writes that Temporal's histories show, in their original order, unless the ledger has them.

The repair restores the records of calls, undos, operators' decisions, pivots, commits, approvals and locks. If it
cannot rebuild a step, it hands the step to an operator. `rescind unresolved` then lists the step with the last events
of its history, and Rescind does not undo it in the meantime.

A history has less detail than the ledger, so a rebuilt step can need an operator in these cases:

- The step saved an old value in the ledger, such as an address, before overwriting it. That value is lost, so the
  compensation cannot restore it, and an operator must undo the step.
- The step is idempotent, and its lookup searches by arguments, such as an order number. The history does not say
  whether the effect existed before the call. It may be somebody else's, so an operator decides about its undo.
- The step ran as a local activity (a quick step), whose arguments the history lacks. `rescind restored` lists these
  steps. The saga can still commit. If it rolls back, an operator must undo the step and run `rescind resolve`.
- The step's call had not finished, so its outcome is unknown, as after a worker's crash. Rescind retries the call or
  asks the lookup. Without a lookup, an operator may have to check the provider, or the step can take effect twice.
- The activity was cancelled or timed out while it waited for an attempt to start. The repair assumes that an earlier
  attempt had run, so an operator may have to check the provider, even if the ledger lost nothing.
- The step created a resource, such as a bucket, with the same ID as a deleted one that a committed saga had created.
  The proof that the bucket is a new one (see `worker/lookup/_reused_names.py`) is lost. The bucket seems to belong to
  the committed saga too, so an operator decides about the undo.

Locks and conflict checks can be incomplete after a repair:

- The repair knows which resources a step declared in advance. It does not know their old values, or any resource that
  the step named only while it ran. An undo can therefore overwrite another saga's change unnoticed.
- A lock that an operator released by force can come back.
- A second saga can take a lock whose record was lost. If the first saga's call on that resource was interrupted,
  Rescind does not retry the call.

The record that two sagas share an effect, such as a group membership, can be lost too. One saga's rollback then removes
the effect without an alert. If the step's declaration has an `effect_id` function, the repair computes the ID again,
provided that a worker with that declaration is running. The ID is still lost if the step names its provider's account
with `system=`, and an operator supplied its result with `rescind confirm`.
"""

from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial

from pydantic import JsonValue

from rescind._core.failover._lost_decisions import apply_request_changes, restore_approval
from rescind._core.failover._restored_steps import dump_undo_reason, seconds_since
from rescind._core.failover._step_timeline import (
    StepTimeline,
    Write,
    get_address,
    get_start,
    list_step_names,
)
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._errors import IllegalTransition
from rescind._core.ledger._restore_calls import REPAIR_EPOCH, StepChanges
from rescind._core.ledger._results import StepIsolation
from rescind._core.protocol import _saga_activities
from rescind._core.protocol._keys import get_application_queue, make_effect_key
from rescind._core.protocol._locks import WAIT_FOR_LOCKS_ACTIVITY
from rescind._core.protocol._states import RecordState, SagaState
from rescind._core.protocol._system_workflows import undo_id
from rescind._core.recovery._keep import KEEP_EFFECTS_ACTIVITY
from rescind._core.recovery._payloads import CLAIM_SAGA_ACTIVITY
from rescind._core.temporal_reads._history_call import (
    APPROVAL_ACTIVITIES,
    APPROVAL_REQUESTS,
    REPORT_ACTIVITIES,
    HistoryCall,
    summarize_report,
)

_SAGAS_PER_READ = 200


class LedgerRebuilder:
    """Merges the timelines of all steps with the sagas' own writes: locks, open requests, seals and claims.

    Attributes:
        restored: The IDs of the sagas of which a write was missing. Each `StepTimeline` adds to this set too. It also
            steers the repair, because a saga's report is stored again only if the saga is in it by then.
        handed_over: The new states of the steps whose history could not be replayed, by key.
        open_steps: The same, plus the steps that got an attempt with an unknown outcome, which are `intended`.
        unseen_workflows: The IDs of the workflows that may have lost a quick step. The repair sets this after its scan.
        skipped_workflows: The IDs of the workflows whose histories that scan could not read.
        active_sagas: The task queue of each saga whose activities were compared with the ledger.
    """

    def __init__(self, ledger: Ledger, namespace_id: str) -> None:
        self._ledger = ledger
        self._namespace_id = namespace_id
        self._address = partial(get_address, namespace_id)
        self.restored = set[str]()
        self.handed_over = dict[str, RecordState]()
        self.open_steps = dict[str, RecordState]()
        self.unseen_workflows = set[str]()
        self.skipped_workflows = set[str]()
        self.active_sagas = dict[str, str]()

    async def apply(
        self, activities: Sequence[HistoryCall], check: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        """Restore the writes of activities that are in the order in which they ended.

        `check` precedes each write, and raises if the activities are out of date.
        """
        self.active_sagas |= {item.saga: get_application_queue(item.run.task_queue) for item in activities}
        activities = apply_request_changes(activities)
        steps = await self._build_timelines(activities)
        # The sort is stable, so writes with equal times keep the order of this list.
        writes = self._list_pivot_writes(activities)
        for step in steps:
            writes += step.list_writes()
        writes += self._list_saga_writes(activities)
        for _, write in sorted(writes, key=lambda each: each[0]):
            if check:
                await check()
            with suppress(IllegalTransition):  # the saga was purged, or has moved on
                await write()
        for step in steps:
            if step.is_unsettled:
                self.open_steps[step.address.key] = RecordState.INTENDED
            if step.handed_over:
                self.handed_over[step.address.key] = step.handed_over
        self.open_steps |= self.handed_over

    def _list_pivot_writes(self, activities: Sequence[HistoryCall]) -> list[Write]:
        """Return a write for each announcement of a pivot that has not failed.

        One that is still running may have been written and lost. An announcement without a call does no harm.
        """
        return [
            (get_start(item), partial(self._restore_pivot, item))
            for item in activities
            if item.has_type(_saga_activities.DECLARE_PIVOT_ACTIVITY) and item.failure is None
        ]

    def _list_saga_writes(self, activities: Sequence[HistoryCall]) -> list[Write]:
        """Return a write for each successful activity that changes no step, except for superseded approval requests.

        The write does nothing unless `_restore_other_write` or `_restore_saga_state` has a case for the activity.
        """
        requests = [item for item in activities if item.has_type(*APPROVAL_REQUESTS)]
        latest = {self._address(item): item for item in requests}
        superseded = {id(item) for item in requests if latest[self._address(item)] is not item}
        return [
            (item.last_active, partial(self._restore_saga_write, item))
            for item in activities
            if item.has_succeeded and item.role is None and id(item) not in superseded
        ]

    async def _build_timelines(self, activities: Sequence[HistoryCall]) -> list[StepTimeline]:
        """Group the activities by step, and read each step's journal before any write changes it."""
        by_step: dict[tuple[str, str], list[HistoryCall]] = defaultdict(list)
        for item in activities:
            for name in list_step_names(item):
                by_step[item.saga, name].append(item)
        sagas = list({f"{self._namespace_id}/{saga}" for saga, _ in by_step})
        changes: dict[str, StepChanges] = {}
        for start in range(0, len(sagas), _SAGAS_PER_READ):
            page = sagas[start : start + _SAGAS_PER_READ]
            changes |= await self._ledger.list_step_changes(page)
        timelines = list[StepTimeline]()
        for (_, name), own in by_step.items():
            at = self._address(own[0], name)
            timelines.append(StepTimeline(self._ledger, at, own, changes.get(at.key, []), self.restored))
        return timelines

    async def _restore_pivot(self, activity: HistoryCall) -> None:
        at = self._address(activity)
        if not activity.has_succeeded:
            await self._ledger.assume_pivot(at)
        elif await self._ledger.restore_pivot(at):
            self.restored.add(activity.saga)

    async def _restore_saga_write(self, activity: HistoryCall) -> None:
        if await self._restore_other_write(activity) or await self._restore_saga_state(activity):
            self.restored.add(activity.saga)
            if reason := _find_undo_reason(activity):
                await self._ledger.restore_undo_reason(self._address(activity).saga, reason)

    async def _restore_saga_state(self, activity: HistoryCall) -> bool:
        """Restore a seal, a commit, an unwind, a report or a claim. Return True if the write was missing.

        A report is stored again only for a saga that has lost another write, and then counts as missing.
        """
        saga = self._address(activity).saga
        if activity.has_type(_saga_activities.SEAL_ACTIVITY):
            seal = activity.read_input(_saga_activities.SEAL_ACTIVITY)  # a local seal has none
            state = SagaState.COMMITTED if activity.is_final_seal else SagaState.SEALED
            was_missing = await self._ledger.restore_saga(saga, state)
            if seal and seal.undo_within is not None:
                await self._ledger.limit_undo(saga, REPAIR_EPOCH, seal.undo_within)
            return was_missing
        if activity.has_type(_saga_activities.BEGIN_UNWIND_ACTIVITY):
            if activity.require_result(_saga_activities.BEGIN_UNWIND_ACTIVITY).pivot:
                return False
            return await self._ledger.restore_saga(saga, SagaState.UNWINDING)
        if activity.has_type(*REPORT_ACTIVITIES) and activity.saga in self.restored:
            report = activity.require_input(_saga_activities.STORE_REPORT_ACTIVITY).report
            if summarize_report(report).pivot:
                return False
            await self._ledger.report(saga, REPAIR_EPOCH, report)
            return True
        if activity.has_type(CLAIM_SAGA_ACTIVITY):
            return await self._restore_claim(activity)
        return False

    async def _restore_claim(self, activity: HistoryCall) -> bool:
        claim = activity.require_result(CLAIM_SAGA_ACTIVITY)
        if not claim.epoch:
            return False
        steps = activity.require_input(CLAIM_SAGA_ACTIVITY).steps
        # A claim for only some steps leaves the saga committed.
        state = SagaState.UNWINDING if steps is None else SagaState.COMMITTED
        return await self._ledger.restore_saga(
            self._address(activity).saga,
            state,
            epoch=claim.epoch,
            owner=undo_id(activity.saga),
            part=[make_effect_key(activity.saga, step) for step in steps or ()],
            requester=claim.requester,
        )

    async def _restore_other_write(self, activity: HistoryCall) -> bool:
        """Restore a lock, an open run's approval, a `keep`, a requested undo or a workflow's call to a compensation.

        Return True if the write is known to have been missing. Only the cases that call `restore_facts` can tell that.
        """
        ledger = self._ledger
        address = self._address(activity)
        if activity.has_type(WAIT_FOR_LOCKS_ACTIVITY):
            request = activity.require_input(WAIT_FOR_LOCKS_ACTIVITY)
            if request.take:
                holder = self._address(activity, request.requester)
                await ledger.restore_locks(holder, StepIsolation(request.resources, lock=True))
        elif activity.has_type(*APPROVAL_ACTIVITIES) and activity.run.close_time is None:
            await restore_approval(ledger, address, activity, seconds_since(activity.last_active))
        elif activity.has_type(KEEP_EFFECTS_ACTIVITY):
            author = activity.require_result(KEEP_EFFECTS_ACTIVITY).author
            note = activity.require_input(KEEP_EFFECTS_ACTIVITY).note
            await ledger.keep(address.saga, who=author, note=note, epoch=REPAIR_EPOCH)
        elif activity.has_type(_saga_activities.REQUEST_UNDO_ACTIVITY):
            return await self._restore_undo_request(activity)
        elif activity.has_type(_saga_activities.RECORD_OVERLAPPING_CALL_ACTIVITY):
            return await self._restore_overlapping_call(activity)
        return False

    async def _restore_undo_request(self, activity: HistoryCall) -> bool:
        result = activity.require_result(_saga_activities.REQUEST_UNDO_ACTIVITY)
        if not result.is_requested:
            return False
        keys = [make_effect_key(activity.saga, each.step) for each in result.outstanding]
        return await self._ledger.restore_facts(self._address(activity).saga, keys, {"undo_requested": True})

    async def _restore_overlapping_call(self, activity: HistoryCall) -> bool:
        spec = _saga_activities.RECORD_OVERLAPPING_CALL_ACTIVITY
        facts: dict[str, JsonValue] = {
            "overlapping_call": activity.require_input(spec).call.name,
            "overlapping_arguments": [None],  # without digests, the undo cannot rule the call out
        }
        keys = activity.require_result(spec).keys
        return await self._ledger.restore_facts(self._address(activity).saga, keys, facts)


def _find_undo_reason(activity: HistoryCall) -> JsonValue:
    """Return the reason that an activity has recorded for an unwind or a claim, in the form of the SQL functions."""
    if not activity.has_type(CLAIM_SAGA_ACTIVITY):
        unwind = activity.read_input(_saga_activities.BEGIN_UNWIND_ACTIVITY)
        return dump_undo_reason(unwind.reason) if unwind else None
    request = activity.require_input(CLAIM_SAGA_ACTIVITY)
    requester = activity.require_result(CLAIM_SAGA_ACTIVITY).requester
    reason: dict[str, JsonValue] = {
        "kind": "requested" if requester else "abandoned",
        "message": request.why,
    }
    return reason if request.steps is None else reason | {"is_partial": True}
