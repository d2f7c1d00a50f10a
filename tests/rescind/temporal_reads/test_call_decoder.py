"""The role, saga and step that the decoder gives an activity, and the payloads that it reads for that."""

import json
from dataclasses import dataclass, field, replace
from typing import Any

from temporalio.api.history.v1 import HistoryEvent
from temporalio.converter import DataConverter, PayloadCodec

from rescind import Restoration
from rescind._core.protocol._payloads import UndoInput
from rescind._core.protocol._saga_activities import BEGIN_UNWIND_ACTIVITY, SEAL_ACTIVITY
from rescind._core.temporal_reads._call_decoder import decode_input, decode_input_and_result
from rescind._core.temporal_reads._history_call import Role
from rescind._core.temporal_reads._run_events import ActivityEvents, RunEvents
from rescind._core.temporal_reads._run_history import RunHistory
from tests.rescind.reports.test_history_steps import OtherKey
from tests.support.cases import table

SAGA = "order/first-run"
STEP = {"saga": SAGA, "epoch": 0, "step": "charge#1", "seq": [1], "tool": "bank.charge"}
CALL = STEP | {"request": {"cents": 500}}
APPLIED = {"state": "applied", "result": "ch_1", "changed": True}
STARTED = HistoryEvent(workflow_execution_started_event_attributes={"first_execution_run_id": "first-run"})


def encode(value: Any) -> dict[str, Any]:
    return {"payloads": [{"metadata": {"encoding": b"json/plain"}, "data": json.dumps(value).encode()}]}


def regular(name: str, activity_id: str, params: Any, result: Any = None) -> list[HistoryEvent]:
    scheduled = {"activity_id": activity_id, "activity_type": {"name": name}, "input": encode(params)}
    completed = {"scheduled_event_id": 5, "result": encode(result)}
    return [
        HistoryEvent(event_id=5, activity_task_scheduled_event_attributes=scheduled),
        HistoryEvent(event_id=6, activity_task_completed_event_attributes=completed),
    ]


def local(name: str, activity_id: str, result: Any = None, *, has_failed: bool = False) -> list[HistoryEvent]:
    details = {"data": encode({"activity_id": activity_id, "activity_type": name})}
    if not has_failed:
        details["result"] = encode(result)
    marker = {"marker_name": "core_local_activity", "details": details}
    return [HistoryEvent(event_id=7, marker_recorded_event_attributes=marker)]


def join(events: list[HistoryEvent]) -> ActivityEvents:
    run = RunEvents("default", "order", "this-run")
    [activity] = filter(None, [run.add_event(event) for event in (STARTED, *events)])
    return activity


async def read_run(
    events: list[HistoryEvent], converter=DataConverter.default, **options: bool
) -> RunHistory:
    async def list_events():
        for event in (STARTED, *events):
            yield event

    return await RunHistory(converter, "default", "order", "this-run", **options).read(list_events())


@table(
    "events, role",
    {
        "a call": (regular("charge", "charge#1", CALL), Role.FORWARD),
        "a call with the application's ID": (regular("charge", "order#42/undo", CALL), Role.FORWARD),
        "a read-only step": (regular("charge", "charge#1", CALL | {"seq": []}), None),
        "a lookup": (regular("find_charge", "charge#1/settle-2", STEP), Role.SETTLE),
        "an undo": (regular("refund", "charge#1/undo", STEP), Role.UNDO),
        "a remote call's end": (regular("rescind.finish_remote", "1", {"step": STEP}), Role.SETTLE),
        "an approval, which has a request too": (
            regular("rescind.ask_for_approval", "charge#1/ask", CALL),
            None,
        ),
        "a quick step": (local("charge", "charge#1", APPLIED | {"order": STEP}), Role.FORWARD),
    },
)
async def test_activity_of_a_step_names_it(events, role):
    call = await decode_input_and_result(DataConverter.default, join(events))

    assert (call.role, call.saga, call.step.step) == (role, SAGA, "charge#1")


@table(
    "events, saga",
    {
        "a local seal": (local("rescind.seal", "seal", []), SAGA),
        "one that failed": (local("rescind.seal", "seal", has_failed=True), SAGA),
        "the seal of a saga with a key": (
            regular("rescind.seal", "k~seal", {"saga": f"{SAGA}~k"}),
            f"{SAGA}~k",
        ),
        "a local report": (local("rescind.report_locally", "k~report", {"saga": f"{SAGA}~k"}), f"{SAGA}~k"),
        "an argument that only looks like a saga": (regular("notify", "1", {"saga": SAGA, "epoch": 0}), ""),
        "an ID that only looks like a step's": (regular("notify", "order#42", {"request": 1}), ""),
        "a result that only looks like a step's": (local("notify", "order#42", {"order": STEP}), ""),
        "an input that is no object": (regular("rescind.seal", "seal", [1]), ""),
        "an input without its step": (regular("rescind.finish_remote", "1", {"saga": 7}), ""),
    },
)
async def test_other_activity_has_at_most_a_saga(events, saga):
    call = await decode_input_and_result(DataConverter.default, join(events))

    assert (call.role, call.saga, call.step) == (None, saga, None)
    assert all(each.role is None for each in (await read_run(events, is_strict=True)).calls)


async def test_local_undo_gets_the_step_of_an_earlier_activity():
    events = regular("charge", "charge#1", CALL, APPLIED) + local(
        "refund", "charge#1/undo", {"grade": "exact"}
    )
    call, undo = (await read_run(events)).calls

    assert (undo.role, undo.step) == (Role.UNDO, call.step)


async def test_unknown_value_of_an_option_hides_nothing_else():
    params = STEP | {"late_look": "from a later release", "why": "ship#1"}
    call = await decode_input(DataConverter.default, join(regular("refund", "charge#1/undo", params)))

    assert call.tool_input == UndoInput(**STEP, why="ship#1")


async def test_workflow_s_own_call_to_a_compensation_has_its_grade():
    result = {"grade": "residue", "detail": "a fee", "value": "re_1"}
    [undo] = (await read_run(regular("refund", "charge#1/undo", STEP | {"arguments": []}, result))).calls

    assert undo.restoration == Restoration.residue("a fee")


async def test_payload_is_read_only_as_that_of_its_own_activity():
    seal = {"saga": SAGA, "epoch": 0, "digest": "", "table": [], "final": True, "expected": {}}
    [call] = (await read_run(regular("rescind.seal", "seal", seal))).calls

    assert (call.read_input(SEAL_ACTIVITY).final, call.read_input(BEGIN_UNWIND_ACTIVITY)) == (True, None)


async def test_unknown_codec_does_not_fail_a_report_of_an_activity_without_payloads():
    converter = replace(DataConverter.default, payload_codec=OtherKey())

    assert (await read_run(local("notify", "1", has_failed=True), converter)).calls == []


@dataclass
class RecordingCodec(PayloadCodec):
    """Changes nothing, and lists the values that it was asked to decode."""

    decoded: list[Any] = field(default_factory=list)

    async def encode(self, payloads):
        raise NotImplementedError

    async def decode(self, payloads):
        self.decoded += [json.loads(each.data) for each in payloads]
        return [*payloads]


@table(
    "decode, events, decoded",
    {
        "only the input": (decode_input, regular("charge", "charge#1", CALL, APPLIED), [CALL]),
        "a local activity has none": (decode_input, local("charge", "charge#1", APPLIED), []),
        "a step's result": (decode_input_and_result, regular("charge", "1", CALL, APPLIED), [CALL, APPLIED]),
        "not the application's": (decode_input_and_result, regular("notify", "1", "anna", "sent"), ["anna"]),
    },
)
async def test_codec_gets_only_the_payloads_that_are_needed(decode, events, decoded):
    codec = RecordingCodec()
    await decode(replace(DataConverter.default, payload_codec=codec), join(events))

    assert codec.decoded == decoded
