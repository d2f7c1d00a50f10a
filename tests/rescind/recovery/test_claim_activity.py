"""When an undo may claim a saga, and which steps it then lists."""

from datetime import UTC, datetime
from typing import Any

import pytest
from temporalio.exceptions import ApplicationError

from rescind._core.contract._sentences import SWEEPER_NAME
from rescind._core.ledger._recovery import Extent
from rescind._core.ledger._results import EffectAddress
from rescind._core.protocol._report import StepCounts, count_by_status
from rescind._core.recovery._payloads import CLAIM_SAGA_ACTIVITY, ClaimSagaResult
from rescind._core.recovery._undo_workflow import undo_approval_digest
from rescind._core.temporal_reads import _workflow_status
from rescind.recovery import UndoSagaInput, undo_id
from tests.rescind.recovery.staged import INSTANT, LONG, QUEUE, UNSERVED_QUEUE, Stage, StagedSaga
from tests.rescind.toy_world import MAKE_DEAR, MAKE_THING, SHOUT

WHOLE, SECOND = {"committed": True}, {"steps": ("step#2",)}


def build_input(saga: StagedSaga, **fields: Any) -> UndoSagaInput:
    defaults = {"who": "anna", "why": "regretted", "task_queue": UNSERVED_QUEUE}
    return UndoSagaInput(saga=saga.name, **defaults | fields)


async def claim(stage: Stage, saga: StagedSaga, **fields: Any) -> ClaimSagaResult:
    return await stage.call(CLAIM_SAGA_ACTIVITY, build_input(saga, **fields))


@pytest.mark.parametrize(
    ("state", "owner", "fields", "reason"),
    [
        ("open", "running", WHOLE, "the workflow is running"),
        ("sealed", "running", WHOLE, "the workflow is running"),
        ("unwinding", "continued", WHOLE, "the workflow is running"),
        ("committed", "completed", {}, "committed"),
        ("committed", "terminated", {"who": SWEEPER_NAME}, "committed"),
        ("open", "terminated", SECOND, "committed"),
        ("committed", "completed", {"steps": ("step#1", "step#3")}, "has no step step#3"),
        ("committed", "completed", WHOLE | {"epoch": 0}, "no undo of these steps has begun"),
        ("open", "running", {"epoch": 0}, "no undo of these steps has begun"),
    ],
    ids=str,
)
async def test_rejected_undo_claims_nothing(stage: Stage, state, owner, fields, reason) -> None:
    saga = await stage.add("applied applied", state, owner)

    rejection = await stage.get_rejection(CLAIM_SAGA_ACTIVITY, build_input(saga, **fields))

    assert rejection.startswith("UndoRefused")
    assert reason in rejection
    assert await stage.read(saga) == f"{state} 0: applied applied"


@pytest.mark.parametrize(
    ("steps", "state", "owner", "fields", "to_undo", "after"),
    [
        ("applied intended", "open", "failed", {}, "1 2", "unwinding 1: applied intended"),
        ("no_op absent undone applied", "open", "gone", {}, "4", "unwinding 1: undone absent undone applied"),
        ("applied applied", "sealed", "terminated", {}, "1 2", "unwinding 1: applied applied"),
        ("applied applied", "committed", "running", WHOLE, "1 2", "unwinding 1: applied applied"),
        ("no_op applied applied", "sealed", "completed", SECOND, "2", "committed 1: applied applied applied"),
        ("undone", "unwinding", "failed", WHOLE, "", "closed 0: undone"),
    ],
    ids=str,
)
async def test_claim_lists_the_outstanding_steps(
    stage: Stage, steps, state, owner, fields, to_undo, after
) -> None:
    saga = await stage.add(steps, state, owner)

    result = await claim(stage, saga, **fields)

    assert result.steps_to_undo == [f"step#{number}" for number in to_undo.split()]
    assert (result.epoch, result.more, await stage.read(saga)) == (1 if to_undo else None, False, after)


async def test_saga_that_commits_before_its_workflow_is_described_is_not_claimed(stage, monkeypatch) -> None:
    saga, describe = await stage.add(owner="completed"), _workflow_status.describe_owner_workflow

    async def seal_and_describe(*arguments: Any) -> Any:
        await stage.seal(saga)
        return await describe(*arguments)

    monkeypatch.setattr(_workflow_status, "describe_owner_workflow", seal_and_describe)

    assert "committed" in await stage.get_rejection(CLAIM_SAGA_ACTIVITY, build_input(saga))
    assert await stage.read(saga) == "committed 0: applied"


@pytest.mark.parametrize(
    ("state", "owner", "fields", "is_decision"),
    [
        ("open", "terminated", {}, False),
        ("sealed", "terminated", {}, False),
        ("sealed", "gone", {}, True),
        ("open", "terminated", {"who": "anna"}, True),
        ("open", "terminated", WHOLE, True),
        ("open", "terminated", {"let_stand": ("step#1",)}, True),
        ("committed", "completed", SECOND, True),
    ],
    ids=str,
)
async def test_undo_is_automatic_only_if_the_sweeper_would_start_it(
    stage, state, owner, fields, is_decision
) -> None:
    """Any other undo has a requester, whose identity a worker with an operator policy verifies."""
    saga = await stage.add("applied applied", state, owner)

    result = await claim(stage, saga, **{"who": SWEEPER_NAME} | fields)

    assert (result.requester is not None) is is_decision


@pytest.mark.parametrize("queue", [QUEUE, "another"])
@pytest.mark.parametrize(
    ("tool", "state", "fields", "count"),
    [
        (MAKE_DEAR, "committed", WHOLE, 2),
        (MAKE_DEAR, "committed", SECOND, 1),
        (MAKE_DEAR, "open", WHOLE, 0),
        (MAKE_THING, "committed", WHOLE, 0),
        (SHOUT, "committed", WHOLE | {"let_stand": (SHOUT.name,)}, 0),
    ],
)
async def test_only_committed_critical_steps_need_approval(
    stage: Stage, queue, tool, state, fields, count
) -> None:
    """The risk of a step on another task queue comes from the ledger."""
    saga = await stage.add("applied applied no_op", state, "gone", tool=tool, queue=queue)

    result = await claim(stage, saga, **fields)

    assert (len(result.critical), result.epoch) == (count, None if count else 1)
    assert (await stage.ledger.show(saga.id)).epoch == (0 if count else 1)


@pytest.mark.parametrize(
    ("state", "has_pivot", "fields", "is_refused"),
    [
        ("committed", False, WHOLE, True),
        ("committed", False, WHOLE | {"let_stand": ("step#1",)}, True),
        ("committed", False, SECOND, False),
        ("sealed", False, WHOLE, True),
        ("open", True, {}, True),
        ("open", True, {"let_stand": (SHOUT.name,)}, False),
        ("open", False, {}, False),
    ],
    ids=str,
)
async def test_undo_of_a_kept_saga_must_name_its_irreversible_steps(
    stage: Stage, state, has_pivot, fields, is_refused
) -> None:
    saga = await stage.add("applied applied", state, "gone", tool=SHOUT)
    if has_pivot:
        await stage.ledger.restore_pivot(saga.at(1))

    if is_refused:
        assert "step#2" in await stage.get_rejection(CLAIM_SAGA_ACTIVITY, build_input(saga, **fields))
    else:
        await claim(stage, saga, **fields)
    assert (await stage.ledger.show(saga.id)).epoch == (0 if is_refused else 1)


def test_approval_is_bound_to_the_whole_request() -> None:
    params = UndoSagaInput(saga="order/run", who="anna", why="regretted")
    changes = ({}, {"saga": "other/run"}, {"who": "ben"}, {"why": "wrong"}, SECOND)
    digests = {undo_approval_digest(params.model_copy(update=change), ["a"]) for change in changes}

    assert len({*digests, undo_approval_digest(params, ["a", "b"])}) == len(changes) + 1


async def test_partial_undo_that_has_begun_is_resumed_without_approval_or_window(stage: Stage) -> None:
    saga = await stage.add("applied applied", "committed", tool=MAKE_DEAR)
    await stage.ledger.claim(saga.id, 0, undo_id(saga.name), Extent.PART, part=[saga.at(2).key])
    assert (await claim(stage, saga, steps=("step#1", "step#2"))).epoch is None
    stage.register(MAKE_DEAR.model_copy(update={"undo_within": INSTANT}))

    result = await claim(stage, saga, who=SWEEPER_NAME, **SECOND)

    assert (result.epoch, result.steps_to_undo, result.requester) == (2, ["step#2"], None)


@pytest.mark.parametrize(
    ("steps", "state", "stored", "current", "queue", "is_expired"),
    [
        ("applied", "committed", None, INSTANT, QUEUE, True),
        ("applied", "committed", INSTANT, LONG, QUEUE, False),
        ("applied", "committed", INSTANT, LONG, "another", True),
        ("applied", "open", INSTANT, INSTANT, QUEUE, False),
        ("no_op", "committed", INSTANT, INSTANT, QUEUE, False),
    ],
)
async def test_undo_window_starts_at_the_seal(
    stage: Stage, steps, state, stored, current, queue, is_expired
) -> None:
    """The worker's own tool overrides the stored window, unless the step ran on another task queue."""
    saga = await stage.add(
        steps, state, "gone", tool=MAKE_THING.model_copy(update={"undo_within": stored}), queue=queue
    )
    stage.register(MAKE_THING.model_copy(update={"undo_within": current}))

    if is_expired:
        assert "window" in await stage.get_rejection(CLAIM_SAGA_ACTIVITY, build_input(saga, **WHOLE))
    else:
        assert (await claim(stage, saga, **WHOLE)).epoch == 1


async def test_undo_that_another_saga_blocks_is_retried_and_then_rejected(stage: Stage) -> None:
    saga, holder = await stage.add(), await stage.add(owner="running")
    await stage.ledger.acquire(saga.at(2), [f"stock/{stage.prefix}"])
    await stage.seal(saga)
    await stage.ledger.promote(saga.id)
    await stage.ledger.acquire(holder.at(2), [f"stock/{stage.prefix}"])

    with pytest.raises(ApplicationError) as waiting:
        await claim(stage, saga, **WHOLE)
    rejection = await stage.get_rejection(
        CLAIM_SAGA_ACTIVITY, build_input(saga, **WHOLE), scheduled_time=datetime.now(UTC) - LONG
    )

    assert (waiting.value.non_retryable, rejection.partition(":")[0]) == (False, "UndoRefused")
    assert await stage.read(saga) == "committed 0: applied"


async def test_continued_undo_stops_after_a_takeover(stage: Stage) -> None:
    saga = await stage.add()
    await claim(stage, saga)
    await stage.ledger.claim(saga.id, 1, "another undo")

    assert (await stage.get_rejection(CLAIM_SAGA_ACTIVITY, build_input(saga, epoch=1))).startswith(
        "SagaTakenOver"
    )


async def test_claim_names_the_steps_queue_and_the_calls_without_an_undo(stage: Stage) -> None:
    saga = await stage.add("applied", "sealed", "completed", queue="another")

    result = await claim(stage, saga, task_queue=QUEUE, **WHOLE)

    assert (result.records[0].reversal.queue, result.beside) == ("another", ["mail"])


async def test_closed_saga_is_not_claimed_and_keeps_its_calls_without_an_undo(stage: Stage) -> None:
    saga = await stage.add("no_op", "unwinding")
    await stage.ledger.report(saga.id, 0, {"saga": saga.name, "outcome": "undone", "beside": ["sms"]})

    result = await claim(stage, saga, **WHOLE)

    assert (result.epoch, result.beside) == (None, ["sms"])


@pytest.mark.parametrize(
    ("positions", "steps", "expected"),
    [
        pytest.param((1, 2, 3, 4, 4, 5), None, ["def", "bc", "a"], id="a tie in the first page"),
        pytest.param((1, 2, 2, 3, 4, 5), None, ["ef", "bcd", "a"], id="a tie in a middle page"),
        pytest.param((1, 1, 1, 1, 2, 3), None, ["ef", "abcd"], id="a tie in the last page"),
        pytest.param((1, 2, 3, 4, 5, 6), tuple("fbea"), ["ef", "ab"], id="steps requested out of order"),
    ],
)
async def test_pages_skip_no_step(stage: Stage, positions, steps, expected: list[str]) -> None:
    saga, pages = await stage.add("", owner="gone"), list[str]()
    for step, position in zip("abcdef", positions, strict=True):
        await stage.add_step(saga, EffectAddress(saga.id, 0, f"{saga.name}/{step}", (position,)))
    await stage.ledger.unwind(saga.id, 0)
    fields = {"steps": steps, "epoch": 0, "has_parent": True, "page": 2}

    for _ in expected:
        page = await claim(stage, saga, **fields)
        pages.append("".join(sorted(page.steps_to_undo)))
        assert page.more is (len(pages) < len(expected))
        assert count_by_status(page.records).standing + page.unlisted_counts.standing == len(
            steps or positions
        )
        below = min(record.seq for record in page.records if record.step in page.steps_to_undo)
        fields |= {"below": below, "counts": StepCounts(steps=6, standing=6)}

    assert pages == expected
