"""Says which release's rules judge the arguments that a model or a plan gives to an activity.

A replay must accept and refuse the same calls as the release that made them:

- Before 0.9.0, arguments were not checked, so 149.99 could reach an `int` parameter as 149.
- 0.9.0 refuses such a call (`Patch.CHECKS_ACTIVITY_ARGUMENTS`). It also refuses a whole decimal for an `int` parameter
  that looks like an amount of money, because 42.00 may mean 4200 cents.
- Since 0.10.0, some values are exempt from the rules for amounts (`Patch.ACCEPT_WHOLE_DECIMALS`): a count or an ID,
  such as `total_nights: 2.0`, a rate, such as `tax: 0.1`, and a whole decimal that a plan's step gets by a reference.

Outside a workflow, the newest rules apply.
"""

from __future__ import annotations

import asyncio
from weakref import WeakKeyDictionary

from temporalio import workflow

from rescind._core.saga._patches import Patch

_old_calls_by_run = WeakKeyDictionary[asyncio.AbstractEventLoop, int]()


class ArgumentRules:
    """The rules for one call. Each method can write a marker, so call it only where the releases differ."""

    def __init__(self, saga_key: str = "") -> None:
        self._saga_key = saga_key
        self._is_new_call: bool | None = None

    def are_enforced(self) -> bool:
        """Return False if a call with refused arguments runs nevertheless, as it did before 0.9.0."""
        if not workflow.in_workflow():
            return True
        return Patch.CHECKS_ACTIVITY_ARGUMENTS.is_active_for(self._saga_key) or self._claim_new_rules()

    def allow_exemptions(self) -> bool:
        """Return False if a count, a rate or a referenced number can be taken for an amount, as in 0.9.0."""
        return not workflow.in_workflow() or self._claim_new_rules()

    def _claim_new_rules(self) -> bool:
        """Return False if an earlier release made this call. The first use writes a marker or counts an old call."""
        if self._is_new_call is None:
            self._is_new_call = self._mark_or_count_call()
        return self._is_new_call

    def _mark_or_count_call(self) -> bool:
        """Write the marker and return True, or count a replayed call of an earlier release and return False.

        The SDK keeps the first answer for a patch ID for the whole run. So that the run's new calls get the new rules,
        each old call changes the ID's suffix to the number of old calls.
        """
        run = asyncio.get_running_loop()
        old_calls = _old_calls_by_run.get(run, 0)
        if Patch.ACCEPT_WHOLE_DECIMALS.is_active(f"-{old_calls}" if old_calls else ""):
            return True
        _old_calls_by_run[run] = old_calls + 1
        return False
