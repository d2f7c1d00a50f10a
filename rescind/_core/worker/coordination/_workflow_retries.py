"""Finds the saga that an earlier attempt of a retried workflow has committed, so that the retry does not repeat it.

All attempts of one start share the first run ID in their sagas' IDs, and a new start has another. The firings of a cron
schedule share it too, so only Temporal's histories tell an earlier attempt from an earlier firing. If one of those
histories is deleted, the saga is refused, because it may be a repetition.

The check waits only for a saga that may still commit, such as one whose run timed out during its commit. It leaves
every other predecessor to the saga's first step, which waits for it as after any restart.
"""

from temporalio import activity
from temporalio.api.enums.v1 import ContinueAsNewInitiator
from temporalio.api.history.v1 import WorkflowExecutionStartedEventAttributes
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.ledger._locks import EarlierOutcome
from rescind._core.ledger._report import strip_namespace
from rescind._core.protocol._keys import SagaId, parse_saga_id
from rescind._core.protocol._locks import OnceResult
from rescind._core.protocol._states import SagaState
from rescind._core.worker.coordination._start_recovery import request_recovery
from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._runtime import WorkerRuntime


async def check_earlier_attempts(runtime: WorkerRuntime, saga: str) -> OnceResult:
    """Return the saga with this saga's key that an earlier attempt has committed, or may still commit.

    Raises:
        temporalio.service.RPCError: The server is unavailable.
    """
    own = parse_saga_id(saga)
    earlier = await runtime.ledger.earlier_outcomes(runtime.ledger_saga_id(saga))
    states = await _fetch_earlier_states(runtime, saga, earlier)
    executions, is_complete = await _list_executions_of_firing(own) if states else (None, True)
    if executions is not None:
        in_firing = {
            name: state for name, state in states.items() if parse_saga_id(name).execution in executions
        }
        if not (in_firing or is_complete):
            reason = (
                f"the saga {next(iter(states))} may belong to an earlier attempt of this cron firing, and Temporal has "
                "deleted the history that would show it. Nothing was done. Check it with `rescind show`, and do this "
                "firing's work in a new workflow if it is missing"
            )
            return OnceResult(sagas=[*states], reason=reason, is_of_retry=True)
        states = in_firing
    committed = [name for name, state in states.items() if state is SagaState.COMMITTED]
    if committed or not states:
        is_whole = any(each.is_whole and strip_namespace(each.saga) in committed for each in earlier)
        return OnceResult(sagas=committed, is_of_retry=True, is_whole=is_whole)
    for name in states:
        await request_recovery(get_client(), runtime, name)
    return OnceResult(sagas=[*states], is_of_retry=True, is_undecided=True)


async def _fetch_earlier_states(
    runtime: WorkerRuntime, saga: str, earlier: list[EarlierOutcome]
) -> dict[str, SagaState]:
    """Return the sagas with the same first run and key that have effects, and whose rollback has not begun."""
    first_run_id = parse_saga_id(saga).first_run_id
    outcomes = [outcome for outcome in earlier if parse_saga_id(outcome.saga).first_run_id == first_run_id]
    # A purged saga has no row. The row of any other is newer than its outcome, and tells a seal from a commit.
    states = {outcome.saga: SagaState.COMMITTED for outcome in outcomes if outcome.completed}
    states |= {row.saga: row.state for row in await runtime.ledger.look_again(each.saga for each in outcomes)}
    rolled_back = (SagaState.UNWINDING, SagaState.CLOSED)
    return {strip_namespace(name): state for name, state in states.items() if state not in rolled_back}


async def _list_executions_of_firing(saga: SagaId) -> tuple[set[str] | None, bool]:
    """Return the values of `SagaId.execution` in the calling run's cron firing, and whether those are all.

    They are None for a workflow without a cron schedule. A run that a firing has continued as new has no schedule of
    its own, so the first run is read too.
    """
    started = await _fetch_start(saga.workflow_id, activity.info().workflow_run_id)
    first = await _fetch_start(saga.workflow_id, saga.first_run_id)
    if not any(each and each.cron_schedule for each in (started, first)):
        return None, True
    executions = set[str]()
    while started:
        previous = started.continued_execution_run_id
        executions.add(previous)
        if (
            not previous
            or started.initiator == ContinueAsNewInitiator.CONTINUE_AS_NEW_INITIATOR_CRON_SCHEDULE
        ):
            return executions, True
        started = await _fetch_start(saga.workflow_id, previous)
    return executions, False


async def _fetch_start(
    workflow_id: str, run_id: str | None
) -> WorkflowExecutionStartedEventAttributes | None:
    """Return how a run began, or None if Temporal has deleted it."""
    handle = get_client().get_workflow_handle(workflow_id, run_id=run_id)
    try:
        event = await anext(handle.fetch_history_events(page_size=1))
    except RPCError as error:
        if error.status not in (RPCStatusCode.NOT_FOUND, RPCStatusCode.INVALID_ARGUMENT):
            raise
        return None
    return event.workflow_execution_started_event_attributes
