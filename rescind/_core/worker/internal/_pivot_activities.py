"""The activities with which a workflow announces its pivot, and waits for a decision about a step past it.

A workflow waits for an operator's decision in an activity that keeps retrying, and a worker completes that activity
after the decision. A loop with a timer would add history events at every poll. A payout run with hundreds of waiting
sellers would then reach Temporal's history limit within days.
"""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from temporalio import activity
from temporalio.exceptions import ApplicationError, ApplicationErrorCategory

from rescind._core._timings import TIMINGS
from rescind._core.adapters._activity_context import override_info
from rescind._core.ledger._errors import IllegalTransition
from rescind._core.ledger._forward_sagas import ForwardSagas
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._results import LedgerRefusal
from rescind._core.ledger._waiters import Waiter
from rescind._core.protocol._payloads import SagaRef
from rescind._core.protocol._saga_activities import (
    AWAIT_DECISION_ACTIVITY,
    DECLARE_PIVOT_ACTIVITY,
    FIND_UNFINISHED_ACTIVITY,
    AwaitDecisionInput,
    DeclarePivotInput,
)
from rescind._core.worker.coordination._wakeups import register_waiter
from rescind._core.worker.runtime._attempt import get_client
from rescind._core.worker.runtime._failures import compute_poll_delay, fail_on_takeover, seal_rejected_error
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind._core.worker.runtime._time_skipping import is_time_skipping

_ASSUMED_WAIT_POLLS = 180
"""Polling slows to a sixtieth of a wait, so one without `backs_off` reads the ledger at least every 15 seconds."""


def create_pivot_activities(runtime: WorkerRuntime) -> Sequence[Any]:
    """Return the activities for a worker to register."""

    @activity.defn(name=DECLARE_PIVOT_ACTIVITY.name)
    async def declare_pivot(params: DeclarePivotInput) -> None:
        with fail_on_takeover(IllegalTransition):
            answer = await runtime.ledger.declare_pivot(runtime.effect_address(params), params.digest)
        if isinstance(answer, LedgerRefusal):
            raise seal_rejected_error(answer, "the saga could not commit after it")

    @activity.defn(name=AWAIT_DECISION_ACTIVITY.name)
    async def await_decision(params: AwaitDecisionInput) -> None:
        # `_wakeups.py` can complete this activity without running it, so it must never return a result.
        with fail_on_takeover(IllegalTransition):
            is_undecided = await runtime.ledger.is_undecided(runtime.effect_address(params))
        if is_undecided:
            # The wait can last for days, and has its own alerts. The SDK neither warns of a benign error nor counts it.
            raise ApplicationError(
                f"{params.step} waits for its lookup or an operator; see `rescind unresolved`",
                type="InFlight",
                next_retry_delay=timedelta(seconds=await _schedule_next_look(runtime, params)),
                category=ApplicationErrorCategory.BENIGN,
            )

    @activity.defn(name=FIND_UNFINISHED_ACTIVITY.name)
    async def find_unfinished_saga(params: SagaRef) -> str:
        return strip_namespace(
            await ForwardSagas(runtime.ledger).find_unfinished_sibling(runtime.ledger_saga_id(params.saga))
        )

    return (declare_pivot, await_decision, find_unfinished_saga)


async def _schedule_next_look(runtime: WorkerRuntime, params: AwaitDecisionInput) -> float:
    """Have the running activity completed once the step is decided, and return the seconds until its next attempt."""
    if not params.backs_off or await is_time_skipping(get_client()):  # that server cannot end a backoff
        return compute_poll_delay(_ASSUMED_WAIT_POLLS * TIMINGS.in_flight_poll_seconds)
    with override_info(None):  # after a reset, the run that waits is not the one that made the call
        info = activity.info()
        saga = runtime.ledger_saga_id(params.saga)
    waiter = Waiter(
        saga=saga,
        workflow_id=info.workflow_id or "",
        key=params.key,
        run_id=info.workflow_run_id or "",
        activity_id=info.activity_id,
    )
    return await register_waiter(runtime, waiter, TIMINGS.in_flight_poll_seconds)
