"""Calls a tool's lookup and compensation for one undo attempt, and records that attempt's facts in the ledger.

`_compensation.py` chooses the calls and their order, and `_undo.py` records the attempt's outcome.
"""

import functools
import math
import time
from contextlib import closing, suppress
from datetime import datetime, timedelta
from typing import Any

from pydantic import JsonValue
from temporalio import activity

from rescind._core.adapters._activity_context import ExplicitUndoCall, ProvidedKey, ReadDelays
from rescind._core.adapters._encoding import encode_value, get_payload_converter
from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.contract._errors import truncate_and_escape
from rescind._core.contract._models import Call, Receipt, Restoration, UndoReason
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._errors import LedgerUnavailable
from rescind._core.protocol._payloads import UndoInput
from rescind._core.wire._request_log import Doubt, RequestLog
from rescind._core.worker.lookup import _lookup
from rescind._core.worker.lookup._late_requests import get_repeat_delay
from rescind._core.worker.lookup._lookup import Sighting
from rescind._core.worker.lookup._outages import wait_for_lookup
from rescind._core.worker.runtime._attempt import AttemptContext, create_read_only_attempt
from rescind._core.worker.runtime._runtime import WorkerRuntime, with_fault_injection
from rescind._core.worker.runtime._threads import keep_in_flight, wait_for_threads
from rescind._core.worker.undo._undo_errors import build_ledger_wait

_LEDGER_WRITE_RESERVE = timedelta(seconds=1)
"""Time that follow-up calls in an attempt leave for recording the outcome."""

_MIN_CALL_TIMEOUT = timedelta(milliseconds=100)


class UndoCalls:
    """Calls a tool's functions within the time of one undo attempt.

    `_undo.py` creates this before the ledger admits the attempt, and sets `before`, `reason` and `facts` afterwards.
    `own_undo/_explicit_undo.py` subclasses it for the workflow's own call to the compensation.

    Attributes:
        before: The step's before-image, which for an `undoable` activity may be its baseline.
        reason: Why the step is undone.
        state_fresh_at: When a read of `state` certainly shows the step's call, by `time.monotonic`.
        is_unsafe_repeat: An earlier call of the compensation has an unknown outcome, and a second may undo twice.
        max_repeat_delay: See `AttemptFacts`.
        explicit_value: The compensation's encoded return value, if the workflow called it.
        has_compensated: The compensation has returned in this attempt.
        resent: The writes that the client of that compensation has sent twice.
        has_found_nothing: The lookup found nothing just before a rollback's call of the compensation.
        facts: The step's stored facts with those that this attempt has added, or None until it is admitted. A failure
            copies some of them to the history.
        names_key: See `ToolFacts`.
    """

    def __init__(self, tool: AnyTool, runtime: WorkerRuntime, params: UndoInput, deadline: float) -> None:
        self.tool = tool
        self.runtime = runtime
        self.params = params
        self.before: JsonValue = None
        self.reason: UndoReason | None = None
        self.state_fresh_at = 0.0
        self.is_unsafe_repeat = False
        self.max_repeat_delay = math.inf
        self.explicit_value: JsonValue = None
        self.has_compensated = False
        self.resent: Doubt | None = None
        self.has_found_nothing = False
        self.facts: dict[str, JsonValue] | None = None
        kind = get_step_kind(tool)
        self.names_key = kind.undo_names_key if kind.keeps_temporal_semantics else None
        self._keys: list[ProvidedKey] = []
        self._deadline = deadline
        self._started = time.monotonic()
        self._has_called = False

    def now(self) -> datetime:
        """Return the time by the clock of Temporal's server, which all workers share."""
        return activity.info().started_time + timedelta(seconds=time.monotonic() - self._started)

    @property
    def has_read_key(self) -> bool:
        """Whether the compensation has called `idempotency_key()` in this attempt."""
        return any(key.was_read for key in self._keys)

    @property
    def is_requested(self) -> bool:
        """Whether the undo was requested from outside the workflow, as with `rescind undo`."""
        return self.reason is not None and self.reason.kind == "requested"

    async def check_system(self, call: Call[Any]) -> Sighting | None:
        """Return a sighting if this worker reaches another system than the step did."""
        if self.tool.system is None:
            return None
        limit = self._next_timeout() / 2
        context = self._build_context()
        try:
            return await _lookup.check_system(self.tool, self.runtime, call, context, limit=limit)
        except Exception as error:  # for example, a database step asks its database for the name
            await self.wait_for_lookup(error)
            raise

    async def wait_for_lookup(self, error: Exception, *, is_optional: bool = False) -> None:
        """Raise `LookupFailed` unless the lookup has failed for too long.

        `rescind undo`, a reconciliation and the workflow's own call to the compensation wait only briefly.
        """
        params = self.params
        is_brief = self.is_requested or params.last_try is not None or params.arguments is not None
        address = self.runtime.effect_address(params)
        await wait_for_lookup(
            self.tool, self.runtime, address, error, is_optional=is_optional, is_brief=is_brief
        )

    async def look_up_outcome(self, call: Call[Any]) -> Sighting:
        """Run the lookup to recover the call's result."""
        limit = self._next_timeout()
        return await _lookup.look_up_outcome(
            self.tool, self.runtime, call, self._build_context(), limit=limit
        )

    async def look_up(self, call: Call[Any], *, share: float) -> Sighting:
        """Run the lookup within `share` of the time that the next call may take, such as half of it."""
        limit = share * self._next_timeout()
        return await _lookup.look_up_within(self.tool, self.runtime, call, self._build_context(), limit=limit)

    async def compensate(
        self, receipt: Receipt[Any, Any], arguments: list[JsonValue] | None, attempt: int
    ) -> Restoration:
        """Call the compensation, with the workflow's own `arguments` if there are any."""
        assert self.tool.compensate is not None  # noqa: S101  (registered only for tools with a compensation)
        compensate = with_fault_injection(self.tool.compensate)
        context = self._build_context()
        explicit = None if arguments is None else ExplicitUndoCall(arguments)
        context.explicit_undo = explicit
        context.undo_reason = self.reason
        context.is_compensation = True
        context.is_unsafe_repeat = self.is_unsafe_repeat
        context.provided_keys = self._keys
        limit = self._next_timeout()
        context.read_delays = self._compute_read_delays(limit.total_seconds())
        extend = functools.partial(
            self.runtime.ledger.extend_undo, self.runtime.effect_address(self.params), attempt
        )
        # Only an adapter notes its requests, because the compensation of a `Tool` must be safe to repeat.
        context.requests = requests = RequestLog(self.runtime.ignored_requests, receipt.call.undo_key)
        try:
            async with keep_in_flight(context, extend):
                with closing(requests):
                    restoration = await self.runtime.run_tool_function(
                        compensate, receipt, context, limit=limit
                    )
        except Exception:
            await wait_for_threads(context, extend)
            raise
        self.has_compensated = True
        self.resent = requests.find_resent_write()
        if not isinstance(restoration, Restoration):
            actual = type(restoration).__name__
            raise TypeError(f"{self.tool.name}: the compensation returned {actual}; expected Restoration")
        if explicit:
            self.explicit_value = encode_value(explicit.result, get_payload_converter())
        return restoration.model_copy(
            update={"detail": restoration.detail and truncate_and_escape(restoration.detail)}
        )

    def _compute_read_delays(self, limit: float) -> ReadDelays:
        """Divide a compensation's time limit, so that neither wait for `state` can make it time out."""
        now = time.monotonic()
        verify_within = self.tool.verify_within
        return ReadDelays(
            fresh_at=self.state_fresh_at,
            wait_deadline=now + limit / 2,
            undo_seconds=get_repeat_delay(self.tool)
            if verify_within is None
            else verify_within.total_seconds(),
            undo_deadline=now + limit * 0.8,
        )

    async def fetch_call_age(self) -> float:
        """Return the seconds since the step's call, or end the attempt if the ledger is unavailable."""
        try:
            return await self.runtime.ledger.fetch_step_age(self.runtime.effect_address(self.params))
        except LedgerUnavailable as error:
            raise build_ledger_wait(error) from error

    async def has_twin(self, receipt: Receipt[Any, Any]) -> bool:
        """Return whether another saga may rely on the step's effect, although the ledger found no conflict."""
        address = self.runtime.effect_address(self.params)
        try:
            if get_step_kind(self.tool).is_transactional:
                return await self.runtime.ledger.has_neighbour(address)
            return await _lookup.has_twin(self.runtime, address, receipt.result)
        except LedgerUnavailable as error:  # the next attempt repeats only the verification
            raise build_ledger_wait(error) from error

    async def record_fact(self, name: str, value: JsonValue) -> bool:
        """Record a fact of `ledger/_facts.py`. Return False during an outage, after which the store sends it again."""
        self.facts = (self.facts or {}) | {name: value}
        with suppress(LedgerUnavailable):
            await self.runtime.steps.record_fact(self.runtime.effect_address(self.params), name, value)
            return True
        return False

    def _next_timeout(self) -> timedelta:
        """Return the full undo timeout for the attempt's first call and the remaining time for later calls.

        Calling this counts as a call, so use it only once for each, just before it.
        """
        remaining = timedelta(seconds=self._deadline - time.monotonic()) - _LEDGER_WRITE_RESERVE
        timeout = self.tool.undo_timeout
        first = not self._has_called
        self._has_called = True
        return timeout if first else max(_MIN_CALL_TIMEOUT, min(timeout, remaining))

    def _build_context(self) -> AttemptContext:
        return create_read_only_attempt(self._deadline, self.before)
