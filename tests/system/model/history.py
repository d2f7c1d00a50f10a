"""What Temporal's histories tell of a saga's steps and waits, and where the ledger tells something else."""

import asyncio
import json
import re
from collections import defaultdict
from collections.abc import AsyncIterator, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from temporalio.api.common.v1 import Payloads
from temporalio.api.history.v1 import HistoryEvent
from temporalio.client import Client, WorkflowContinuedAsNewError, WorkflowFailureError
from temporalio.exceptions import TimeoutError as WorkflowTimeoutError
from temporalio.service import RPCError

from rescind import RecordState, Repeat
from rescind._core.ledger._views import EffectView
from tests.rescind.sagas import Handle
from tests.system.model.scenarios import find_step_names

Told = tuple[str, dict[str, Any], Any]
"""An activity about a step: its id, what it was asked, and its answer; None for one that is only scheduled."""


@dataclass
class Histories:
    """What came of each step by the histories of all runs of its saga; the effects' keys name them.

    Attributes:
        asked: What each was asked to do; a reset may have asked for something else under the same key. Of a quick step
            the history tells only what it came to, and nothing where its workflow task was tried again.
        applied: The last answer of each that took effect, in the last run; without those that were undone after it.
        undone: How well each was undone, by any run.
    """

    asked: defaultdict[str, list[Any]] = field(default_factory=lambda: defaultdict(list))
    applied: dict[str, Any] = field(default_factory=dict[str, Any])
    undone: dict[str, Any] = field(default_factory=dict[str, Any])

    def add(self, told: Told) -> None:
        """Take in what one activity was asked, or what it has answered."""
        activity, order, answer = told
        key = f"{order['saga']}/{order['step']}"
        kind = activity.removeprefix(order["step"]).strip("/").partition("-")[0]
        if answer is None:
            self.asked[key] += [order["request"]] if "request" in order else []
        elif kind == "undo":
            self.applied.pop(key, None)
            self.undone[key] = answer
        elif kind in ("", "settle") and answer["state"] == RecordState.APPLIED:
            self.applied[key] = answer
        elif kind == "settle" and answer["state"] == RecordState.UNDONE and key in self.undone:
            # The step's result arrived together with its timeout, so the workflow dropped it. After a reset, the new
            # run asks for the outcome, and learns that the earlier run has already undone the step.
            self.applied.pop(key, None)

    def wrong(
        self,
        rows: Sequence[EffectView],
        *,
        committed: bool,
        taken_over: bool,
        quick: Collection[str] = (),
        in_savepoints: Collection[str] = (),
    ) -> Iterator[str]:
        """Where these rows say something else, in words.

        Args:
            rows: All effects of the saga.
            committed: Whether the last run has completed: then exactly what it has done stands.
            taken_over: Whether others have undone it, too.
            quick: The names of the steps that can be quick. After a reset, one of them can have the key of another
                step, without a trace in any history.
            in_savepoints: The names of the steps that the block may roll back. If an earlier run has undone one, the
                rollback of a reset run finds nothing to do, and leaves no undo in its history.
        """
        by_key = {row.key: row for row in rows}
        for key, row in by_key.items():
            known = [
                *self.asked[key],
                *({**each, "step": name} for each in self.asked[key] for name in quick),
            ]
            if row.request is not None and known and row.request not in known:
                yield f"{key} is on record with {row.request}, and no history has asked for that"
            restored = self.undone.get(key, row.restoration)
            if row.state is RecordState.UNDONE and not taken_over and row.restoration != restored:
                yield f"{key} is undone as {row.restoration}, and by its history as {restored}"
        for key, answer in self.applied.items():
            yield from _answered(key, answer, by_key.get(key))
        standing = {key for key, row in by_key.items() if row.state is RecordState.APPLIED}
        if committed:
            yield from (f"{key} is committed, and its history has not done it" for key in self._alien(by_key))
            changed = {key for key, answer in self.applied.items() if answer["changed"]}
            changed -= {
                key
                for key in self.undone.keys() & by_key.keys()
                if any(name in in_savepoints for name in find_step_names(by_key[key].request))
            }
            yield from (f"{key} is done by its history, and does not stand" for key in changed - standing)

    def _alien(self, by_key: dict[str, EffectView]) -> set[str]:
        standing = {key for key, row in by_key.items() if row.state is RecordState.APPLIED and row.changed}
        return standing - self.applied.keys()


def _remove_version(result: Any) -> Any:
    """Only the ledger marks the result of a step that began before a deploy and returned after it."""
    is_object = isinstance(result, dict)
    return (
        {name: value for name, value in result.items() if name != "rescind.version"} if is_object else result
    )


def _is_repeat(answer: Any, row: EffectView) -> bool:
    """Of two overlapping attempts, the ledger keeps the first result, and the history that of the last attempt.

    The deduplicated one returns `changed=False`. Both must still count the step itself as a change.
    """
    stored = _remove_version(row.result)
    if row.repeat is not Repeat.DEDUPLICATED or row.attempt <= 1 or not isinstance(stored, dict):
        return False
    is_same_effect = stored | {"changed": True} == answer["result"] | {"changed": True}
    return is_same_effect and row.changed and answer["changed"]


def _answered(key: str, answer: Any, row: EffectView | None) -> Iterator[str]:
    if row is None or row.state in {RecordState.INTENDED, RecordState.ABSENT}:
        yield f"{key} took effect by its history, and the ledger has it as {row.state.value if row else 'nothing'}"
    elif answer["result"] not in (None, _remove_version(row.result)) and not _is_repeat(answer, row):
        yield f"{key} has the result {row.result}, and its history {answer['result']}"


async def histories(client: Client, runs: Sequence[Handle], child: str) -> Histories:
    """Those of the runs of one saga, the last one last, and of its child sagas, which are workflows of this type."""
    all_of_it = Histories()
    saga = f"{runs[0].id}/{runs[0].run_id}"
    for run in runs:
        all_of_it.applied.clear()
        async for told in _activities(client, run, child, saga):
            all_of_it.add(told)
    return all_of_it


async def fetch_attempt_result(client: Client, run: Handle) -> Any:
    """Like `result`, but raise the failure of a run that is retried. Temporal reports that as a continue-as-new."""
    with suppress(WorkflowContinuedAsNewError):
        return await run.result(follow_runs=False)
    last = (await run.fetch_history()).events[-1]
    if last.HasField("workflow_execution_timed_out_event_attributes"):
        raise WorkflowFailureError(
            cause=WorkflowTimeoutError("timed out", type=None, last_heartbeat_details=[])
        )
    failure = last.workflow_execution_failed_event_attributes.failure
    raise WorkflowFailureError(cause=await client.data_converter.decode_failure(failure))


async def follow_waits(client: Client, workflow_id: str) -> AsyncIterator[str]:
    """Yield the name of each timer and wait that a run of the workflow records, until the caller stops."""
    followed = None
    while True:
        with suppress(RPCError):  # the workflow has not started yet, or Temporal is down
            run_id = (await client.get_workflow_handle(workflow_id).describe()).run_id
            if run_id != followed:
                run = client.get_workflow_handle(workflow_id, run_id=run_id)
                async for event in run.fetch_history_events(wait_new_event=True):
                    memo = event.workflow_properties_modified_event_attributes.upserted_memo.fields
                    label = memo.get("work", event.user_metadata.summary)
                    if name := re.fullmatch(rb'"(n[\w-]+-w\d+)"', label.data):
                        yield name[1].decode()
                followed = run_id
        await asyncio.sleep(0.5)


async def _activities(client: Client, run: Handle, child: str, saga: str) -> AsyncIterator[Told]:
    scheduled: dict[int, tuple[str, dict[str, Any]]] = {}
    async for event in run.fetch_history_events():
        for told in _told(event, scheduled, saga):
            yield told
        if event.HasField("child_workflow_execution_started_event_attributes"):
            begun = event.child_workflow_execution_started_event_attributes
            if begun.workflow_type.name == child:
                id_and_run = begun.workflow_execution
                inner = client.get_workflow_handle(id_and_run.workflow_id, run_id=id_and_run.run_id)
                async for told in _activities(client, inner, child, saga):
                    yield told


def _told(event: HistoryEvent, scheduled: dict[int, tuple[str, dict[str, Any]]], saga: str) -> Iterator[Told]:
    if event.HasField("activity_task_scheduled_event_attributes"):
        asked = event.activity_task_scheduled_event_attributes
        order = json.loads(asked.input.payloads[0].data)
        if isinstance(order, dict) and order.get("seq"):
            scheduled[event.event_id] = asked.activity_id, order
            yield asked.activity_id, order, None
    elif event.HasField("activity_task_completed_event_attributes"):
        done = event.activity_task_completed_event_attributes
        answer = json.loads(done.result.payloads[0].data or b"null")
        if done.scheduled_event_id in scheduled and answer is not None:
            yield *scheduled[done.scheduled_event_id], answer
    elif event.HasField("marker_recorded_event_attributes"):
        yield from _quick_step(event.marker_recorded_event_attributes.details, saga)


def _quick_step(marked: Mapping[str, Payloads], saga: str) -> Iterator[Told]:
    """What a local activity has answered that was for a step; its marker has no order, but its id names the step."""
    answer = json.loads(marked["result"].payloads[0].data or b"null") if "result" in marked else None
    if answer is None:
        return
    activity = json.loads(marked["data"].payloads[0].data)["activity_id"]
    if "#" in activity:
        yield activity, {"saga": saga, "step": activity.partition("/undo")[0]}, answer
