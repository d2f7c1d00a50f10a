"""Notices that a workflow continues after its commit, to record a final commit or to warn about a plain one.

No interceptor sees a timer or a condition. A callback therefore runs when the committing task next yields, and a task
then waits until nothing else can run. If the block or the workflow has not ended by then, it is waiting for something.

`commit(final=True)` schedules nothing itself, because it cannot know whether the block continues, and so whether the
saga must keep its locks. The seal starts at the workflow's next wait, call or error, or when the block exits. Once the
history has scheduled the seal, the sweeper finishes it if the workflow does not.

If a bug fails the workflow task first, Temporal discards the seal, and records only the task's failure. That failure
therefore names the saga, so that a termination does not undo it. See `temporal_reads/_paused_commits.py`.
"""

import asyncio

from temporalio import workflow
from temporalio.api.failure.v1 import Failure
from temporalio.converter import PayloadConverter

from rescind._core.protocol._saga_activities import PAUSED_AFTER_COMMIT
from rescind._core.saga._block import SagaBlock
from rescind._core.saga._registry import SagaRegistry, ensure_registry

_warned_workflow_types: set[str] = set()


def watch_what_follows(block: SagaBlock, *, should_warn: bool) -> None:
    """If the workflow waits for anything after its commit, record a final commit, or warn about a plain one.

    `Saga.commit` calls this to watch the rest of the block. For the warning, the block's exit calls it again, to watch
    the rest of the workflow.
    """
    registry = ensure_registry()
    was_in_block = not block.progress.has_exited

    def is_continuing() -> bool:
        if was_in_block:
            return not block.progress.is_ending
        return not registry.has_run_ended

    async def act_when_idle() -> None:
        await workflow.wait_condition(lambda: True)  # conditions are checked once no task can run
        if not is_continuing():
            return
        has_final_commit = block.hold_commit()  # this starts the seal of a final commit
        if should_warn and not has_final_commit:
            _warn_about_plain_commit()

    def start() -> None:
        if is_continuing():
            asyncio.ensure_future(act_when_idle())  # noqa: RUF006  (the SDK keeps a workflow's tasks)

    block.context.starting_steps.note_commit_callback(asyncio.get_running_loop().call_soon(start))


def mark_pause_after_commit(failure: Failure, report_handler: object) -> None:
    """Wrap a workflow task's failure in `PAUSED_AFTER_COMMIT` if the ledger may lack a final commit of the run.

    This runs outside the workflow's event loop, where `find_registry` cannot read the handler of the report query.
    """
    registry = getattr(report_handler, "__self__", None)
    if not isinstance(registry, SagaRegistry):
        return
    sagas = [block.context.saga for block in registry.get_unfinished() if _has_final_commit(block)]
    if not sagas:
        return
    wrapper = Failure(message=failure.message, stack_trace=failure.stack_trace, cause=failure)
    if failure.HasField("encoded_attributes"):
        wrapper.encoded_attributes.CopyFrom(failure.encoded_attributes)
    elif kind := failure.application_failure_info.type:
        wrapper.message = f"{kind}: {failure.message}"
    wrapper.application_failure_info.type = PAUSED_AFTER_COMMIT
    wrapper.application_failure_info.details.payloads.append(PayloadConverter.default.to_payload(sagas))
    failure.CopyFrom(wrapper)


def _has_final_commit(block: SagaBlock) -> bool:
    """Return whether a root saga has a final commit. An unwind means that the ledger has rejected it."""
    if block.context.parent is not None or block.progress.is_unwinding:
        return False
    return block.progress.is_commit_final


def _warn_about_plain_commit() -> None:
    workflow_type = workflow.info().workflow_type
    if not workflow.unsafe.is_replaying() and workflow_type not in _warned_workflow_types:
        _warned_workflow_types.add(workflow_type)
        workflow.logger.warning(
            f"{workflow_type} continues after `saga.commit()`, so the saga is still undone if the workflow fails, is "
            "cancelled, is terminated or times out. Write `commit(final=True)` to keep the steps whatever follows, or "
            "`commit(final=False)` to confirm that they should be undone then"
        )
