"""Tells operators of a compensation that never returned and is not repeated. `protocol/_undo_rules.py` says when.

The step counts as undone, so no reconciliation follows and nothing waits for it. The ledger lists it until an operator
retries, resolves or waives it.
"""

from temporalio import activity

from rescind._core.ledger._search import SagaSearch
from rescind._core.protocol._formatting import format_command
from rescind._core.protocol._keys import get_application_queue, split_saga_id
from rescind._core.protocol._payloads import Notice, NoticeText, StepRef
from rescind._core.protocol._undo_rules import REPEAT_WARNING, UNREPEATED_ADVICE
from rescind._core.worker._attempt import get_client
from rescind._core.worker._runtime import WorkerRuntime
from rescind._core.worker._start_recovery import send_notice
from rescind._core.worker._workflow_status import describe_workflow_or_none


async def report_unrepeated_undo(runtime: WorkerRuntime, step: StepRef) -> None:
    """Mark the step and send its one alert. Call this before the undo is recorded, so that a crash loses neither.

    Raises:
        LedgerUnavailable: The ledger is unavailable. The call can be repeated.
        temporalio.service.RPCError: The same for Temporal.
    """
    address = runtime.effect_address(step)
    await runtime.steps.record_fact(address, "is_unrepeated", value=True)
    if not runtime.can_alert:
        return
    [saga] = await SagaSearch(runtime.ledger).describe([address.saga])
    # The step may have run on another service's queue, whose workers lack the application's alert channels.
    run = await describe_workflow_or_none(get_client(), *split_saga_id(step.saga))
    queue = get_application_queue((run or activity.info()).task_queue)
    notice = Notice(saga=step.saga, task_queue=queue, reference=saga.reference, cause=_describe_step(step))
    await send_notice(get_client(), notice)


def _describe_step(step: StepRef) -> NoticeText:
    resolve = format_command("rescind", "resolve", step.saga, step.step, options=("--note", "WHAT WAS DONE"))
    retry = format_command("rescind", "retry", step.saga, step.step)
    return NoticeText(
        key=f"unrepeated-undo/{step.step}",
        what=f"the compensation of {step.step} never returned, and may have stopped halfway",
        world=(
            "the lookup no longer finds the effect, so the compensation is not repeated. The step counts as undone but "
            "unverified, and blocks nothing"
        ),
        to_do=(
            "check with the provider that the compensation did all of its work, finish any rest manually, and run:\n"
            f"{resolve}\nOr call the compensation again. {REPEAT_WARNING}:\n{retry}\n{UNREPEATED_ADVICE}"
        ),
    )
