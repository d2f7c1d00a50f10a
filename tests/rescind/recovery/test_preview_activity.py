"""The dry run of an undo: what it expects of each step, and which steps depend on another."""

from dataclasses import dataclass

import pytest
from pydantic import JsonValue

from rescind._core.ledger._results import StepIsolation
from rescind._core.recovery import _preview_workflow as previews
from rescind._core.recovery._preview_activity import find_step_and_dependents
from tests.rescind.recovery.staged import INSTANT, Stage, StagedSaga
from tests.rescind.toy_world import MAKE_BLIND, MAKE_DEAR, MAKE_THING, TELL_WORLD

pytestmark = pytest.mark.ci


async def preview(stage: Stage, saga: StagedSaga, step: str | None = None) -> previews.SagaUndoPreview:
    """Run the activities of a preview, and check that they change nothing."""
    before = await stage.ledger.show(saga.id), dict(stage.world.things)
    result = await stage.call(
        previews.PREVIEW_UNDO_ACTIVITY, previews.PreviewUndoInput(saga=saga.name, step=step)
    )
    for check in result.checks:
        known = result.steps[check.index]
        address = {"saga": saga.name, "epoch": 0, "step": known.step, "seq": check.seq, "tool": known.tool}
        params = previews.PreviewStepInput(**address, preview=known, run_lookup=check.run_lookup)
        result.steps[check.index] = await stage.call(previews.PREVIEW_STEP_ACTIVITY, params)
    assert (await stage.ledger.show(saga.id), stage.world.things) == before
    return result


@pytest.mark.parametrize(
    ("steps", "state", "owner", "step", "reason"),
    [
        ("applied", "open", "running", None, "cancel it"),
        ("undone", "open", "running", None, "cancel it"),
        ("applied", "committed", "running", None, "would keep its final commit"),
        ("applied", "sealed", "terminated", "step#1", "only a committed saga"),
    ],
)
async def test_preview_says_why_the_undo_would_be_rejected(stage, steps, state, owner, step, reason) -> None:
    assert reason in (await preview(stage, await stage.add(steps, state, owner), step)).refused
    assert stage.world.log == []


async def test_preview_rejects_an_expired_window_and_an_unknown_step(stage: Stage) -> None:
    saga = await stage.add("applied", "committed")
    stage.register(MAKE_THING.model_copy(update={"undo_within": INSTANT}))
    unknown = previews.PreviewUndoInput(saga=saga.name, step="step#2")

    assert "window has expired" in (await preview(stage, saga)).refused
    assert (await stage.get_rejection(previews.PREVIEW_UNDO_ACTIVITY, unknown)).startswith("NoSuchStep")


async def test_preview_lists_the_outstanding_steps_newest_first(stage: Stage) -> None:
    saga = await stage.add("applied no_op undone applied", "sealed", "completed")
    undone = await stage.add("undone", "unwinding")

    whole, part = await preview(stage, saga), await preview(stage, saga, "step#4")

    assert ([step.step for step in whole.steps], whole.already) == (["step#4", "step#1"], None)
    assert ([step.step for step in part.steps], part.untouched) == (["step#4"], ["step#1", "step#2"])
    assert (whole.refused, part.refused) == (None, None)
    assert (await preview(stage, undone)).already.outcome == "undone"


@pytest.mark.parametrize(
    ("tool", "kind", "expected"),
    [
        (MAKE_THING, "applied", "would_be_clean is_checked"),
        (MAKE_BLIND, "applied", "would_be_clean"),
        (MAKE_DEAR, "applied", "would_be_clean needs_approval is_checked"),
        (TELL_WORLD, "applied", "left stays"),
        (MAKE_BLIND, "in_doubt", "left"),
        (MAKE_BLIND.model_copy(update={"name": "toy.unregistered"}), "applied", "left"),
        (MAKE_BLIND.model_copy(update={"version": 7}), "applied", "left"),
    ],
)
async def test_preview_is_clean_only_if_every_step_can_be_undone(stage: Stage, tool, kind, expected) -> None:
    result = await preview(
        stage, await stage.add(kind, "committed" if kind == "applied" else "open", "gone", tool=tool)
    )

    facts = [name for name in ("would_be_clean", "needs_approval") if getattr(result, name)]
    facts += [name for name in ("is_checked", "left", "stays") if getattr(result.steps[0], name)]
    assert facts == expected.split()


@pytest.mark.parametrize("failure", ["fail", "lose_reply"])
async def test_step_whose_lookup_fails_is_not_checked(stage: Stage, failure) -> None:
    stage.world.plan["find thing-1"] = [failure]

    [step] = (await preview(stage, await stage.add())).steps

    assert (step.is_checked, "inconclusive" in step.found) == (False, True)


async def test_preview_warns_that_an_effect_which_is_gone_will_be_compensated(stage: Stage) -> None:
    saga = await stage.add()
    stage.world.things.clear()

    [step] = (await preview(stage, saga)).steps

    assert "will run anyway" in step.found


async def test_preview_expects_a_conflict_after_a_change_or_another_sagas_step(stage: Stage) -> None:
    changed, overwritten, other = [await stage.add("", owner="gone") for _ in range(3)]
    await stage.add_step(changed, changed.at(1), note="as it was")
    for saga in (overwritten, other):
        isolation = StepIsolation((f"stock/{stage.prefix}",), detects_conflicts=True)
        await stage.add_step(saga, saga.at(2), tool=MAKE_BLIND, isolation=isolation)

    results = [await preview(stage, saga) for saga in (changed, overwritten, other)]

    assert [result.would_be_clean for result in results] == [False, False, True]
    assert [result.steps[0].conflict_saga for result in results] == [None, other.name, None]


@dataclass(frozen=True)
class Done:
    """A step as it is known to the ledger."""

    key: str
    request: JsonValue
    result: JsonValue


BRANCH = Done(
    "branch", {"branch": "env/x", "remote": "app"}, {"branch": "env/x", "commit": "4f16223a", "n": 1}
)
BUCKET = Done("bucket", {"bucket": "env-x"}, {"bucket": "env-x", "region": "eu"})
OBJECT = Done("object", {"bucket": "env-x", "key": "readme"}, {"etag": "9a7b"})
DEPLOY = Done("deploy", {"image": "app@4f16223a"}, {"url": "https://x.example/7100"})
NOTICE = Done("notice", {"text": "It is at https://x.example/7100, have a look"}, {"id": 88123})
LATER = Done("later", {"thread": [{"id": 88123}]}, {})
SAGA = [BRANCH, BUCKET, OBJECT, DEPLOY, NOTICE, LATER]


@pytest.mark.parametrize(
    ("step", "found"),
    [
        ("branch", ["branch", "deploy", "notice", "later"]),
        ("bucket", ["bucket", "object"]),
        ("object", ["object"]),
        ("deploy", ["deploy", "notice", "later"]),
        ("later", ["later"]),
    ],
)
def test_dependents_are_found_transitively_by_result_values(step: str, found: list[str]) -> None:
    """Those that name a value of its result are found, and those that name a value of theirs."""
    assert find_step_and_dependents(SAGA, step) == found


def test_values_that_point_at_nothing() -> None:
    """Short strings, small numbers, truth values and what was known before the step bind nothing."""
    first = Done("first", {"world": "production"}, {"id": 17})
    second = Done(
        "second", {"name": "b"}, {"world": "production", "ok": True, "size": 17, "unit": "kB", "no": None}
    )
    third = Done("third", {"world": "production", "size": 17, "unit": "kB", "ok": True, "also": "True"}, {})
    assert find_step_and_dependents([first, second, third], "second") == ["second"]


def test_part_of_a_longer_word() -> None:
    """A value inside of another word does not count: env-x is not env-x2."""
    other = Done("other", {"bucket": "env-x2", "path": "my-env-x"}, {})
    assert find_step_and_dependents([BUCKET, other], "bucket") == ["bucket"]
