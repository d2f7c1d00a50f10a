"""The steps in every release's histories are recognized by what they recorded, and other activities are not."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest
from temporalio.client import WorkflowHistory
from temporalio.converter import DataConverter

from rescind._core.encryption._config import EncryptionConfig
from rescind._core.temporal_reads._call_decoder import is_of_step
from rescind._core.temporal_reads._run_events import RunEvents
from rescind._core.temporal_reads._saga_history import SagaHistory
from tests.compat.histories import FOLDER as HISTORIES
from tests.compat.released.compare import FOLDER
from tests.compat.released.samples import TEST_KEYS, read_compressed
from tests.rescind.reports.test_history_steps import OtherKey

WITH_KEYS = EncryptionConfig.load(TEST_KEYS).configure_converter(None)
UNREADABLE = replace(DataConverter.default, payload_codec=OtherKey())


@pytest.mark.release
@pytest.mark.parametrize(
    "folder",
    [HISTORIES, *sorted({path.parent for path in FOLDER.glob("*/*_histories.json.gz")})],
    ids=lambda path: path.name,
)
async def test_recorded_steps_are_recognized_with_and_without_keys(folder):
    """None of these applications gives a call of its own an ID like a step's."""
    histories = [path.read_text() for path in folder.glob("*.json") if folder == HISTORIES]
    for path in folder.glob("*_histories.json.gz"):
        histories += json.loads(read_compressed(path)).values()
    answers = set()
    for history in histories:
        run = RunEvents("default", "recorded", "")
        for call in [
            *filter(None, map(run.add_event, WorkflowHistory.from_json("recorded", history).events))
        ]:
            if call.id_parts and not call.scheduled.activity_type.name.startswith("rescind."):
                answers |= {await is_of_step(WITH_KEYS, call), await is_of_step(UNREADABLE, call)}
    assert answers == {True}


@pytest.mark.parametrize(
    ("activity_id", "in_ledger", "calls"),
    [("order#42", set(), ["make_thing"]), ("order#42", {"order#42"}, []), ("make_thing#2", set(), [])],
)
async def test_local_timeout_is_a_steps_only_if_the_history_or_ledger_has_that_step(
    activity_id, in_ledger, calls
):
    async def list_events():
        for event in WorkflowHistory.from_json("recorded", (HISTORIES / "quick.json").read_text()).events:
            if (marker := event.marker_recorded_event_attributes).HasField("failure"):
                marker.failure.timeout_failure_info.SetInParent()
                (payload,) = marker.details["data"].payloads
                payload.data = payload.data.replace(b"make_thing#3", activity_id.encode())
            yield event

    handle = SimpleNamespace(fetch_history_events=list_events)
    client = SimpleNamespace(
        namespace="default", data_converter=WITH_KEYS, get_workflow_handle=lambda *_, **__: handle
    )
    history = SagaHistory(client, "recorded/run", None)
    history.ledger_steps = in_ledger
    await history.read(["run"])
    assert history.untracked_calls == calls
