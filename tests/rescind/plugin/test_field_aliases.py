"""A payload field that was renamed keeps its stored name, which histories have."""

import json

import pytest
from temporalio.contrib.pydantic import PydanticPayloadConverter

from rescind._core.plugin._payload_converter import MixedPayloadConverter
from rescind._core.protocol._payloads import ForwardInput
from rescind._core.protocol._report import StepCounts
from rescind._core.protocol._saga_activities import CallOptions
from rescind._core.recovery._payloads import ClaimSagaResult

CLAIM = ClaimSagaResult(epoch=1, records=[], steps_to_undo=["a#1"], unlisted_counts=StepCounts(steps=2))
STEP = ForwardInput(saga="w/r", epoch=0, step="a#1", seq=(1,), tool="a", request={}, has_own_heartbeats=True)
OPTIONS = CallOptions(tries=1, has_own_heartbeats=True, schedule_to_close=None, activity_id=None)


@pytest.mark.parametrize(
    "converter", [MixedPayloadConverter(), PydanticPayloadConverter()], ids=["own", "sdk"]
)
@pytest.mark.parametrize(
    ("model", "field", "stored"),
    [
        (CLAIM, "steps_to_undo", "take_back"),
        (CLAIM, "unlisted_counts", "beyond"),
        (STEP, "has_own_heartbeats", "beats_itself"),
        (OPTIONS, "has_own_heartbeats", "beats_itself"),
    ],
)
def test_renamed_field_is_written_and_read_under_its_stored_name(converter, model, field, stored):
    payloads = converter.to_payloads([model])
    assert json.loads(payloads[0].data).keys() & {field, stored} == {stored}
    assert converter.from_payloads(payloads, [type(model)]) == [model]
