"""Checks a decline that may have followed a write of the same call.

A client's error answers one request. But boto3 may have resent a conditional put, which then fails because of the
first, and an SDK may create a record and get a 404 for its poll. So the lookup runs once after the final decline of a
step's first call, if a classifier inferred it or its class is a known client's. The author's own exception is believed,
unless the call's requests show that it has followed the main write.

| The lookup finds | After a 401, 403 or 404 | After a 402 | After any other decline |
|---|---|---|---|
| A complete effect, by key | Alert | Not run | Alert |
| A partial effect, by key | Alert | Not run | No alert |
| An effect by name, where it found none before the call | Alert | Not run | Not run |

A declined card or a rival who takes the name can explain the other cases. The decline always stands, and nothing is
undone: providers also list the payments that they have declined, and refunding one would pay out money.
"""

import time
from datetime import timedelta
from typing import Any

from rescind._core._timings import TIMINGS
from rescind._core.adapters._declines import describe_call_error, find_statuses, is_client_decline
from rescind._core.adapters._step_kind import has_marker_lookup, has_state
from rescind._core.contract._models import Applied, Call
from rescind._core.worker.coordination._step_notices import report_declined_effect
from rescind._core.worker.forward._forward_state import ForwardState
from rescind._core.worker.lookup._lookup import Sighting, look_up_within
from rescind._core.worker.runtime._attempt import AttemptContext, create_read_only_attempt
from rescind.evidence import Evidence


async def check_decline(
    state: ForwardState,
    call: Call[Any],
    attempt: AttemptContext,
    error: Exception,
    evidence: Evidence,
    *,
    follows_main_write: bool,
) -> None:
    """Alert if the call's error is a client's final decline, and the lookup nevertheless finds its effect."""
    is_final_decline = evidence.nothing_happened and not evidence.try_again
    if not (is_final_decline and state.is_first_call):
        return
    if not (follows_main_write or is_client_decline(state.tool, error)):
        return
    statuses = find_statuses(error)
    is_turned_away = not statuses.isdisjoint((401, 403, 404))
    if 402 in statuses or not _can_show_effect(state, is_turned_away=is_turned_away):
        return
    # The step must fail with its decline, and not with a timeout.
    seconds_left = min(state.seconds_left, attempt.deadline - time.monotonic())
    seconds = min(TIMINGS.decline_lookup_seconds, seconds_left / 2)
    if seconds <= 0:
        return
    context = create_read_only_attempt(attempt.deadline, attempt.before)
    sighting = await look_up_within(
        state.tool, state.runtime, call, context, limit=timedelta(seconds=seconds)
    )
    if _shows_effect(state, sighting, is_turned_away=is_turned_away):
        await report_declined_effect(state.runtime, state.params, describe_call_error(error).name)


def _can_show_effect(state: ForwardState, *, is_turned_away: bool) -> bool:
    """Return whether any answer of the lookup would lead to an alert."""
    tool = state.tool
    if tool.lookup is None or has_state(tool) or has_marker_lookup(tool):
        return False
    return not state.needs_baseline or (is_turned_away and _has_empty_baseline(state))


def _has_empty_baseline(state: ForwardState) -> bool:
    return state.baseline is not None and state.baseline.lookup in ("absent", "empty")


def _shows_effect(state: ForwardState, sighting: Sighting, *, is_turned_away: bool) -> bool:
    found = sighting.result
    if not (isinstance(found, Applied) and found.result.changed):
        return False
    if sighting.is_found_by_key:
        return is_turned_away or not found.partial
    return is_turned_away and _has_empty_baseline(state)
