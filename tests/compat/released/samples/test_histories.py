"""The current code replays every workflow run that a release recorded."""

import json
from collections.abc import AsyncIterator
from functools import cache
from typing import Any

import pytest
from temporalio import workflow
from temporalio.client import WorkflowHistory
from temporalio.worker import Replayer

from activities.catalogue import CATALOGUE
from rescind import RescindPlugin
from tests.compat.discovery import is_product_class, iter_globals
from tests.compat.released.compare import FOLDER, list_releases, load_snapshot
from tests.compat.released.samples import TEST_KEYS, read_compressed
from tests.compat.released.samples.gallery import PAINT, Exhibit

PLUGIN_OPTIONS: dict[str, dict[str, Any]] = {
    "example": {"tools": CATALOGUE, "strict_sandbox": True},
    "gallery": {"tools": [PAINT]},
    "encrypted": {"tools": [PAINT], "keys": TEST_KEYS},
}


def load_histories(release: str, session: str) -> dict[str, Any]:
    return json.loads(read_compressed(FOLDER / release / f"{session}_histories.json.gz"))


def list_workflow_types(release: str, session: str) -> set[str]:
    return {name.partition("-")[2] for name in load_histories(release, session)}


@cache
def find_workflows() -> dict[str, type]:
    classes = [Exhibit, *filter(is_product_class, iter_globals("rescind", "workflows"))]
    return {definition.name: cls for cls in classes if (definition := workflow._Definition.from_class(cls))}


@pytest.mark.parametrize(
    "session", [pytest.param("example", marks=pytest.mark.release), "gallery", "encrypted"]
)
@pytest.mark.parametrize("release", list_releases("gallery_histories.json.gz"))
async def test_recorded_histories_replay(release: str, session: str) -> None:
    recorded = load_histories(release, session)

    async def iter_histories() -> AsyncIterator[WorkflowHistory]:
        for history in recorded.values():
            started = history["events"][0]["workflowExecutionStartedEventAttributes"]
            yield WorkflowHistory.from_json(started["workflowId"], history)

    workflows = [find_workflows()[name] for name in list_workflow_types(release, session)]
    plugin = RescindPlugin(**PLUGIN_OPTIONS[session], ledger="dbname=never_opened")
    # debug_mode lifts the 2 s wall-clock limit per task, which a busy machine exceeds.
    replayer = Replayer(workflows=workflows, plugins=[plugin], debug_mode=True)
    async with replayer.workflow_replay_iterator(iter_histories()) as replays:
        results = [(result.history.workflow_id, result.replay_failure) async for result in replays]
    assert len(results) == len(recorded)
    assert [(workflow_id, failure) for workflow_id, failure in results if failure] == []


def test_histories_of_0_3_0_have_every_workflow_type_that_runs_on_a_server() -> None:
    recorded = {name for session in PLUGIN_OPTIONS for name in list_workflow_types("0.3.0", session)}
    assert set(load_snapshot("0.3.0/stored_names.json")["workflows"]) - recorded == {"_ProbeWorkflow"}
