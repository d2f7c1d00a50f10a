"""A rollback's history has the application's stack frames, but neither Rescind's nor the defaults of its inputs."""

import json
import math
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from traceback import extract_tb
from typing import Any

import pytest
from pydantic import BaseModel
from temporalio.api.failure.v1 import Failure
from temporalio.client import Client, WorkflowFailureError, WorkflowHistory
from temporalio.exceptions import ApplicationError

from benchmarks.workloads import WORK_TOOL, ByHand, WithTools, WorkloadInput, bare_unwork, bare_work
from rescind._core.contract._tracebacks import drop_engine_frames
from rescind._core.plugin._payload_converter import with_pydantic_support
from rescind._core.protocol._checkpoint import BeginUnwindInput
from rescind._core.protocol._keys import seal_digest
from rescind._core.protocol._payloads import BeginUnwindResult, ForwardInput, StepResult, UndoInput
from rescind._core.protocol._states import RecordState
from tests.support.app import define_client, define_worker

CONVERTER = with_pydantic_support(None).payload_converter
SAGA = {"saga": "w/r", "epoch": 0}
STEP = SAGA | {"step": "a#1", "seq": [1], "tool": "a"}
FORWARD = STEP | {"asked": False}
UNDO = {"compensate": None, "settle": "s", "start_to_close": 1.0, "first_wait": 1.0, "longest_wait": 1.0}
EFFECT = {"step": "a#1", "seq": [1], "tool": "a", "state": "applied", "changed": True, "reversal": UNDO}

client = define_client([WORK_TOOL])
worker = define_worker(
    workflows=[ByHand, WithTools], activities=[bare_work, bare_unwork], max_cached_workflows=10
)


async def roll_back(client: Client, task_queue: str, workflow: Any) -> WorkflowHistory:
    params = WorkloadInput(seconds=0, fails=True)
    handle = await client.start_workflow(workflow.run, params, id=str(uuid.uuid4()), task_queue=task_queue)
    with pytest.raises(WorkflowFailureError):
        await handle.result()
    return await handle.fetch_history()


def iter_stack_traces(failure: Failure) -> Iterator[str]:
    yield failure.stack_trace
    if failure.HasField("cause"):
        yield from iter_stack_traces(failure.cause)


@pytest.mark.ci
@pytest.mark.usefixtures("worker")
async def test_rollback_keeps_only_the_applications_frames(client: Client, task_queue: str) -> None:
    history, by_hand = [await roll_back(client, task_queue, workflow) for workflow in (WithTools, ByHand)]
    traces = "".join(iter_stack_traces(history.events[-1].workflow_execution_failed_event_attributes.failure))
    assert "raise Refused" in traces
    assert "await saga.step" in traces
    assert "rescind/_core" not in traces
    size, baseline = (sum(event.ByteSize() for event in each.events) for each in (history, by_hand))
    assert size < 3 * baseline


def test_bug_in_rescind_keeps_the_frame_that_raised_it() -> None:
    invalid: Any = None
    with pytest.raises(TypeError) as bug:
        seal_digest(invalid)
    failure = ApplicationError("failed")
    failure.__cause__ = bug.value
    drop_engine_frames(failure)
    assert extract_tb(bug.value.__traceback__)[-1].name == "seal_digest"


def test_frozen_error_that_causes_itself_keeps_its_frames() -> None:
    @dataclass(frozen=True)
    class Frozen(Exception):
        pass

    error = Frozen()
    try:
        raise error from error
    except Frozen:
        drop_engine_frames(error)
    assert len(extract_tb(error.__traceback__)) == 1


@pytest.mark.parametrize(
    ("model", "fields"),
    [
        (ForwardInput, FORWARD | {"request": {"note": None, "lock": False, "limit": math.inf}}),
        (ForwardInput, FORWARD | {"request": None, "tries": 0, "cancellable": False, "resources": []}),
        (UndoInput, STEP | {"whole": True}),
        (UndoInput, STEP | {"whole": False, "last_try": 0, "arguments": []}),
        (BeginUnwindInput, SAGA | {"expected": {}}),
        (BeginUnwindResult, {"standing": [EFFECT]}),
    ],
)
def test_payload_omits_only_defaults_that_no_release_looks_for(
    model: type[BaseModel], fields: dict[str, Any]
) -> None:
    value = model.model_validate(fields)
    payload = CONVERTER.to_payload(value)
    assert json.loads(payload.data) == fields
    assert CONVERTER.from_payload(payload, model) == value


def test_step_result_keeps_the_fields_that_earlier_repairs_read() -> None:
    payload = CONVERTER.to_payload(StepResult(state=RecordState.ABSENT))
    assert json.loads(payload.data).keys() >= {"result", "changed", "why"}
