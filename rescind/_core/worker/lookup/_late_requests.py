"""How long a request may still take effect after its client has given up or has sent it again.

A stated `max_provider_delay` is part of an attempt's in-flight deadline, so no lookup runs before it has passed. The
default only delays what would follow from "not found", so that a lookup which finds the effect costs no time.

An undo normally waits for the default delay after an attempt that got no answer, and then repeats the lookup. If a
lookup by key has found the effect of the only such attempt, no request is left to wait for. If it has found the effect
of an idempotent step, a rollback undoes the earlier steps first, and keeps its locks until the wait has ended.

A stated delay also slows the rollback of a call that succeeded, because a late copy of its request, such as a `PUT`,
could recreate what the compensation has deleted:

- With a lookup, the compensation runs at once. The lookup runs after the delay and before earlier steps are undone, and
  an effect that has reappeared alerts an operator.
- An idempotent step without a lookup waits for the delay, and is compensated only then.
- So does a step with `restores`, which also waits for the default delay after an attempt that got no answer.
- Any other step is compensated at once, and a late copy goes unnoticed.

A 409 is the provider's answer, so the default delay does not hold back the retry that follows it. A stated delay does.
"""

import math
from datetime import datetime

from pydantic import JsonValue
from temporalio import activity

from rescind._core.adapters._step_kind import get_step_kind, has_state
from rescind._core.contract._sentences import WAIT_SUFFIX
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._step_row import UndoGo
from rescind._core.worker.runtime._attempt import get_activity_state


def _uses_default_delay(tool: AnyTool) -> bool:
    """Return whether `max_provider_delay` is omitted. `late_for` is then zero, and `provider_delay` is the default."""
    return tool.provider_delay != tool.late_for


def compute_default_wait(tool: AnyTool, unanswered_for: float | None) -> float:
    """Return the seconds until the default delay has passed. A negative number is the time since then.

    `unanswered_for` is the time that has already passed, or None if no request is outstanding. The result is negative
    infinity if the default delay does not apply.
    """
    if unanswered_for is None or not _uses_default_delay(tool) or not get_activity_state().can_be_late:
        return -math.inf
    return tool.provider_delay.total_seconds() - unanswered_for


def compute_undo_wait(tool: AnyTool, admission: UndoGo) -> float:
    """Return for how long after an undo attempt's admission "not found" proves nothing.

    A stated delay counts even for an idempotent step: an object store accepts a late copy of a PUT after the delete.
    """
    copy_wait = admission.copy_wait if get_activity_state().can_be_late else 0
    return max(copy_wait, compute_default_wait(tool, admission.unanswered_for))


def describe_return(tool: AnyTool, returned_at: datetime) -> dict[str, JsonValue]:
    """Return the facts from which an undo learns for how long the lookup may still miss the call's effect.

    A stated delay needs none, because the ledger records its end for every call. Indexes read the column `facts`, so
    this write cannot be a heap-only update. It costs several percent of a step's work in PostgreSQL.
    """
    kind = get_step_kind(tool)
    may_lag = has_state(tool) or (kind.lookup is not None and not kind.is_transactional)
    facts: dict[str, JsonValue] = {}
    if may_lag and _uses_default_delay(tool):
        facts["returned_at"] = returned_at.isoformat()
    return facts


def compute_lag(tool: AnyTool, since: datetime | None) -> float:
    """Return for how long after this attempt's start the default delay lets a lookup miss an effect."""
    elapsed = None if since is None else (activity.info().started_time - since).total_seconds()
    return compute_default_wait(tool, elapsed)


def compute_state_lag(tool: AnyTool, admission: UndoGo, returned_at: datetime | None) -> float:
    """Return for how long after an undo attempt's admission `state` may not show the step's call."""
    # If the time of the call's return is not recorded, it still came before this undo was scheduled.
    lag = compute_lag(tool, returned_at or activity.info().scheduled_time)
    return max(lag, compute_undo_wait(tool, admission))


def get_repeat_delay(tool: AnyTool) -> float:
    """Return the seconds for which a compensation with an unknown outcome counts as still on its way.

    The step's own idempotence does not shorten this, because a provider may take keys for charges but not for refunds.
    """
    return tool.provider_delay.total_seconds() if get_activity_state().can_be_late else 0


def describe_wait(seconds: float) -> str:
    """Explain why "not found" is not trusted yet."""
    return f"a request of the step may still take effect for up to {math.ceil(seconds)}{WAIT_SUFFIX}"


def describe_lag(seconds: float) -> str:
    """Explain why an effect that was never seen is still looked for."""
    return f"the lookup has never found the effect, which may still show for up to {math.ceil(seconds)}{WAIT_SUFFIX}"
