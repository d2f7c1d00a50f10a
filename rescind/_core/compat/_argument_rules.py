"""Says which rules judge the arguments that a model or a plan gives to an activity.

A replay must accept and refuse the same calls as the run did:

- Without `Patch.CHECKS_ACTIVITY_ARGUMENTS`, arguments are not checked, so 149.99 can reach an `int` parameter as 149.
- With it, such a call is refused. So is a whole decimal for an `int` parameter that looks like an amount of money,
  because 42.00 may mean 4200 cents.
- With `Patch.ACCEPT_WHOLE_DECIMALS`, some values are exempt from the rules for amounts: a count or an ID, such as
  `total_nights: 2.0`, a rate, such as `tax: 0.1`, and a whole decimal that a plan's step gets by a reference.

Outside a workflow, the newest rules apply. Delete this module together with both patches: every answer is then True.
"""

import asyncio
from weakref import WeakKeyDictionary

from temporalio import workflow

from rescind._core.saga._patches import Patch

_old_calls_by_run = WeakKeyDictionary[asyncio.AbstractEventLoop, int]()


class ArgumentRules:
    """The rules for one call. Each method can write a marker, so call it only where the rules differ."""

    def __init__(self, saga_key: str = "") -> None:
        self._saga_key = saga_key
        self._is_new_call: bool | None = None

    def are_enforced(self) -> bool:
        """Return False if a call with refused arguments runs nevertheless."""
        if not workflow.in_workflow():
            return True
        return Patch.CHECKS_ACTIVITY_ARGUMENTS.is_active_for(self._saga_key) or self._claim_new_rules()

    def allow_exemptions(self) -> bool:
        """Return False if a count, a rate or a referenced number can be taken for an amount."""
        return not workflow.in_workflow() or self._claim_new_rules()

    def _claim_new_rules(self) -> bool:
        """Return False if the call was made without the patch. The first use writes a marker or counts an old call."""
        if self._is_new_call is None:
            self._is_new_call = self._mark_or_count_call()
        return self._is_new_call

    def _mark_or_count_call(self) -> bool:
        """Write the marker and return True, or count a replayed call that has none and return False.

        The SDK keeps the first answer for a patch ID for the whole run. So that the run's new calls get the new rules,
        each old call changes the ID's suffix to the number of old calls.
        """
        run = asyncio.get_running_loop()
        old_calls = _old_calls_by_run.get(run, 0)
        if Patch.ACCEPT_WHOLE_DECIMALS.is_active(f"-{old_calls}" if old_calls else ""):
            return True
        _old_calls_by_run[run] = old_calls + 1
        return False
