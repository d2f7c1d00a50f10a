"""A workflow acts on each outcome that the activity wrappers report. `rules/` has the cases of the wrappers."""

import asyncio
from types import SimpleNamespace

import pytest

from rescind import Outcome, SagaState
from rescind._core.worker.runtime import _runtime
from tests.rescind.adapters import converted
from tests.rescind.namespaces import define_task_queue
from tests.rescind.sagas import Sagas, eventually
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import World

task_queue = define_task_queue(workflows=[MakeThings], max_cached_workflows=0)


async def test_timed_out_step_continues_when_lookup_finds_effect(
    sagas: Sagas, world: World, monkeypatch
) -> None:
    """The provider acts and never responds. The test makes the call's timeout expire."""
    world.plan["make a"], limits, timeout = ["hang"], [], asyncio.timeout
    spy = {"timeout": lambda seconds: limits.append(timeout(seconds)) or limits[-1]}
    monkeypatch.setattr(_runtime, "asyncio", SimpleNamespace(**vars(asyncio) | spy))
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a", "b"]))
    await eventually(lambda: "a" in world.things)
    limits[-1].reschedule(0)
    assert await handle.result() == ["a", "b"]
    assert world.log == ["make a", "find a", "make b"]
    assert (await sagas.view(handle)).effects[0].found
    reported = (await handle.query("rescind_report"))["steps"]
    assert [step["recovered_by_lookup"] for step in reported] == [True, False]


async def test_huge_error_message_is_truncated(sagas: Sagas, world: World) -> None:
    world.plan["make a"] = ["refuse_at_length"] * 9
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"]))
    assert len((await sagas.failure(handle)).message) < 10_000
    assert world.log == ["make a"]
    assert await sagas.states(handle) == ["absent"]


async def test_error_without_a_message_is_reported_by_its_type(sagas: Sagas, world: World) -> None:
    world.plan["make a"] = ["refuse_in_silence"]
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"]))
    assert (await sagas.report(handle)).error == "TimeoutError"


async def test_step_that_is_always_throttled_is_absent(sagas: Sagas, world: World) -> None:
    world.plan["make b"] = ["not_now"] * 9
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a", "b"]))
    assert (await sagas.failure(handle)).type == "SagaUndone"
    assert world.log.count("make b") == 3
    assert await sagas.states(handle) == ["undone", "absent"]


async def test_lost_response_without_lookup_leaves_only_that_step_in_doubt(
    sagas: Sagas, world: World
) -> None:
    world.plan["make b"] = ["lose_reply"]
    handle = await sagas.start(
        MakeThings.run, Plan(world=world.name, things=["a", "b"], tool="toy.make_blind")
    )
    cause = await sagas.failure(handle)
    assert cause.type == "UndoIncomplete"
    assert "check with the provider whether make_blind#2 took effect" in cause.message
    assert world.log.count("make b") == 1
    assert list(world.things) == ["b"]
    assert await sagas.states(handle) == ["undone", "in_doubt"]
    assert (await sagas.view(handle)).state is SagaState.UNWINDING


async def test_invalid_result_fails_step_and_is_undone_via_lookup(sagas: Sagas, world: World) -> None:
    """One effect; the step fails, and is undone with the result that the lookup gives."""
    world.plan["make a"] = ["garbage"]
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"]))
    cause = await sagas.failure(handle)
    assert cause.type == "SagaUndone"
    assert "invalid result" in cause.message
    assert world.makes == {"a": 1}
    assert world.things == {}


async def test_oversized_result_fails_step_and_is_undone(sagas: Sagas, world: World) -> None:
    """One effect, a failure in words, and it is undone from the ledger."""
    world.plan["make a"] = ["huge"]
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"]))
    cause = await sagas.failure(handle)
    assert cause.type == "SagaUndone"
    assert "1.5 MB" in cause.message
    assert world.makes == {"a": 1}
    assert world.things == {}


async def test_oversized_request_is_rejected_before_scheduling(sagas: Sagas, world: World) -> None:
    """It is refused before anything is scheduled."""
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"], padding=1_600_000))
    assert "Pass a reference" in (await sagas.failure(handle)).message
    assert world.log == []


@pytest.mark.ci
async def test_request_and_result_that_fit_only_apart(sagas: Sagas, world: World) -> None:
    """No receipt is too large to be undone: it is built from the ledger."""
    world.plan["make a"] = ["large"]
    plan = Plan(world=world.name, things=["a"], padding=1_400_000, fail=True)
    handle = await sagas.start(MakeThings.run, plan)
    assert (await sagas.failure(handle)).type == "SagaUndone"
    assert world.things == {}


@pytest.mark.ci
async def test_results_that_are_too_large_together(sagas: Sagas, world: World) -> None:
    """Two that fit only apart don't stop the report: it goes without them, and the ledger has both."""
    world.plan["make a"], world.plan["make b"] = ["large"], ["large"]
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a", "b"], fail=True))
    report = await sagas.report(handle)
    assert [step.result for step in report.steps] == [None, None]
    assert world.things == {}
    assert all(len(str(effect.result)) > 1_400_000 for effect in (await sagas.view(handle)).effects)


async def test_no_op_retry_after_lost_response_is_still_undone(sagas: Sagas, world: World) -> None:
    """While an earlier attempt is unproven, a no-op does not count as one: the effect is undone."""
    world.plan["make a"] = ["lose_reply"]
    plan = Plan(world=world.name, things=["a"], fail=True, tool="toy.make_deduplicated")
    handle = await sagas.start(MakeThings.run, plan)
    report = await sagas.report(handle)
    assert report.outcome is Outcome.UNDONE
    assert world.things == {}
    assert (await sagas.view(handle)).state is SagaState.CLOSED


async def test_read_only_tool_fails_saga_after_exhausting_retries(sagas: Sagas, world: World) -> None:
    """The failure is that of any `Tool`, although the process also declares `undoable` activities."""
    assert converted.reserve_seat
    world.plan["count a"] = ["fail"] * 9
    handle = await sagas.start(
        MakeThings.run, Plan(world=world.name, things=["a"], tool="toy.count_in_thread")
    )
    assert "the provider is away" in (await sagas.failure(handle)).message
    assert world.log == ["count a"] * 3
