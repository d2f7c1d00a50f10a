"""The saga's decisions as tables of cases, without activities or a ledger."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
from temporalio.common import RetryPolicy
from temporalio.exceptions import ApplicationError, RetryState

from rescind import (
    Grade,
    Outcome,
    Record,
    RecordState,
    Restoration,
    Saga,
    SagaRefused,
    SagaTakenOver,
    StepFailed,
)
from rescind._core.approvals._decisions import NOT_APPROVED
from rescind._core.protocol._checkpoint import ChildSagaPosition, SagaCheckpoint
from rescind._core.protocol._payloads import OutstandingEffect, UndoOrder, build_undo_spec
from rescind._core.saga import _exit, _preconditions, _undo_reason, _unwind
from rescind._core.saga._block import SagaBlock
from rescind._core.saga._options import SagaOptions
from rescind._core.saga._outcome import is_retryable
from rescind._core.saga._phase import SagaProgress
from rescind._core.saga._registry import ensure_registry, owns_saga
from rescind._core.saga._rollback_state import SavepointScope
from rescind._core.saga._scheduling import make_activity_error
from rescind._core.saga._state import SagaContext
from rescind._core.saga._step import needs_undo, read_failed_attempt
from rescind._core.saga._system_workflows import _apply_undo_report, _mark_undo_interrupted
from rescind._core.saga._throttle import limit_concurrent_steps
from tests.rescind.saga.conftest import InWorkflow
from tests.rescind.toy_world import MAKE_THING, TELL_WORLD

FAILURE, CANCELLED, BUG = ApplicationError("no"), asyncio.CancelledError(), KeyError("a bug")
TAKEN_OVER = SagaTakenOver("by the sweeper")


def make_record(state: str = "applied", step: str = "a#1", **fields: Any) -> Record:
    defaults = {"seq": (1,), "tool": "t", "summary": "s", "reversal": build_undo_spec(MAKE_THING, ())}
    return Record(step=step, state=RecordState(state), **defaults | fields)


def make_context(*records: Record, earlier: SagaCheckpoint | None = None, **options: Any) -> SagaContext:
    """Return the context of an entered saga with these steps. Call it in a workflow."""
    context = SagaContext(earlier=earlier, options=SagaOptions(**options))
    context.steps.push_all(records)
    context.steps._numbers.update(record.step.partition("#")[0] for record in records)
    context.progress.enter_block()
    return context


def group(*errors: BaseException) -> BaseException:
    return BaseExceptionGroup("several", errors)


def is_refused(check: Callable[..., object], *args: Any) -> bool:
    with suppress(SagaRefused):
        check(*args)
        return False
    return True


@pytest.mark.parametrize("committed", [False, True])
async def test_block_unwinds_after_a_failure_but_not_after_a_bug_or_takeover(
    in_workflow: InWorkflow, committed: bool
) -> None:
    leave = _exit.ExitAction.LEAVE
    expected = {
        FAILURE: FAILURE,
        CANCELLED: CANCELLED,
        group(CANCELLED, group(FAILURE)): FAILURE,
        BUG: leave,
        group(FAILURE, BUG): leave,
        TAKEN_OVER: leave,
        group(FAILURE, TAKEN_OVER): leave,
        GeneratorExit(): leave,
    }
    found = await in_workflow(
        lambda: {error: _exit.classify_exit(error, committed=committed) for error in (*expected, None)}
    )
    without_error = found.pop(None)
    assert found == expected
    assert without_error is _exit.ExitAction.SEAL if committed else without_error.type == "NotCommitted"


async def test_only_a_bug_is_undone_in_the_background(in_workflow: InWorkflow) -> None:
    errors = [BUG, group(BUG, TAKEN_OVER), TAKEN_OVER]
    assert await in_workflow(lambda: list(map(_exit.should_undo_if_caught, errors))) == [True, False, False]


def throttled() -> SagaContext:
    context = make_context()
    context.throttle.waiting.append("a")
    return context


def with_abandoned_step(state: str) -> SagaContext:
    context = make_context(record := make_record(state))
    with suppress(TimeoutError), context.mark_running(record):
        raise TimeoutError
    return context


def with_open_savepoint() -> SagaContext:
    context = make_context()
    context.rollbacks.open_savepoint(SavepointScope(context.saga))
    return context


def with_progress(advance: Callable[[SagaProgress], None]) -> SagaContext:
    context = make_context()
    advance(context.progress)
    return context


ALL = {"step", "commit", "continue"}
BLOCKERS: dict[str, tuple[Callable[[], SagaContext], set[str]]] = {
    **{
        f"{state} step": (lambda state=state: make_context(make_record(state)), refused)
        for states, refused in (
            (("applied", "absent", "undone", "resolved"), set()),
            (("intended", "in_doubt", "undoing", "stuck"), {"commit", "continue"}),
        )
        for state in states
    },
    "running step": (lambda: make_context(make_record(running=True)), {"commit", "continue"}),
    "throttled step": (throttled, {"commit", "continue"}),
    "abandoned step": (lambda: with_abandoned_step("applied"), {"continue"}),
    "abandoned step without an effect": (lambda: with_abandoned_step("absent"), set()),
    "open savepoint": (with_open_savepoint, {"commit", "continue"}),
    "committed": (
        lambda: with_progress(lambda progress: progress.commit(is_final=False)),
        {"step", "continue"},
    ),
    "rolled back": (lambda: with_progress(SagaProgress.prepare_unwind), ALL),
    "stopped": (
        lambda: with_progress(lambda progress: progress.reject_further_steps("a rollback failed")),
        ALL,
    ),
    "never entered": (SagaContext, {"commit"}),
}


async def test_what_blocks_a_step_a_commit_and_continue_as_new(in_workflow: InWorkflow) -> None:
    checks = {
        "step": lambda context: _preconditions.require_open_saga(context, "a"),
        "commit": _preconditions.validate_commit,
        "continue": _preconditions.validate_continue_as_new,
    }

    def list_refused(context: SagaContext) -> set[str]:
        return {name for name, check in checks.items() if is_refused(check, context)}

    async def during_a_rollback() -> set[str]:
        async with (context := make_context()).undo_lock:
            return list_refused(context)

    found = await in_workflow(lambda: {case: list_refused(make()) for case, (make, _) in BLOCKERS.items()})
    assert found == {case: refused for case, (_, refused) in BLOCKERS.items()}
    assert await in_workflow(during_a_rollback) == {"commit", "continue"}


async def test_names_that_cannot_be_stored_or_would_collide_are_rejected(in_workflow: InWorkflow) -> None:
    def check() -> None:
        for name in ("a\0b", "caf\ud83d", "x" * 3_000, "Child#1/a"):
            assert is_refused(_preconditions.validate_step_name, make_context(), name)
        for name in ("x" * 2_000, "a#1", "a/b"):
            assert not is_refused(_preconditions.validate_step_name, make_context(), name)
        assert all(is_refused(_preconditions.parse_saga_key, key) for key in ("", 1.5, object()))
        assert all(is_refused(_preconditions.validate_child_id, each) for each in ("caf\ud83d", "x" * 1_001))

    await in_workflow(check)


async def test_steps_continue_the_numbers_and_positions_of_earlier_runs(in_workflow: InWorkflow) -> None:
    """In a child saga, both are nested in those of the parent's step, and the epoch is the root's."""
    under = ChildSagaPosition(saga="root/run", epoch=3, step="Child#2", seq=(4,))

    def add_steps() -> list[Any]:
        context = make_context(earlier=SagaCheckpoint(steps=2, numbers={"a": 2}, under=under))
        context.make_read_only_ref("a", "t")
        for name in "ab":
            context.steps.push(context.steps.make_record(name, "t", "s"))
        return [(ref.key, ref.seq, ref.epoch) for ref in map(context.make_step_ref, context.steps.records)]

    assert await in_workflow(add_steps) == [
        ("root/run/Child#2/a#4", (4, 3), 3),
        ("root/run/Child#2/b#1", (4, 4), 3),
    ]


@pytest.mark.parametrize(
    ("record", "in_unwind", "in_savepoint"),
    [
        (make_record("applied"), True, True),
        (make_record("undoing"), True, True),
        (make_record("applied", changed=False), False, True),
        (make_record("applied", changed=False, reversal=build_undo_spec(TELL_WORLD, ())), False, False),
        (make_record("stuck"), True, True),
        (make_record("stuck", undoings=1), False, False),
        *(
            (make_record(state), False, False)
            for state in ("intended", "in_doubt", "absent", "undone", "resolved")
        ),
    ],
)
def test_which_steps_are_compensated(record: Record, in_unwind: bool, in_savepoint: bool) -> None:
    assert (needs_undo(record, whole=True), needs_undo(record, whole=False)) == (in_unwind, in_savepoint)


@pytest.mark.parametrize(
    ("details", "state"),
    [([{"state": "absent"}], "absent"), ([], None), (["absent"], None), ([{"state": 1}], None)],
)
def test_only_a_recorded_state_settles_a_failed_attempt(details: list[Any], state: str | None) -> None:
    error = make_activity_error("a", "failed", RetryState.TIMEOUT)
    assert read_failed_attempt(error).state is None
    error.__cause__ = ApplicationError("no", *details)
    assert read_failed_attempt(error).state == state


async def test_unwind_is_clean_only_if_no_step_may_remain(in_workflow: InWorkflow) -> None:
    """That includes the steps of earlier runs, and those of an undo workflow that ended without a report."""

    def get_outcome(context: SagaContext) -> str:
        return _unwind._build_unwind_report(context, FAILURE).outcome

    def check() -> None:
        clean = {state for state in RecordState if get_outcome(make_context(make_record(state))) == "undone"}
        assert clean == {"absent", "undone", "resolved"}
        assert get_outcome(make_context(make_record(changed=False))) == "undone"
        continued = make_context(earlier=SagaCheckpoint(steps=1, numbers={"a": 1}))
        assert get_outcome(continued) == "incomplete"
        _mark_undo_interrupted(continued)
        assert get_outcome(continued) == "incomplete"
        assert _unwind._determine_outcome(make_context(), CANCELLED) == "undone", "only a task was cancelled"

    await in_workflow(check)


async def test_report_keeps_the_grades_of_earlier_runs(in_workflow: InWorkflow) -> None:
    record = make_record("undone", restoration=Restoration.exact())
    context = await in_workflow(
        lambda: make_context(record, earlier=SagaCheckpoint(grades=(Grade.UNVERIFIED,)))
    )
    assert (
        set(context.steps.list_grades())
        == set(context.make_checkpoint().grades)
        == {Grade.EXACT, Grade.UNVERIFIED}
    )


async def test_ledger_overrules_the_records_when_an_unwind_begins(in_workflow: InWorkflow) -> None:
    """It knows about attempts and runs of which the workflow has not heard."""
    records = [make_record("absent", "a#1"), make_record("applied", "b#1", changed=False)]
    records += [make_record("applied", "c#1", changed=False), make_record("applied", "d#1")]
    context = await in_workflow(lambda: make_context(*records))
    effect = {"seq": (1,), "tool": "t", "state": RecordState.APPLIED, "changed": True, "reversal": None}
    _unwind._merge_outstanding_effects(context, [OutstandingEffect(step=f"{n}#1", **effect) for n in "abz"])
    assert {each.step: (each.state, each.changed) for each in context.steps.records} == {
        **dict.fromkeys(("a#1", "b#1", "d#1", "z#1"), ("applied", True)),
        "c#1": ("undone", False),
    }


async def test_compensations_learn_why_they_run_without_the_secrets(in_workflow: InWorkflow) -> None:
    def describe(error: BaseException) -> tuple[str, str | None, bool]:
        context = make_context()
        context.steps.add_read_only_secrets({"hunter2-secret"})
        reason = _undo_reason.describe_undo_reason(context, error)
        return reason.kind, reason.step, "hunter2" in reason.message

    errors = [
        StepFailed("hunter2-secret", step="a#1", absent=True),
        ApplicationError("", type="RolledBack"),
        CANCELLED,
    ]
    assert await in_workflow(lambda: list(map(describe, errors))) == [
        ("failed", "a#1", False),
        ("rolled_back", None, False),
        ("cancelled", None, False),
    ]


@pytest.mark.parametrize(
    ("concurrent", "paths", "fails", "expected"),
    [
        (("a#1",), ("y/",), False, ["start b", "start a", "end b", "end a"]),
        (("a#1",), ("x/1/",), False, ["start b", "end b", "start a", "end a"]),
        ((), ("y/",), False, ["start b", "end b", "start a", "end a"]),
        (None, (), False, ["start b", "end b", "start a", "end a"]),
        ((), ("y/",), True, ["start b"]),
    ],
    ids=["independent", "shared resource", "sequential", "unknown order", "takeover"],
)
async def test_only_independent_steps_are_undone_concurrently(
    concurrent: tuple[str, ...] | None, paths: tuple[str, ...], fails: bool, expected: list[str]
) -> None:
    log = []

    async def undo(record: Record) -> None:
        log.append(f"start {record.step[0]}")
        await asyncio.sleep(0)
        if fails:
            raise SagaTakenOver("by the sweeper")
        log.append(f"end {record.step[0]}")

    first = make_record(undo_order=UndoOrder(concurrent_steps=(), paths=("x/",)))
    order = None if concurrent is None else UndoOrder(concurrent_steps=concurrent, paths=paths)
    undone = _unwind._undo_concurrently([make_record(step="b#1", undo_order=order), first], undo)
    [error] = await asyncio.gather(undone, return_exceptions=True)
    assert (log, isinstance(error, SagaTakenOver)) == (expected, fails)


async def test_only_running_steps_count_as_concurrent(in_workflow: InWorkflow) -> None:
    ended, running, new = (make_record(step=f"{name}#1") for name in "abc")
    context = await in_workflow(lambda: make_context(parallel_undo=True))
    with context.mark_running(ended):
        pass
    with context.mark_running(running), context.mark_running(new):
        assert context.list_concurrent_steps(new) == ("b#1",)
        context.options = SagaOptions(parallel_undo=False)
        assert context.list_concurrent_steps(new) is None
    assert len(limit_concurrent_steps(map(str, range(99)))) == 31
    assert limit_concurrent_steps(["a", "x" * 1_000, "b"]) == ("a",)


async def test_undo_workflows_report_replaces_the_records(in_workflow: InWorkflow) -> None:
    """A step in doubt that the ledger has lost is not in that report, and must stay."""

    def apply() -> dict[str, str]:
        context = make_context(
            make_record(step="a#1"), make_record(step="b#1"), make_record("in_doubt", "c#1")
        )
        undone = make_context(make_record("undone", "a#1"), make_record("stuck", "b#1"))
        _apply_undo_report(context, undone.build_report(Outcome.INCOMPLETE))
        return {record.step: record.state for record in context.steps.records}

    assert await in_workflow(apply) == {"a#1": "undone", "b#1": "stuck", "c#1": "in_doubt"}


async def test_workflow_is_retried_unless_the_error_is_final_or_an_approval_was_denied(
    in_workflow: InWorkflow,
) -> None:
    failed, denied = (StepFailed("no", step="a#1", absent=True) for _ in range(2))
    denied.__cause__ = ApplicationError("no", type=NOT_APPROVED)
    final = [
        denied,
        CANCELLED,
        ApplicationError("no", non_retryable=True),
        ApplicationError("no", type="Listed"),
    ]
    policy = RetryPolicy(maximum_attempts=2, non_retryable_error_types=["Listed"])
    retried = await in_workflow(
        lambda: list(filter(is_retryable, [FAILURE, failed, *final])), retry_policy=policy
    )
    assert retried == [FAILURE, failed]


async def test_run_owns_a_saga_only_while_it_will_still_end_it(in_workflow: InWorkflow) -> None:
    """The sweeper undoes the others."""

    def check() -> None:
        registry = ensure_registry()
        for block in (SagaBlock(make_context()), keyed := SagaBlock(registry.make_keyed_context("k"))):
            assert not owns_saga(block.context.saga)
            registry.add(block)
            assert owns_saga(block.context.saga)
        saga = keyed.context.saga
        assert not any(
            map(owns_saga, (saga.replace("~", "@retry~"), saga.replace("/", "/other"), f"{saga}2"))
        )
        with keyed._ending():
            pass
        assert not owns_saga(saga)
        with registry.hold_saga(saga, "a#1"):
            assert owns_saga(saga)
        assert not owns_saga(saga)

    await in_workflow(check)


def test_text_does_not_turn_on_parallel_undo() -> None:
    with pytest.raises(TypeError, match="parallel_undo"):
        Saga(parallel_undo="false")
