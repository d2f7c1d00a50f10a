"""The reset plans of real histories and step records. `record_resets.py` names their workflows and records them."""

import gzip
import json

import pytest
from google.protobuf.json_format import ParseDict
from pydantic import TypeAdapter
from temporalio.api.history.v1 import History

from rescind._core.ledger._forward_sagas import StepProgress
from tests.rescind.resume.closed_runs import Records
from tests.rescind.resume.record_resets import RECORDINGS


def load(name: str) -> Records:
    recording = json.loads(gzip.decompress((RECORDINGS / f"{name}.json.gz").read_bytes()))
    history = ParseDict(recording["history"], History(), ignore_unknown_fields=True)
    steps = TypeAdapter(list[StepProgress]).validate_python(recording["steps"])
    return Records({"run": history.events}, steps, saga=steps[0].saga.partition("/")[2])


def list_activities(records: Records) -> list:
    field = "activity_task_scheduled_event_attributes"
    return [getattr(event, field) for event in records.histories["run"] if event.HasField(field)]


@pytest.mark.parametrize(
    ("name", "last_kept", "repeated", "warnings"),
    [
        ("rejected_address", "book_van.step", ["read_street"], ["book_van#1"]),
        ("undo_in_finally", "book_van.step", [], ["book_van#1"]),
        ("savepoint", "book_van.undo", [], []),
        ("remote_call", "call_courier", [], []),
        ("return_window", "buy_postage.step", [], []),
        ("call_after_block", "take_payment.step", ["grant_credit"], ["grant_credit"]),
    ],
)
async def test_reset_follows_the_last_activity_that_it_must_keep(name, last_kept, repeated, warnings):
    records = load(name)
    plan = await records.plan()
    kept = [
        each for each in list_activities(records) if each.workflow_task_completed_event_id < plan.event_id
    ]
    assert records.histories["run"][plan.event_id - 2].HasField("workflow_task_started_event_attributes")
    assert (plan.obstacle, kept[-1].activity_type.name, plan.repeated_calls) == (None, last_kept, repeated)
    assert all(subject in warning for subject, warning in zip(warnings, plan.warnings, strict=True))


async def test_reads_are_inferred_if_the_pivot_s_announcement_lacks_them_as_in_0_7_0():
    records = load("call_after_block")
    [payload] = list_activities(records)[0].input.payloads
    announcement = json.loads(payload.data)
    del announcement["read_only_calls"]
    payload.data = json.dumps(announcement).encode()
    assert (await records.plan()).repeated_calls == ["grant_credit"]


async def test_step_that_a_fallback_may_have_replaced_is_an_obstacle():
    assert "buy_postage#1" in (await load("fallback_step").plan()).obstacle
