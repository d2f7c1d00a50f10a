"""Seals a committed saga, without letting the ledger get ahead of the workflow's history."""

from __future__ import annotations

import asyncio

from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError

from rescind._temporal_compat import has_runnable_tasks
from rescind.contract._errors import SagaRefused, get_failure_type, raise_if_taken_over
from rescind.protocol._keys import seal_digest
from rescind.protocol._payloads import SealInput
from rescind.protocol._report import sort_newest_first
from rescind.protocol._saga_activities import FIND_UNCLAIMED_STEPS_ACTIVITY, SEAL_ACTIVITY
from rescind.saga import _step_activities
from rescind.saga._local_activities import are_quick_steps_enabled
from rescind.saga._start_activity import start_internal_activity
from rescind.saga._state import SagaContext
from rescind.saga._unwind import make_record_from_effect, undo_step


async def seal_saga(context: SagaContext) -> BaseException | None:
    """Seal the saga: the ledger verifies its applied steps and accepts no more. If that fails, return the error.

    A child saga is sealed with its root.
    """
    if dropped := await find_dropped_steps(context):
        return SagaRefused(
            f"the saga can't be committed: {', '.join(dropped)} was started but not awaited, and has not run. Await "
            "every step before `saga.commit()`"
        )
    if context.parent is not None:
        context.set_headline("done, as a child saga")
        return None
    was_cancelled = workflow.cancellation_reason() is not None
    context.has_recorded_seal = must_record_before_seal(context)
    if not context.has_recorded_seal:
        await context.local_activities.end_task_if_required()
    # A cancellation that was sent during quick steps arrives only with the seal's result, and must still win.
    is_provisional = context.has_recorded_seal and (context.local_activities.was_used or not context.final)
    final = context.final and not is_provisional
    error = await _run_seal(context, "seal", final=final)
    if error and await _undo_unclaimed_steps(context, error):
        error = await _run_seal(context, "seal-2", final=final)
    if error or not is_provisional:
        return error
    if not was_cancelled and workflow.cancellation_reason() is not None:
        return asyncio.CancelledError(workflow.cancellation_reason())
    return context.abort_cause or (await _run_seal(context, "commit", final=True) if context.final else None)


def must_record_before_seal(context: SagaContext) -> bool:
    """Return whether the seal must be a regular activity, which runs only once the history has the decision.

    A local seal saves a workflow task, but Temporal can discard the task in which it ran. That is harmless only if the
    seal can still be undone, every step is in the history, and no new event can send a repeated task elsewhere.
    """
    if context.key:
        return True
    is_needed = context.final or context.local_activities.was_used or context.can_receive_events()
    # On replay only the marker counts, so that adding or removing a handler stays a compatible change.
    return (is_needed or workflow.unsafe.is_replaying()) and workflow.patched("rescind-records-before-seal")


async def _run_seal(context: SagaContext, activity_id: str, *, final: bool) -> Exception | None:
    keys = context.get_applied_keys()
    context.set_headline("done")
    params = SealInput(
        saga=context.saga,
        epoch=context.epoch,
        digest=seal_digest(keys),
        table=context.render_table("done"),
        final=final,
        untracked_calls=tuple(context.untracked_calls) if context.key and final else (),
    )
    context.closed = True
    summary = f"done: {len(keys)} steps applied"
    try:
        if context.has_recorded_seal:
            await start_internal_activity(SEAL_ACTIVITY, params, activity_id, summary)
        else:
            await _step_activities.start_seal_activity(params, summary)
    # A local activity's failure is not wrapped in an ActivityError.
    except (ActivityError, ApplicationError) as error:
        raise_if_taken_over(error)
        cause = error.cause if context.has_recorded_seal else None
        return cause if isinstance(cause, ApplicationError) else error
    return None


async def _undo_unclaimed_steps(context: SagaContext, error: Exception) -> bool:
    """Undo the quick steps of a discarded workflow task that this run did not repeat. Return whether there were any."""
    is_possible = get_failure_type(error) == "SealRefused" and are_quick_steps_enabled()
    if not is_possible or not workflow.patched("rescind-undoes-unclaimed-quick-steps"):
        return False
    summary = "find the steps of a discarded workflow task"
    unclaimed = await start_internal_activity(
        FIND_UNCLAIMED_STEPS_ACTIVITY, context.make_unwind_input(), "unclaimed", summary
    )
    known = {record.step for record in context.records}
    origin = "from a discarded workflow task"
    records = [
        make_record_from_effect(effect, origin) for effect in unclaimed.standing if effect.step not in known
    ]
    context.records += records
    for record in sort_newest_first(records):
        await undo_step(context, record, whole=False)
    return bool(records)


async def find_dropped_steps(context: SagaContext) -> list[str]:
    """Return the steps that were started in the block, but that the commit or continue-as-new has overtaken.

    Call it once per saga and run. The SDK's state decides only whether the marker is written, and replay follows that.
    """
    is_possible = (
        workflow.unsafe.is_replaying() or has_runnable_tasks() or context.starting_steps.get_dropped()
    )
    if not context.key and not (is_possible and workflow.patched("rescind-rejects-unawaited-steps")):
        return []
    await workflow.wait_condition(lambda: True)  # conditions are checked once no task can run
    return context.starting_steps.get_dropped()
