"""Builds a closed run's history from one line, and plans its reset without servers.

    ... *read | Label:failed | ^Label/ask | Label/decision:open terminate; Label failed

- `|` separates workflow tasks, and `...` stands for the two that announce and call the pivot, `Pay/pivot | Pay |`.
- `*` marks the task to which `resume` must reset, and `^` the one that it must choose with `keeps_input`.
- A capitalized name is a step, and `Label/ask` is one of its other activities. `_describe_step_activity` lists those,
  and `_describe_activity` the saga's own. `_add_event` and `_add_message` list timers, children and messages. Other
  names are undeclared activities.
- A call completes before the next task, and a timer fires, unless a colon gives another outcome. One that is `:open`
  can end later, as in `-timer:canceled`.
- A task with `no_worker` times out before it starts. Its reset point is the first event that arrives meanwhile.
- `local.` makes an activity local. `k~` gives it to the saga with that key, and `~` to the one without a key.
- After the semicolon comes what the ledger says of the steps that are not simply done.

`test_recorded_resets.py` checks real histories in the same way.
"""

import json
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any

from pydantic_core import to_json
from temporalio.api.history.v1 import HistoryEvent
from temporalio.api.workflowservice.v1 import DescribeWorkflowExecutionResponse
from temporalio.client import WorkflowExecutionDescription, WorkflowExecutionStatus
from temporalio.converter import DataConverter, PayloadCodec, WithSerializationContext
from temporalio.service import RPCError, RPCStatusCode
from temporalio.workflow import ParentClosePolicy

from rescind import Outcome, Restoration, SagaReport
from rescind._core.approvals._payloads import ApprovalStatus, RecordDecisionInput, RequestApprovalInput
from rescind._core.contract._models import UndoReason
from rescind._core.ledger._forward_sagas import StepProgress
from rescind._core.protocol._checkpoint import BeginUnwindInput, SagaCheckpoint
from rescind._core.protocol._keys import parse_saga_id, prefix_with_saga_key, shorten_activity_id, shorten_id
from rescind._core.protocol._payloads import (
    BeginUnwindResult,
    ForwardInput,
    SagaRef,
    SealInput,
    SettleInput,
    StepRef,
    StepResult,
    StoreReportInput,
    UndoInput,
)
from rescind._core.protocol._remote_calls import BeginRemoteInput, BeginRemoteResult, FinishRemoteInput
from rescind._core.protocol._saga_activities import AwaitDecisionInput, DeclarePivotInput
from rescind._core.resume._reset_point import ResetPlan, plan_reset
from rescind._core.temporal_reads._workflow_status import describe_owner_workflow

SAGA = "order/run-1~own"

_WORD = re.compile(r"(-)?(local\.)?(?:(\w*)~)?([\w/.]+)(?:\((.*)\))?(?::(\w+))?")
_WITHOUT_EFFECT = ("failed", "rejected", "was_held", "replaced", "called_again")
_APPROVAL_TYPES = {
    "approval": "rescind.ask_for_approval",
    "ask": "rescind.ask_after_failure",
    "look": "rescind.look_at_approval",
}
_TIMER_SUMMARIES = {
    "timer": None,
    "named_timer": "return window",
    "operator_timer": "wait for an operator: Label#1",
    "approval_timer": "wait for approval: Label#1",
}


def _encode(*values: Any) -> dict[str, Any]:
    metadata = {"encoding": b"json/plain"}
    return {"payloads": [{"metadata": metadata, "data": to_json(value)} for value in values]}


def _describe_activity(saga: str, name: str, argument: str | None) -> tuple[str, Any, Any]:
    """Return an activity's type, input and result. `argument` is what the line has in parentheses."""
    if name[0].isupper():
        return _describe_step_activity(saga, name, argument)
    whole = {"saga": saga, "epoch": 0}
    failed_at = argument and f"{argument}#1"
    report = SagaReport(saga=saga, outcome=Outcome.INCOMPLETE, failed_at=failed_at, beside=["cheque"])
    stored = StoreReportInput(**whole, report=report.model_dump(mode="json"), table=[])
    unwind = BeginUnwindInput(**whole, expected=SagaCheckpoint())
    return {
        "unwind": ("rescind.open_unwind", unwind, BeginUnwindResult(standing=[])),
        "report": ("rescind.report", stored, []),
        "report_locally": ("rescind.report_locally", stored, stored),
        "seal": ("rescind.seal", SealInput(**whole, digest="", table=[]), []),
        "is_key_used": ("rescind.is_key_used", SagaRef(**whole), True),
    }.get(name) or (name, json.loads(argument or '"text"'), json.loads(argument or "null"))


def _describe_step_activity(saga: str, name: str, argument: str | None) -> tuple[str, Any, Any]:
    tool, _, action = name.partition("/")
    step = StepRef(saga=saga, epoch=0, step=f"{tool}#1", seq=(1,), tool=f"remote.{tool.lower()}")
    names = dict(step)
    request = RequestApprovalInput(**names, request=None, people=1, seconds=60, has_failed=action == "ask")
    match action:
        case "":
            return (
                f"{tool}.step",
                ForwardInput(**names, request=None),
                StepResult(state="applied", order=step),
            )
        case "pivot":
            pivot = DeclarePivotInput(**names, digest="", read_only_calls=[argument] if argument else [])
            omitted = {"read_only_calls"} if argument == "0.7.0" else None
            return "rescind.declare_pivot", pivot.model_dump(exclude=omitted), None
        case "approval" | "ask" | "look":
            return _APPROVAL_TYPES[action], request, ApprovalStatus(state=argument or "waiting")
        case "decision":
            return "rescind.await_decision", AwaitDecisionInput(**names), None
        case "answer":
            vote = RecordDecisionInput(**names, digest="", verdict="approve", who="anna", note=None, word="1")
            return "rescind.take_approval", vote, ApprovalStatus(state="granted")
        case "begin":
            begun = BeginRemoteResult(state=argument or "intended", began_at=datetime.now(UTC))
            return f"{tool}.step", BeginRemoteInput(**names, request=None, seconds=60), begun
        case "finish":
            finish = FinishRemoteInput(saga=saga, epoch=0, step=step, attempt=1, outcome="applied")
            return "rescind.finish_remote", finish, StepResult(state="applied")
        case "settle":
            return "rescind.settle", SettleInput(**names), StepResult(state=argument or "absent")
    named_step = argument and f"{argument}#1"
    why = {
        # The workflow asks for an undo, or calls the compensation itself.
        "undo": UndoReason(kind="rolled_back"),
        "compensate": None,
        # A savepoint fails, perhaps at the named step. Its further undos name the step that was undone first.
        "rollback": UndoReason(kind="failed", step=named_step),
        "undo_after": named_step,
    }[action]
    return f"{tool}.undo", UndoInput(**names, whole=False, why=why), Restoration.exact()


def _make_activity_id(saga: str, name: str, activity_type: str) -> str:
    tool, slash, action = name.partition("/")
    if activity_type.endswith(".undo"):
        action = "undo"
    own_id = f"{tool}#1" if action == "begin" else f"{tool}#1{slash}{action}"
    if tool[0].islower() and activity_type.startswith("rescind."):
        own_id = name
    return shorten_activity_id(prefix_with_saga_key(saga, own_id))


class Run:
    """The `events` and the ledger's `steps` that a line describes, with the event ID of each of its `marks`."""

    def __init__(self, line: str) -> None:
        script, _, ledger = line.replace("...", "Pay/pivot | Pay |").partition(";")
        self.events: list[HistoryEvent] = []
        self.marks: dict[str, int] = {}
        self._progress: dict[str, str] = {}
        self._begun: dict[tuple[str | None, str], Any] = {}
        self._emit("workflow_execution_started", first_execution_run_id="run-1")
        for task in script.split("|"):
            self._add_task(task)
        if script.endswith("terminate"):
            self._emit("workflow_execution_terminated", identity="anna", reason="a mistake")
        else:
            self._emit(f"workflow_execution_{'completed' if script.endswith('complete') else 'failed'}")
        self._progress |= dict(each.split() for each in ledger.split(",") if each)
        self.steps = [
            StepProgress(
                saga=f"shop/{SAGA}",
                step=f"{tool}#1",
                tool=tool,
                progress="done" if progress == "undone" else progress,
                is_awaited=False,
                has_effect=progress not in _WITHOUT_EFFECT,
                since=datetime.now(UTC),
                error=None,
                is_undone=progress == "undone",
            )
            for tool, progress in self._progress.items()
            if progress != "unlisted"
        ]

    def _emit(self, kind: str, **fields: Any) -> int:
        event_id = len(self.events) + 1
        self.events.append(HistoryEvent(event_id=event_id, **{f"{kind}_event_attributes": fields}))
        return event_id

    def _command(self, kind: str, **fields: Any) -> int:
        return self._emit(kind, workflow_task_completed_event_id=self._task, **fields)

    def _add_task(self, task: str) -> None:
        scheduled = self._emit("workflow_task_scheduled")
        if "no_worker" in task:
            self._task = scheduled + 1
            self._add_words(task.replace("no_worker", ""))
            self._emit("workflow_task_timed_out", scheduled_event_id=scheduled)
            return
        self._emit("workflow_task_started", scheduled_event_id=scheduled)
        if failure := re.search(r"reset\((.+)\)|bug", task):
            self._task, task = (
                self._emit("workflow_task_failed", base_run_id=failure[1]),
                task.replace(failure[0], ""),
            )
        else:
            self._task = self._emit("workflow_task_completed", scheduled_event_id=scheduled)
        self._add_words(task)

    def _add_words(self, task: str) -> None:
        self.marks |= {mark: self._task for mark in "*^" if mark in task}
        endings = []
        for word in re.sub(r"[*^]|(terminate|complete)$", "", task).split():
            is_end, is_local, key, name, argument, outcome = _WORD.fullmatch(word).groups()
            if not is_end:
                self._begun[key, name] = self._add_event(name, argument) or self._add_activity(
                    key, name, argument, is_local and (outcome or "completed")
                )
            if outcome != "open" and isinstance(self._begun[key, name], tuple):
                endings.append((*self._begun[key, name], outcome))
        for kind, link, result, outcome in endings:
            if outcome == "KeyReused":
                self._emit(f"{kind}_failed", **link, failure={"application_failure_info": {"type": outcome}})
            elif outcome or kind != "activity_task":
                self._emit(f"{kind}_{outcome or ('fired' if kind == 'timer' else 'completed')}", **link)
            else:
                self._emit(f"{kind}_completed", **link, result=_encode(result))

    def _add_event(self, name: str, argument: str | None) -> Any:
        """Add anything but an activity. Return what its ending needs, or the ID of an event that has none."""
        match name:
            case _ if (
                name in _TIMER_SUMMARIES
            ):  # `timer(30)` has that many minutes left, and `timer` has none
                at = self._command(
                    "timer_started", start_to_fire_timeout=timedelta(minutes=60 + int(argument or 0))
                )
                self.events[-1].event_time.FromDatetime(datetime.now(UTC) - timedelta(hours=1))
                if summary := _TIMER_SUMMARIES[name]:
                    self.events[-1].MergeFrom(
                        HistoryEvent(user_metadata={"summary": _encode(summary)["payloads"][0]})
                    )
                return "timer", {"started_event_id": at}, None
            case "child" | "unstarted_child" | "rescind.Reconcile":
                at = self._command(
                    "start_child_workflow_execution_initiated",
                    workflow_id="papers",
                    workflow_type={"name": name},
                    parent_close_policy=int(ParentClosePolicy[argument or "ABANDON"]),
                )
                if name != "unstarted_child":
                    self._emit(
                        "child_workflow_execution_started",
                        initiated_event_id=at,
                        workflow_execution={"run_id": "papers-1"},
                    )
                return "child_workflow_execution", {"initiated_event_id": at}, None
            case "nexus":
                at = self._command(
                    "nexus_operation_scheduled", endpoint="post", service="parcels", operation="courier"
                )
                self._emit("nexus_operation_started", scheduled_event_id=at)
                return "nexus_operation", {"scheduled_event_id": at}, None
            case "send_signal":
                return self._command("signal_external_workflow_execution_initiated", signal_name=argument)
            case "in_block":  # the marker with which a saga's block notes an undeclared call
                patch = _encode({"id": f"rescind-untracked-{shorten_id(argument, 80)}-1"})
                return self._command(
                    "marker_recorded", marker_name="core_patch", details={"patch-data": patch}
                )
        return self._add_message(name, argument)

    def _add_message(self, name: str, argument: str | None) -> int | None:
        match name:
            case "signal":
                return self._emit("workflow_execution_signaled")
            case "update":
                return self._emit(
                    "workflow_execution_update_accepted", accepted_request={"input": {"name": argument}}
                )
            case "cancel":
                return self._emit("workflow_execution_cancel_requested", identity="bert")
        return None

    def _add_activity(
        self, key: str | None, name: str, argument: str | None, local_outcome: str | None
    ) -> Any:
        saga = SAGA if key is None else f"order/run-1~{key}".rstrip("~")
        kind, params, result = _describe_activity(saga, name, argument)
        tool = name.partition("/")[0]
        activity_id = _make_activity_id(saga, name, kind)
        if key is None and tool[0].isupper():
            self._progress[tool] = "done"
        if not local_outcome:
            at = self._command(
                "activity_task_scheduled",
                activity_id=activity_id,
                activity_type={"name": kind},
                input=_encode(params, "more"),
            )
            return "activity_task", {"scheduled_event_id": at}, result
        details = {"data": _encode({"activity_id": activity_id, "activity_type": kind})}
        if local_outcome == "completed":
            ending = {"details": details | {"result": _encode(result)}}
        else:
            ending = {"details": details, "failure": {"application_failure_info": {"type": local_outcome}}}
        return self._command("marker_recorded", marker_name="core_local_activity", **ending)


@dataclass
class _WorkflowCodec(PayloadCodec, WithSerializationContext):
    """Like a codec with a key for each workflow, this decodes only in that workflow's context."""

    workflow_id: str
    context: Any = None

    def with_context(self, context):
        return _WorkflowCodec(self.workflow_id, context)

    async def encode(self, payloads):
        raise NotImplementedError

    async def decode(self, payloads):
        assert (self.context.namespace, self.context.workflow_id) == ("shop", self.workflow_id)
        return [*payloads]


@dataclass
class Records:
    """Answers for Temporal's client and for the ledger.

    Attributes:
        histories: The workflow's runs by ID, oldest first. It also has the child `papers`.
        running: The IDs of the open runs.
        later_sagas: What the ledger finds, by the children that a reset would start again.
    """

    histories: dict[str, Sequence[HistoryEvent]]
    steps: list[StepProgress]
    saga: str = SAGA
    running: Sequence[str] = ("papers-1",)
    later_sagas: dict[tuple[str, ...], str] = field(default_factory=dict)
    namespace = "shop"

    def __post_init__(self) -> None:
        self.data_converter = DataConverter(
            payload_codec=_WorkflowCodec(parse_saga_id(self.saga).workflow_id)
        )

    @classmethod
    def of(cls, *lines: str, **options: Any) -> Records:
        """Build `run-1`, `run-2` and so on. The first line has the ledger's steps."""
        runs = [Run(line) for line in lines]
        return cls({f"run-{n}": run.events for n, run in enumerate(runs, 1)}, runs[0].steps, **options)

    def get_workflow_handle(self, workflow_id: str, *, run_id: str | None = None) -> Any:
        saga = parse_saga_id(self.saga)
        runs = {saga.workflow_id: self.histories, "papers": {"papers-1": []}}.get(workflow_id, {})
        run_id = run_id or next(reversed(runs), None)

        async def fetch_history_events(**_options):
            for event in runs[run_id]:
                yield event

        async def describe(**_options):
            if run_id not in runs:
                raise RPCError("not found", RPCStatusCode.NOT_FOUND, b"")
            info = {
                "execution": {"workflow_id": workflow_id, "run_id": run_id},
                "first_run_id": saga.first_run_id if runs is self.histories else run_id,
                "status": int(WorkflowExecutionStatus["RUNNING" if run_id in self.running else "FAILED"]),
            }
            return await WorkflowExecutionDescription._from_raw_description(
                DescribeWorkflowExecutionResponse(workflow_execution_info=info),
                self.namespace,
                self.data_converter,
            )

        async def signal(_name):
            await describe()

        return SimpleNamespace(fetch_history_events=fetch_history_events, describe=describe, signal=signal)

    async def list_steps(self, saga: str) -> list[StepProgress]:
        assert saga == f"shop/{self.saga}"
        return self.steps

    async def find_later_saga(self, saga: str, children: Sequence[str]) -> str:
        assert saga == f"shop/{self.saga}"
        return self.later_sagas.get(tuple(children), "")

    async def plan(self, owner: Any = None, **options: Any) -> ResetPlan:
        owner = owner or await describe_owner_workflow(self, self.saga)
        return await plan_reset(self, self, f"shop/{self.saga}", owner, **options)
