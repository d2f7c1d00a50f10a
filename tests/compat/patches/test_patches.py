"""Every patch has a history that replays, and that stops replaying if the patch is renamed."""

import gzip
import json
from pathlib import Path

import pytest
from temporalio import workflow
from temporalio.client import WorkflowHistory
from temporalio.worker import Replayer

from rescind import RescindPlugin, undoable
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from tests.compat.discovery import (
    find_patch_calls,
    find_product_patch_ids,
    find_product_workflows,
    parse_modules,
)
from tests.compat.patches import FOLDER, find_scenario_module
from tests.compat.patches.scenarios import TOOLS, ReachPatch
from tests.support.sdk_limits import long_deadlock_limit

pytestmark = pytest.mark.ci

RECORDED = sorted(path.name.removesuffix(".json.gz") for path in FOLDER.glob("*.json.gz"))


async def replay(patch: str, folder: Path = FOLDER) -> None:
    history = json.loads(gzip.decompress((folder / f"{patch}.json.gz").read_bytes()))
    started = history["events"][0]["workflowExecutionStartedEventAttributes"]
    module = find_scenario_module(patch)
    scenario = module.SCENARIOS[patch] if module else ReachPatch
    by_name = find_product_workflows() | {workflow._Definition.must_from_class(scenario).name: scenario}
    tools = {tool.name: tool for tool in [*TOOLS, *getattr(module, "TOOLS", ())]}
    plugin = RescindPlugin(list(tools.values()), ledger="dbname=never_opened")
    replayer = Replayer(workflows=[by_name[started["workflowType"]["name"]]], plugins=[plugin])
    with long_deadlock_limit():  # a replayer does not retry a task
        await replayer.replay_workflow(WorkflowHistory.from_json(started["workflowId"], history))


def test_every_patch_has_a_history() -> None:
    """For a new patch, add a scenario and run `python -m tests.compat.patches.record`. For a prefix, pass a full ID."""
    assert sorted({*find_product_patch_ids(), "rescind-exact-compensation-unpin_note"}) == RECORDED


@pytest.mark.parametrize("patch", RECORDED)
async def test_recorded_history_replays_for_each_patch(patch: str) -> None:
    await replay(patch)


async def test_history_from_before_quick_calls_replays() -> None:
    """Its local calls are regular activities, although a later workflow task shows that the worker had quick steps."""
    await replay("rescind-quick-calls", FOLDER / "before")


async def test_history_that_ended_a_long_task_with_a_timer_replays() -> None:
    await replay("rescind-ends-quick-task-with-step", FOLDER / "before")


async def test_history_that_retried_without_a_note_replays() -> None:
    await replay("rescind-notes-retries", FOLDER / "before")


async def test_history_that_cut_off_a_fraction_replays() -> None:
    await replay("rescind-checks-activity-arguments", FOLDER / "before")


@pytest.mark.parametrize(
    "patch", ["rescind-approves-permanent-calls", "rescind-asks-for-outcome", "rescind-shows-failed-reads"]
)
async def test_history_from_before_a_guard_on_models_replays(patch: str) -> None:
    await replay(patch, FOLDER / "before")


@pytest.mark.parametrize("name", ["rescind-accepts-whole-decimals", "whole-decimal-in-a-plan"])
async def test_history_that_refused_a_whole_decimal_replays(name: str) -> None:
    await replay(name, FOLDER / "before")


async def test_settled_step_replays_without_its_lookup(monkeypatch: pytest.MonkeyPatch) -> None:
    scenario = find_scenario_module("rescind-settles-by-one-name")
    monkeypatch.delitem(UNDOABLE_ACTIVITIES, "lose_parcel")
    undoable(scenario.lose_parcel, undo=scenario.recall_parcel)
    await replay("rescind-settles-by-one-name")


async def test_history_that_lost_its_cancellation_by_continuing_replays() -> None:
    await replay("rescind-cancels-before-continuing", FOLDER / "before")


@pytest.mark.release
@pytest.mark.parametrize("patch", RECORDED)
async def test_renaming_a_patch_fails_replay(patch: str, monkeypatch: pytest.MonkeyPatch) -> None:
    patched = workflow.patched
    monkeypatch.setattr(workflow, "patched", lambda name: patched("renamed" if name == patch else name))
    with pytest.raises(workflow.NondeterminismError, match=patch):
        await replay(patch)


def test_sdk_calls_patched_only_in_the_list_of_patches() -> None:
    callers = [name for name, tree in parse_modules("rescind").items() if find_patch_calls(tree)]
    assert callers == ["rescind._core.saga._patches"]
