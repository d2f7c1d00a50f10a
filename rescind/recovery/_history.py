"""Rebuilds a saga's steps from workflow history, for when neither a worker nor the ledger is available."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from pydantic import BaseModel, JsonValue, ValidationError
from temporalio.api.common.v1 import Payload
from temporalio.api.failure.v1 import Failure
from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import WorkflowHandle
from temporalio.converter import DataConverter

from rescind.contract._models import Restoration
from rescind.contract._tool import QUICK, SLACK
from rescind.protocol._messages import EffectOrder, FailedAttempt, ForwardOrder, StepAnswer, UndoOrder
from rescind.protocol._report import StepReport
from rescind.protocol._saga_activities import GIVE_UP
from rescind.protocol._states import GONE, RecordState

_QUICK = (QUICK + SLACK).total_seconds()

_LOCAL_ACTIVITY = "core_local_activity"

M = TypeVar("M", bound=BaseModel)


@dataclass(slots=True)
class ToldStep:
    """A step found in a history: its activity input, its timeout in seconds and its last known state."""

    order: EffectOrder
    start_to_close: float
    report: StepReport


async def steps_in_history(handle: WorkflowHandle[Any, Any], converter: DataConverter) -> list[ToldStep]:
    """Return the steps of one run in start order, including child saga steps that the run undid.

    Raises:
        temporalio.service.RPCError: The server is unavailable.
    """
    parser = _Story(converter)
    async for event in handle.fetch_history_events():
        await parser.hear(event)
    return list(parser.steps.values())


class _Story:
    """Folds history events into step states. An activity's input identifies the step and the operation."""

    def __init__(self, converter: DataConverter) -> None:
        self.steps: dict[str, ToldStep] = {}
        self._converter = converter
        self._orders: dict[int, tuple[str, EffectOrder]] = {}

    async def hear(self, event: HistoryEvent) -> None:
        match event.WhichOneof("attributes"):
            case "activity_task_scheduled_event_attributes":
                await self._scheduled(event)
            case "activity_task_completed_event_attributes":
                completed = event.activity_task_completed_event_attributes
                await self._completed(completed.scheduled_event_id, completed.result.payloads)
            case "activity_task_failed_event_attributes":
                failed = event.activity_task_failed_event_attributes
                await self._failed(failed.scheduled_event_id, failed.failure)
            case "activity_task_timed_out_event_attributes":
                timed_out = event.activity_task_timed_out_event_attributes
                await self._failed(timed_out.scheduled_event_id, timed_out.failure)
            case "marker_recorded_event_attributes":
                await self._marked(event)
            case _:
                return

    async def _scheduled(self, event: HistoryEvent) -> None:
        scheduled = event.activity_task_scheduled_event_attributes
        params = await self._order(scheduled.input.payloads)
        if params is None or not params.seq:  # read-only steps have no position and no record
            return
        self._orders[event.event_id] = (scheduled.activity_type.name, params)
        is_first = type(params) is EffectOrder and params.step not in self.steps  # settling a quick step
        if isinstance(params, ForwardOrder) or is_first:
            seconds = scheduled.start_to_close_timeout.ToTimedelta().total_seconds()
            await self._begun(event, params, RecordState.INTENDED, seconds)
        elif isinstance(params, UndoOrder):
            self._turn(params, RecordState.UNDOING)

    async def _begun(
        self, event: HistoryEvent, params: EffectOrder, state: RecordState, seconds: float, **fields: Any
    ) -> None:
        summary = await self._plain(event.user_metadata.summary) or params.tool
        report = StepReport(step=params.step, tool=params.tool, summary=summary, state=state, **fields)
        self.steps[params.step] = ToldStep(params, seconds, report)

    async def _marked(self, event: HistoryEvent) -> None:
        """Process the local activity marker of a quick step or of its undo."""
        marker = event.marker_recorded_event_attributes
        if marker.marker_name != _LOCAL_ACTIVITY:  # a patch marker, or one from another SDK
            return
        result = marker.details["result"].payloads if "result" in marker.details else ()
        step_result = await self._read(result, StepAnswer)
        if step_result and step_result.order:
            await self._begun(event, step_result.order, step_result.state, _QUICK, **_known(step_result))
        elif "data" in marker.details and not step_result:
            marker_data = json.loads(marker.details["data"].payloads[0].data)
            restoration = await self._read(result, Restoration)
            failed_attempt = await self._read(
                marker.failure.application_failure_info.details.payloads, FailedAttempt
            )
            if undone := self.steps.get(marker_data["activity_id"].rpartition("/undo")[0]):
                if restoration:
                    self._turn(undone.order, RecordState.UNDONE, restoration=restoration)
            elif failed_attempt and failed_attempt.state in GONE:
                params = EffectOrder(
                    saga="",
                    epoch=0,
                    step=marker_data["activity_id"],
                    seq=(),
                    tool=marker_data["activity_type"],
                )
                await self._begun(
                    event, params, RecordState.ABSENT, _QUICK, error=first_words(marker.failure)
                )

    async def _completed(self, scheduled: int, result: Sequence[Payload]) -> None:
        activity, params = self._orders.get(scheduled, ("", None))
        if params is None:
            return
        if activity == GIVE_UP.name:
            self._turn(params, RecordState.STUCK)
        elif isinstance(params, UndoOrder):
            self._turn(params, RecordState.UNDONE, restoration=await self._read(result, Restoration))
        elif step_result := await self._read(result, StepAnswer):
            self._turn(params, step_result.state, **_known(step_result))

    async def _failed(self, scheduled: int, failure: Failure) -> None:
        _, params = self._orders.get(scheduled, ("", None))
        if params is None:
            return
        if not isinstance(params, ForwardOrder):
            state = RecordState.STUCK if isinstance(params, UndoOrder) else RecordState.IN_DOUBT
        else:
            failed_attempt = await self._read(
                failure.application_failure_info.details.payloads, FailedAttempt
            )
            had_no_effect = failed_attempt is not None and failed_attempt.state in GONE
            state = RecordState.ABSENT if had_no_effect else RecordState.INTENDED
        self._turn(params, state, error=first_words(failure))

    def _turn(self, params: EffectOrder, state: RecordState, **fields: Any) -> None:
        if step := self.steps.get(params.step):
            step.report = step.report.model_copy(update={"state": state, **fields})

    async def _order(self, payloads: Sequence[Payload]) -> EffectOrder | None:
        """Decode an activity input, recognizing its type by a field that only that type has."""
        payload = await self._decoded(payloads, dict[str, JsonValue]) if len(payloads) == 1 else None
        if not payload:
            return None
        model = ForwardOrder if "request" in payload else UndoOrder if "whole" in payload else EffectOrder
        try:
            return model.model_validate(payload)
        except ValidationError:
            return None

    async def _read(self, payloads: Sequence[Payload], model: type[M]) -> M | None:
        """Decode a single payload, or return None if it has another type or an unknown codec."""
        return await self._decoded(payloads, model) if len(payloads) == 1 else None

    async def _plain(self, payload: Payload) -> str | None:
        text: JsonValue = await self._decoded([payload], str)
        return text if isinstance(text, str) else None

    async def _decoded(self, payloads: Sequence[Payload], model: type[Any]) -> Any:
        try:
            return (await self._converter.decode(payloads, [model]))[0]
        except Exception:  # noqa: BLE001  (a custom codec may raise anything)
            return None


def _known(step_result: StepAnswer) -> dict[str, Any]:
    return {
        "result": step_result.result,
        "changed": step_result.changed,
        "recovered_by_lookup": step_result.recovered,
    }


def first_words(failure: Failure) -> str:
    """Return the message of the root cause, which is usually the provider's."""
    while failure.HasField("cause"):
        failure = failure.cause
    return failure.message
