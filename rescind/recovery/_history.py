"""What a workflow's history tells of its saga's steps, where neither a worker nor the ledger can be asked."""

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
"""What an attempt of a quick step may take at most."""


_LOCAL_ACTIVITY = "core_local_activity"


M = TypeVar("M", bound=BaseModel)


@dataclass(slots=True)
class ToldStep:
    """A step that a workflow has called for.

    Attributes:
        order: What was called for.
        start_to_close: The seconds that an attempt may take.
        report: What became of it, as far as the history tells.
    """

    order: EffectOrder
    start_to_close: float
    report: StepReport


async def steps_in_history(handle: WorkflowHandle[Any, Any], converter: DataConverter) -> list[ToldStep]:
    """The steps of one run, those of its child sagas that it has undone included, in the order of their start.

    Raises:
        temporalio.service.RPCError: The server does not answer.
    """
    story = _Story(converter)
    async for event in handle.fetch_history_events():
        await story.hear(event)
    return list(story.steps.values())


class _Story:
    """What the events have told so far; an activity's order says of which step it is, and what is asked."""

    def __init__(self, converter: DataConverter) -> None:
        self.steps: dict[str, ToldStep] = {}
        self._converter = converter
        self._orders: dict[int, tuple[str, EffectOrder]] = {}

    async def hear(self, event: HistoryEvent) -> None:
        match event.WhichOneof("attributes"):
            case "activity_task_scheduled_event_attributes":
                await self._scheduled(event)
            case "activity_task_completed_event_attributes":
                done = event.activity_task_completed_event_attributes
                await self._completed(done.scheduled_event_id, done.result.payloads)
            case "activity_task_failed_event_attributes":
                lost = event.activity_task_failed_event_attributes
                await self._failed(lost.scheduled_event_id, lost.failure)
            case "activity_task_timed_out_event_attributes":
                late = event.activity_task_timed_out_event_attributes
                await self._failed(late.scheduled_event_id, late.failure)
            case "marker_recorded_event_attributes":
                await self._marked(event)
            case _:
                return

    async def _scheduled(self, event: HistoryEvent) -> None:
        scheduled = event.activity_task_scheduled_event_attributes
        order = await self._order(scheduled.input.payloads)
        if order is None or not order.seq:  # a read-only step has no place in the order, and no record
            return
        self._orders[event.event_id] = (scheduled.activity_type.name, order)
        is_first = type(order) is EffectOrder and order.step not in self.steps  # a quick step is settled
        if isinstance(order, ForwardOrder) or is_first:
            seconds = scheduled.start_to_close_timeout.ToTimedelta().total_seconds()
            await self._begun(event, order, RecordState.INTENDED, seconds)
        elif isinstance(order, UndoOrder):
            self._turn(order, RecordState.UNDOING)

    async def _begun(
        self, event: HistoryEvent, order: EffectOrder, state: RecordState, seconds: float, **known: Any
    ) -> None:
        """Take in a step by the first event about it."""
        summary = await self._plain(event.user_metadata.summary) or order.tool
        report = StepReport(step=order.step, tool=order.tool, summary=summary, state=state, **known)
        self.steps[order.step] = ToldStep(order, seconds, report)

    async def _marked(self, event: HistoryEvent) -> None:
        """Hear of a quick step, or of its undo: the marker of its local activity has its id and what it came to."""
        marker = event.marker_recorded_event_attributes
        if marker.marker_name != _LOCAL_ACTIVITY:  # a patch, or another SDK's
            return
        result = marker.details["result"].payloads if "result" in marker.details else ()
        answer = await self._read(result, StepAnswer)
        if answer and answer.order:
            await self._begun(event, answer.order, answer.state, _QUICK, **_known(answer))
        elif "data" in marker.details and not answer:
            done = json.loads(marker.details["data"].payloads[0].data)
            restoration = await self._read(result, Restoration)
            left = await self._read(marker.failure.application_failure_info.details.payloads, FailedAttempt)
            if undone := self.steps.get(done["activity_id"].rpartition("/undo")[0]):
                if restoration:
                    self._turn(undone.order, RecordState.UNDONE, restoration=restoration)
            elif left and left.state in GONE:
                order = EffectOrder(
                    saga="", epoch=0, step=done["activity_id"], seq=(), tool=done["activity_type"]
                )
                await self._begun(event, order, RecordState.ABSENT, _QUICK, error=first_words(marker.failure))

    async def _completed(self, scheduled: int, result: Sequence[Payload]) -> None:
        activity, order = self._orders.get(scheduled, ("", None))
        if order is None:
            return
        if activity == GIVE_UP.name:
            self._turn(order, RecordState.STUCK)
        elif isinstance(order, UndoOrder):
            self._turn(order, RecordState.UNDONE, restoration=await self._read(result, Restoration))
        elif answer := await self._read(result, StepAnswer):
            self._turn(order, answer.state, **_known(answer))

    async def _failed(self, scheduled: int, failure: Failure) -> None:
        _, order = self._orders.get(scheduled, ("", None))
        if order is None:
            return
        if not isinstance(order, ForwardOrder):
            state = RecordState.STUCK if isinstance(order, UndoOrder) else RecordState.IN_DOUBT
        else:
            left = await self._read(failure.application_failure_info.details.payloads, FailedAttempt)
            proven_empty = left is not None and left.state in GONE
            state = RecordState.ABSENT if proven_empty else RecordState.INTENDED
        self._turn(order, state, error=first_words(failure))

    def _turn(self, order: EffectOrder, state: RecordState, **known: Any) -> None:
        if told := self.steps.get(order.step):
            told.report = told.report.model_copy(update={"state": state, **known})

    async def _order(self, payloads: Sequence[Payload]) -> EffectOrder | None:
        """The order that an activity was given; each kind has a field that the others have not."""
        plain = await self._decoded(payloads, dict[str, JsonValue]) if len(payloads) == 1 else None
        if not plain:
            return None
        kind = ForwardOrder if "request" in plain else UndoOrder if "whole" in plain else EffectOrder
        try:
            return kind.model_validate(plain)
        except ValidationError:
            return None

    async def _read(self, payloads: Sequence[Payload], kind: type[M]) -> M | None:
        """The one payload as this model; None where it is another's, or its codec is not ours."""
        return await self._decoded(payloads, kind) if len(payloads) == 1 else None

    async def _plain(self, payload: Payload) -> str | None:
        text: JsonValue = await self._decoded([payload], str)
        return text if isinstance(text, str) else None

    async def _decoded(self, payloads: Sequence[Payload], kind: type[Any]) -> Any:
        try:
            return (await self._converter.decode(payloads, [kind]))[0]
        except Exception:  # noqa: BLE001  (another application's codec raises what it likes)
            return None


def _known(answer: StepAnswer) -> dict[str, Any]:
    return {"result": answer.result, "changed": answer.changed, "recovered_by_lookup": answer.recovered}


def first_words(failure: Failure) -> str:
    """The words of the first failure in a chain of causes: mostly the provider's own."""
    while failure.HasField("cause"):
        failure = failure.cause
    return failure.message
