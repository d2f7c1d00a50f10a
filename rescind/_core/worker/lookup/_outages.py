"""Waits for a lookup that fails, because a provider that cannot be reached is evidence of nothing.

The attempt ends without being counted, and Temporal starts the next one. So the wait holds no activity slot, survives
its worker, and shows as the activity's last failure. The ledger times it, so that a step has one wait in all, even if
its retries and then its settling need the lookup.

A failing lookup is repeated for five minutes, except in these cases:

- A call or compensation that can run without the lookup does not wait if the error is non-retryable, or if the lookup
  has already failed for five minutes on this worker.
- Before a call with a `schedule_to_close_timeout`, the wait is at most a third of that timeout.
- `rescind undo`, the retry of a stuck step, the settling of a step that is already in doubt, the workflow's own
  compensation call and `check_saga` wait eight seconds. So does a step that was completed by hand, if none of its
  attempts can have had an effect.

If the lookup still fails after the wait, the result depends on why it was needed:

- If it had to find out whether a call took effect, or to verify an undo, an operator is alerted.
- If it was a routine check before a call or a compensation, that call or compensation runs without the check. The
  step's undo is reported as `unverified`.
- If it had to rule out a second refund, after a lost response or with `authoritative_lookup=True`, the compensation is
  not called. The step becomes stuck, and an operator is alerted.
"""

import math

from temporalio import activity

from rescind._core._timings import TIMINGS
from rescind._core.contract._errors import error_if_serializable
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._errors import LedgerUnavailable
from rescind._core.ledger._results import EffectAddress
from rescind._core.worker.runtime._attempt import get_activity_state
from rescind._core.worker.runtime._failures import TooLate, truncated_message
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind.evidence import classify_error

_OUTAGE_GAP_SECONDS = 60
"""Failures that are further apart than this, plus the time for two lookups, belong to separate outages."""


class LookupFailed(TooLate):
    """The lookup is to be repeated. The attempt is not counted. Histories and views rely on the class name."""


async def measure_outage(tool: AnyTool, runtime: WorkerRuntime, address: EffectAddress) -> float:
    """Record that the step's lookup has failed, and return the seconds for which it has kept failing."""
    gap = _OUTAGE_GAP_SECONDS + 2 * tool.undo_timeout.total_seconds()
    try:
        return await runtime.ledger.record_lookup_failure(address, gap)
    except LedgerUnavailable:
        return 0  # the next attempt waits for the ledger, and then asks again


async def wait_for_lookup(
    tool: AnyTool,
    runtime: WorkerRuntime,
    address: EffectAddress,
    error: Exception,
    *,
    is_optional: bool = False,
    is_brief: bool = False,
) -> None:
    """Return only once the lookup has failed for so long that the caller must do without it.

    Args:
        tool: The step's tool.
        runtime: The worker's runtime.
        address: The step's address.
        error: What the lookup, or the `system` function before it, raised.
        is_optional: The call or the compensation can run without the lookup, at the cost of an `unverified` undo.
        is_brief: A caller waits for the answer, or a reconciliation already retries the step on its own schedule.

    Raises:
        LookupFailed: The attempt must end, so that the next one repeats the lookup.
    """
    runtime.get_lookup_log(tool.name).record_failure(error)
    info = activity.info()
    is_check = not get_activity_state().can_be_late  # a check of `rescind.testing`, such as `check_saga`
    # A 403, or a lookup that has already used up one step's wait, must not delay every order by five minutes.
    is_broken = tool.name in runtime.broken_lookups or not classify_error(error, tool.proves).try_again
    if is_optional and (is_broken or is_check):
        return
    elapsed = await measure_outage(tool, runtime, address)
    limit = TIMINGS.lookup_retry_seconds
    if elapsed >= limit:
        runtime.broken_lookups.add(tool.name)
    if is_brief or is_check:
        # A brief wait counts from the activity's scheduling, not from the outage's start.
        elapsed = (info.started_time - info.scheduled_time).total_seconds()  # both by the server's clock
        limit = TIMINGS.brief_lookup_retry_seconds
    if elapsed < limit:
        raise LookupFailed(
            f"the lookup failed, and is repeated for up to {math.ceil(limit - elapsed)} s: "
            f"{type(error).__name__}: {truncated_message(error)}",
            retry_after=min(TIMINGS.min_verify_poll_seconds + elapsed / 4, TIMINGS.max_lookup_poll_seconds),
        ) from error_if_serializable(error)
