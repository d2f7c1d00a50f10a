"""Every patch has a history with its marker and one from before it. Both replay, and depend on the patch's check."""

import gzip
import json
import re
from collections.abc import Container, Iterable
from pathlib import Path
from typing import Any

import pytest
from temporalio import workflow
from temporalio.client import WorkflowHistory
from temporalio.worker import Replayer

from rescind import RescindPlugin, Tool, undoable
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.saga._patches import Patch
from tests.compat.discovery import (
    find_patch_calls,
    find_product_patch_ids,
    find_product_workflows,
    parse_modules,
)
from tests.compat.patches import FOLDER, before, find_scenario_module
from tests.compat.patches.scenarios import TOOLS, ReachPatch
from tests.support.sdk_limits import long_deadlock_limit

pytestmark = pytest.mark.ci

RECORDED = sorted(path.name.removesuffix(".json.gz") for path in FOLDER.glob("*.json.gz"))
OLD_SCENARIOS = before.find_release_modules()


def load_history(path: Path) -> dict[str, Any]:
    return json.loads(gzip.decompress(path.read_bytes()))


async def replay_file(path: Path, scenario: type, tools: Iterable[Tool], plugins: Iterable[Any] = ()) -> None:
    history = load_history(path)
    started = history["events"][0]["workflowExecutionStartedEventAttributes"]
    by_name = find_product_workflows() | {workflow._Definition.must_from_class(scenario).name: scenario}
    plugin = RescindPlugin(list({tool.name: tool for tool in tools}.values()), ledger="dbname=never_opened")
    replayer = Replayer(workflows=[by_name[started["workflowType"]["name"]]], plugins=[*plugins, plugin])
    with long_deadlock_limit():  # a replayer does not retry a task
        await replayer.replay_workflow(WorkflowHistory.from_json(started["workflowId"], history))


async def replay(patch: str) -> None:
    module = find_scenario_module(patch)
    scenario = module.SCENARIOS[patch] if module else ReachPatch
    await replay_file(FOLDER / f"{patch}.json.gz", scenario, [*TOOLS, *getattr(module, "TOOLS", ())])


async def replay_old_history(name: str, forced: Container[Patch] = ()) -> dict[Patch, bool]:
    """Return the first answer of each patch that was checked. A `forced` one is active, and needs no marker."""
    answers: dict[Patch, bool] = {}
    is_active = Patch.is_active

    def answer(patch: Patch, suffix: str = "") -> bool:
        result = patch in forced or is_active(patch, suffix)
        answers.setdefault(patch, result)
        return result

    module = OLD_SCENARIOS[name]
    scenario = module.SCENARIOS[name]
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setattr(Patch, "is_active", answer)
        await replay_file(
            before.FOLDER / f"{name}.json.gz", scenario.workflow, module.TOOLS, scenario.make_plugins()
        )
    return answers


def list_old_histories(patch: Patch) -> list[str]:
    """Return the names of the patch's scenarios. An ID that ends in a hyphen is a prefix."""
    pattern = patch.value + (r"\w+" if patch.value.endswith("-") else "")
    return [name for name in OLD_SCENARIOS if re.fullmatch(pattern, name.partition(".")[0])]


def test_every_patch_has_a_history() -> None:
    """For a new patch, add a scenario and run `python -m tests.compat.patches.record`. For a prefix, pass a full ID."""
    assert sorted({*find_product_patch_ids(), "rescind-exact-compensation-unpin_note"}) == RECORDED


@pytest.mark.parametrize("patch", RECORDED)
async def test_recorded_history_replays_for_each_patch(patch: str) -> None:
    await replay(patch)


@pytest.mark.parametrize("patch", Patch, ids=lambda patch: patch.name)
async def test_history_of_an_earlier_release_replays_through_the_old_branch(patch: Patch) -> None:
    """For a new patch, add a scenario to `before/` and run `python -m tests.compat.patches.record_before`."""
    names = list_old_histories(patch)
    assert names
    for name in names:
        assert (await replay_old_history(name)).get(patch) is False, name


def test_every_old_history_belongs_to_a_patch() -> None:
    recorded = {path.name.removesuffix(".json.gz") for path in before.FOLDER.glob("*.json.gz")}
    assert recorded == {name for patch in Patch for name in list_old_histories(patch)}


@pytest.mark.release
@pytest.mark.parametrize(
    ("name", "patch"), [(name, patch) for patch in Patch for name in list_old_histories(patch)]
)
async def test_skipping_the_old_branch_fails_replay(name: str, patch: Patch) -> None:
    """No marker is written, so only the branch's own commands can differ.

    The patches that only the new branch checks are forced too, because their old branches could hide the difference.
    """
    others = (await replay_old_history(name)).keys() - {patch}
    with pytest.raises((workflow.NondeterminismError, RuntimeError)):  # the second is a failed workflow task
        await replay_old_history(name, forced=set(Patch) - others)


async def test_settled_step_replays_without_its_lookup(monkeypatch: pytest.MonkeyPatch) -> None:
    scenario = find_scenario_module("rescind-settles-by-one-name")
    monkeypatch.delitem(UNDOABLE_ACTIVITIES, "lose_parcel")
    undoable(
        scenario.lose_parcel,
        undo=scenario.recall_parcel,
        creates=True,
        idempotent=False,
        undo_idempotent=True,
    )
    await replay("rescind-settles-by-one-name")


@pytest.mark.release
@pytest.mark.parametrize("patch", RECORDED)
async def test_renaming_a_patch_fails_replay(patch: str, monkeypatch: pytest.MonkeyPatch) -> None:
    patched, deprecate = workflow.patched, workflow.deprecate_patch
    monkeypatch.setattr(
        workflow, "deprecate_patch", lambda name: deprecate("renamed" if name == patch else name)
    )
    monkeypatch.setattr(workflow, "patched", lambda name: patched("renamed" if name == patch else name))
    with pytest.raises(workflow.NondeterminismError, match=patch):
        await replay(patch)


def test_sdk_calls_patched_only_in_the_list_of_patches() -> None:
    callers = [name for name, tree in parse_modules("rescind").items() if find_patch_calls(tree)]
    assert callers == ["rescind._core.saga._patches"]
