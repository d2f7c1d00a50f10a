"""Decodes all of Rescind's activities in one workflow run, for reports without a ledger and for the ledger's repair.

The repair in `failover/` restores what these calls show, so a change here or in `_call_decoder.py` changes its writes.
"""

from collections.abc import AsyncIterable, Iterable, Sequence
from dataclasses import replace
from datetime import datetime

from temporalio.api.common.v1 import Payload
from temporalio.api.enums.v1 import PendingActivityState
from temporalio.api.history.v1 import HistoryEvent
from temporalio.api.workflow.v1 import PendingActivityInfo
from temporalio.client import Client
from temporalio.converter import DataConverter

from rescind._core.contract._errors import RescindError
from rescind._core.encryption._config import decode_failure_messages, get_workflow_converter
from rescind._core.encryption._keys import EncryptionError, is_encrypted, make_missing_key_error
from rescind._core.protocol._keys import prefix_with_saga_key, shorten_activity_id
from rescind._core.protocol._payloads import OutstandingEffect, StepRef
from rescind._core.protocol._saga_activities import REQUEST_UNDO_ACTIVITY
from rescind._core.temporal_reads._call_decoder import (
    Unreadable,
    decode_first,
    identify_call,
    may_be_of_rescind,
    with_output,
)
from rescind._core.temporal_reads._history_call import UNWIND_ACTIVITIES, HistoryCall, Role
from rescind._core.temporal_reads._run_events import ActivityEvents, RunEvents


class UnreadableHistoryError(RescindError):
    """A saga's history cannot be decoded, so it proves nothing about the saga's steps."""


class RunHistory(RunEvents):
    """What the history of one workflow run shows. With `is_strict`, every payload of Rescind's must be readable.

    Attributes:
        calls: The internal activities and those that have a role, in the order in which they were scheduled.
    """

    def __init__(
        self,
        converter: DataConverter,
        namespace: str,
        workflow_id: str,
        run_id: str,
        *,
        is_strict: bool = False,
        close_time: datetime | None = None,
    ) -> None:
        super().__init__(namespace, workflow_id, run_id, close_time=close_time)
        self.calls: list[HistoryCall] = []
        self._converter = converter
        self._is_strict = is_strict
        # The marker of a local undo has only an ID such as `charge#1/undo`. This maps `charge#1` to its step.
        self._steps_by_activity_id: dict[str, StepRef] = {}

    async def read(self, events: AsyncIterable[HistoryEvent]) -> RunHistory:
        """Process the run's events and return this object."""
        # Read all events first, because later ones add the outcome to an activity that an earlier one began.
        activities = [begun async for event in events if (begun := self.add_event(event))]
        for activity in activities:
            call = await self._decode_call(activity)
            if _is_kept(call):
                self.calls.append(call)
                self._remember_steps(call)
        return self

    async def add_pending_attempts(self, pending: Iterable[PendingActivityInfo]) -> None:
        """Add the attempts of the calls that have not ended, which only the run's description has."""
        unclosed = {
            call.scheduled.activity_id: n for n, call in enumerate(self.calls) if call.closed_at is None
        }
        for activity in pending:
            position = unclosed.get(activity.activity_id)
            if position is not None:
                self.calls[position] = await self._with_attempts(self.calls[position], activity)

    async def decode(self, payloads: Sequence[Payload], activity: ActivityEvents | None = None) -> object:
        """Return the first value of an activity's or the workflow's payloads, or None if it has an unknown codec.

        A report gets an `EncryptionError` for a missing key. A repair, which is strict, gets `UnreadableHistoryError`
        for any unreadable payload of an activity that may be Rescind's.
        """
        value = await self._decode_first(payloads, activity)
        return None if isinstance(value, Unreadable) else value

    async def _decode_call(self, activity: ActivityEvents) -> HistoryCall:
        if activity.is_local:
            undone_step = self._steps_by_activity_id.get(
                activity.scheduled.activity_id.rpartition("/undo")[0]
            )
            return identify_call(
                activity, output=await self._decode_output(activity), undone_step=undone_step
            )
        call = identify_call(activity, await self._decode_first(activity.scheduled.input.payloads, activity))
        return with_output(call, await self._decode_output(activity)) if _is_kept(call) else call

    async def _decode_output(self, activity: ActivityEvents) -> object:
        if activity.failure is not None:
            await decode_failure_messages(activity.failure, self._converter)
        return await self._decode_first(activity.output, activity)

    async def _decode_first(self, payloads: Sequence[Payload], activity: ActivityEvents | None) -> object:
        """Like `decode_first`, but raise as `decode` describes."""
        value = await decode_first(self._converter, payloads, activity)
        if not isinstance(value, Unreadable):
            return value
        if not self._is_strict:
            if isinstance(value.error, EncryptionError):
                raise value.error
            if payloads and is_encrypted(payloads[0]) and not self._converter.payload_codec:
                raise make_missing_key_error(payloads[0])
        elif activity and may_be_of_rescind(
            activity
        ):  # even an application's `order#42`: a repair must miss no step
            raise UnreadableHistoryError(
                f"The history of workflow {self.workflow_id!r} cannot be decoded: {value.error}. Nothing was repaired. "
                "Run `rescind restored` with that application's keys, or name its codec or DataConverter in "
                "RESCIND_CODEC. --skip-unreadable leaves such workflows unrepaired."
            ) from value.error
        return value

    def _remember_steps(self, call: HistoryCall) -> None:
        """Remember the call's step, and those that its result lists for undoing, to recognize their local undos.

        A listed step may have run in an earlier run or in a child workflow.
        """
        if call.step and call.step.saga and call.step.seq:
            self._steps_by_activity_id[call.scheduled.activity_id] = call.step
        for step in _list_steps_to_undo(call):
            activity_id = shorten_activity_id(prefix_with_saga_key(step.saga, step.step))
            self._steps_by_activity_id.setdefault(activity_id, step)

    async def _with_attempts(self, call: HistoryCall, pending: PendingActivityInfo) -> HistoryCall:
        is_waiting = pending.state == PendingActivityState.PENDING_ACTIVITY_STATE_SCHEDULED
        # A waiting activity has not started its current attempt.
        attempts = pending.attempt - 1 if is_waiting else pending.attempt
        call = replace(call, is_waiting=is_waiting, attempts=attempts)
        if call.role is not Role.UNDO:
            return call
        details = pending.last_failure.application_failure_info.details
        return with_output(call, await self._decode_first(details.payloads, call))


def _is_kept(call: HistoryCall) -> bool:
    return call.role is not None or call.is_internal


def _list_steps_to_undo(call: HistoryCall) -> list[StepRef]:
    if unwind := call.read_result(*UNWIND_ACTIVITIES):
        return [_make_step_ref(call.saga, effect) for effect in unwind.standing]
    if request := call.read_result(REQUEST_UNDO_ACTIVITY):
        return [_make_step_ref(effect.saga, effect) for effect in request.outstanding]
    return []


def _make_step_ref(saga: str, effect: OutstandingEffect) -> StepRef:
    return StepRef(saga=saga, epoch=0, step=effect.step, seq=effect.seq, tool=effect.tool)


async def read_run(
    client: Client,
    workflow_id: str,
    run_id: str,
    *,
    is_strict: bool = False,
    close_time: datetime | None = None,
) -> RunHistory:
    """Read one run with the client's converter.

    Raises:
        UnreadableHistoryError: With `is_strict`, if a payload of Rescind's cannot be decoded.
        EncryptionError: Otherwise, if a key is missing.
        temporalio.service.RPCError: The run does not exist, or the server is unavailable.
    """
    converter = get_workflow_converter(client, workflow_id)
    run = RunHistory(
        converter, client.namespace, workflow_id, run_id, is_strict=is_strict, close_time=close_time
    )
    return await run.read(client.get_workflow_handle(workflow_id, run_id=run_id).fetch_history_events())
