"""Names the workflows that may have made calls which neither a repaired ledger nor a history shows.

A quick step reaches the history only when its workflow task completes. If its run is terminated or times out first, and
the ledger then loses the step, nothing is left to rebuild it from. The history shows only a task that never completed.

Without quick steps, such a task has made no call. So a run is named only if a worker has recorded that its task queue
has quick steps, or if its own history has one.
"""

import hashlib
from collections.abc import Collection, Sequence

from temporalio.client import Client

from rescind._core.protocol._keys import SagaId
from rescind._core.protocol._payloads import Notice, NoticeText
from rescind._core.recovery._task_queues import has_quick_steps
from rescind._core.temporal_reads._run_history import RunHistory
from rescind._core.worker.coordination._start_recovery import send_notice

_MAX_LISTED_WORKFLOWS = 20


async def report_unseen_calls(
    client: Client, interrupted: Sequence[RunHistory], recorded_queues: Collection[str]
) -> set[str]:
    """Send one alert for each task queue with runs that may have lost a quick step, and return their workflow IDs.

    Args:
        client: A client with the application's data converter.
        interrupted: The runs that closed in the lost period, during a workflow task.
        recorded_queues: See `ScanPlan`.

    Raises:
        temporalio.service.RPCError: The server is unavailable. The call can be repeated.
    """
    named = set[str]()
    for queue in {run.task_queue for run in interrupted}:
        is_quick = await has_quick_steps(client, queue, recorded_queues)
        runs = [
            run for run in interrupted if run.task_queue == queue and (is_quick or _shows_quick_step(run))
        ]
        if runs:
            await send_notice(client, _build_notice(queue, sorted(runs, key=lambda run: run.run_id)))
            named.update(run.workflow_id for run in runs)
    return named


def _shows_quick_step(run: RunHistory) -> bool:
    return any(call.role and call.is_local for call in run.calls)


def _build_notice(task_queue: str, runs: Sequence[RunHistory]) -> Notice:
    """Build the alert. Its key depends on the runs, so that a repeated repair sends it again only for other ones."""
    workflow_ids = sorted({run.workflow_id for run in runs})
    listed = ", ".join(workflow_ids[:_MAX_LISTED_WORKFLOWS])
    if len(workflow_ids) > _MAX_LISTED_WORKFLOWS:
        listed += (
            f" and {len(workflow_ids) - _MAX_LISTED_WORKFLOWS} more, which `rescind restored --force` lists"
        )
    digest = hashlib.sha256(" ".join(run.run_id for run in runs).encode()).hexdigest()[:16]
    text = NoticeText(
        key=f"unseen-quick-steps#{digest}",
        what=f"the repair cannot see the quick steps of workflows that closed during a workflow task: {listed}",
        world="if the ledger has lost such a step, its effect remains, and Rescind will not undo it",
        to_do="check with the provider what these workflows did, and undo by hand any call that the ledger lacks",
    )
    saga = str(SagaId(runs[0].workflow_id, runs[0].first_run_id))
    return Notice(saga=saga, task_queue=task_queue, cause=text)
