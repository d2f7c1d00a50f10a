"""Judges an effect that may show in the lookup only after its compensation has returned.

A cloud may not list a new machine yet, and the compensation may take "not found" for success. If the lookup has never
shown the effect, the undo therefore takes a *last look* once the provider's delay has passed. These functions say when
that is, what its failure means, and whose effect it has found. They decide nothing: `_compensation.py` acts on their
results, by the rules under "When the effect shows late" in `protocol/_undo_rules.py`. An undo that does not
wait for its last look leaves it to `_last_look.py`.
"""

from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from temporalio import activity

from rescind._core._timings import TIMINGS
from rescind._core.adapters._step_kind import has_state
from rescind._core.contract._models import Applied, Receipt
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._errors import LedgerUnavailable
from rescind._core.ledger._step_row import UndoGo
from rescind._core.protocol._evidence import Finding
from rescind._core.protocol._payloads import LateLook, UndoInput
from rescind._core.protocol._step_facts import StepFacts
from rescind._core.protocol._undo_facts import UndoFacts
from rescind._core.worker.lookup._fingerprints import identify_effect
from rescind._core.worker.lookup._late_requests import compute_default_wait, compute_lag
from rescind._core.worker.lookup._lookup import Sighting
from rescind._core.worker.lookup._outages import measure_outage
from rescind._core.worker.lookup._reused_names import has_generated_id
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind._core.worker.undo._undo_calls import UndoCalls
from rescind._core.worker.undo._undo_errors import build_ledger_wait

_RUN_END_RESERVE = timedelta(seconds=10)
"""Time that the wait for a late effect leaves for a workflow to end before its timeout."""


def compute_unseen_lag(tool: AnyTool, stored: StepFacts) -> float:
    """Return for how long after this attempt's start a compensated effect that no lookup has shown may still show."""
    returned = stored.undo
    if returned is None or returned.was_seen:
        return 0
    if returned.was_blind or has_state(tool):
        return 0  # the lookup may never show the effect
    return compute_lag(tool, stored.returned_at)


def compute_last_look_wait(
    tool: AnyTool, params: UndoInput, stored: StepFacts, run_ends_at: datetime | None
) -> float:
    """Return the seconds from this attempt's start until the last look. Zero or less means that it need not wait."""
    is_explicit = params.arguments is not None
    if is_explicit or params.late_look is LateLook.SKIP:
        return 0
    lag = compute_unseen_lag(tool, stored)
    if run_ends_at is None:
        return lag
    time_left = run_ends_at - _RUN_END_RESERVE - activity.info().started_time
    return min(lag, time_left.total_seconds())


async def excuse_failed_look(
    calls: UndoCalls, admission: UndoGo, stored: StepFacts, sighting: Sighting
) -> Sighting:
    """Turn a postponed lookup that keeps failing into an inconclusive one, unless the effect has appeared.

    The lookup found nothing right after the compensation. Earlier steps have been undone since, so it may now get a
    404 because the project in which it searches is gone.
    """
    tool = calls.tool
    awaits_request = bool(stored.undo and stored.undo.awaits_request)
    if sighting.error is None or (stored.was_seen and not awaits_request):
        return sighting
    if awaits_request:
        seconds_since_due = -compute_default_wait(tool, admission.unanswered_for)
    else:
        seconds_since_due = -compute_lag(tool, stored.returned_at)
    if seconds_since_due >= 0:
        outage = await measure_outage(tool, calls.runtime, calls.runtime.effect_address(calls.params))
        if min(seconds_since_due, outage) < TIMINGS.brief_lookup_retry_seconds:
            return sighting  # the failure may be brief, so the lookup is repeated
    return replace(sighting, finding=Finding.INCONCLUSIVE, error=None)


def is_own_effect(tool: AnyTool, receipt: Receipt[Any, Any], facts: UndoFacts, sighting: Sighting) -> bool:
    """Return whether an effect that appeared late is certainly the step's.

    That needs a lookup by key, or an ID that the provider generated, because anybody can take a name again.
    """
    return facts.lookup.before is None or finds_generated_id(tool, receipt, sighting)


def finds_generated_id(tool: AnyTool, receipt: Receipt[Any, Any], sighting: Sighting) -> bool:
    """Return whether the lookup finds the effect that the call returned, and the provider generated its ID."""
    found = sighting.result
    if not isinstance(found, Applied):
        return False
    is_same = bool(found.result == receipt.result)
    if tool.effect_id and not (is_same or sighting.mismatch):
        request = receipt.call.request
        is_same = identify_effect(tool, request, found.result) == identify_effect(
            tool, request, receipt.result
        )
    return is_same and has_generated_id(tool, receipt)


async def may_belong_to_another_saga(
    tool: AnyTool,
    runtime: WorkerRuntime,
    params: UndoInput,
    receipt: Receipt[Any, Any],
    *,
    facts: UndoFacts,
    sighting: Sighting,
) -> bool:
    """Return whether a conflict or an equal call in the ledger accounts for an effect that appeared late.

    Raises:
        EffectRemains: The ledger is unavailable.
    """
    address = runtime.effect_address(params)
    try:
        conflict = await runtime.ledger.conflict_of(params.key)
        equal_calls = await runtime.ledger.list_equal_calls(address)
    except LedgerUnavailable as error:
        raise build_ledger_wait(error) from error
    # Without `acts_on`, two steps conflict only if they share an effect.
    is_shared = conflict is not None and not tool.acts_on
    may_be_theirs = bool(equal_calls) and not is_own_effect(tool, receipt, facts, sighting)
    return is_shared or may_be_theirs
