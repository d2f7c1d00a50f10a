"""What an admitted undo attempt does: collect the facts, and act as `protocol/_undo_rules.py` decides."""

from __future__ import annotations

import functools
import math
import time
from contextlib import suppress
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, NoReturn

from pydantic import JsonValue
from temporalio import activity
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

from rescind._core._timings import TIMINGS
from rescind._core.adapters._activity_context import ExplicitUndoCall, ProvidedKey
from rescind._core.adapters._declines import (
    carries_lost_response,
    doubts_listing,
    find_statuses,
    is_denial,
    is_inconclusive,
    is_timeout,
)
from rescind._core.adapters._lookup import Baseline, parse_baseline
from rescind._core.adapters._signature import encode_value, get_payload_converter
from rescind._core.adapters._step_kind import TOOL_KIND, can_duplicate, get_step_kind, states_sharing
from rescind._core.contract._errors import error_if_serializable, truncate_and_escape
from rescind._core.contract._models import Applied, Call, Grade, Receipt, Repeat, Restoration, UndoReason
from rescind._core.contract._sentences import POSSIBLE_DUPLICATE_MESSAGE
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._errors import LedgerUnavailable
from rescind._core.ledger._results import UndoGo
from rescind._core.protocol._evidence import Action, Finding
from rescind._core.protocol._payloads import (
    LateLook,
    ReturnedCompensation,
    StepFacts,
    UndoInput,
    has_lookup,
    parse_origin,
)
from rescind._core.protocol._undo_rules import (
    UndoFacts,
    can_start_over,
    compute_repeat_wait,
    decide_undo,
    grade_undo,
    has_appeared_late,
    has_overruled_lookup,
    has_refuted_guess,
    interpret_undo,
    is_blind_repeat,
    is_unguarded_repeat,
    is_unrepeated,
)
from rescind._core.worker import _late_requests, _lookup
from rescind._core.worker._attempt import AttemptContext, create_read_only_attempt, get_activity_state
from rescind._core.worker._call_failures import CallFailures
from rescind._core.worker._failures import TooLate, get_tool_error_type
from rescind._core.worker._isolation import format_conflict
from rescind._core.worker._key_use import KeyDoubt
from rescind._core.worker._lookup import NO_SIGHTING, Sighting
from rescind._core.worker._outages import wait_for_lookup
from rescind._core.worker._reused_names import (
    describe_new_name,
    fetch_conflict,
    has_generated_id,
    list_replaced_steps,
)
from rescind._core.worker._runtime import WorkerRuntime, with_fault_injection
from rescind._core.worker._step_notices import (
    report_overruled_lookup,
    report_skipped_baseline,
    report_unguarded_repeat,
    report_unrepeated_undo,
)
from rescind._core.worker._threads import keep_in_flight, wait_for_threads
from rescind._core.worker._versions import add_version_note
from rescind.evidence import Conflict, Refused, Unproven, classify_error
from rescind.evidence._classification import StatedEvidence
from rescind.evidence._exception_utils import iter_leaf_errors

_LEDGER_WRITE_RESERVE = timedelta(seconds=1)
"""Time that follow-up calls in an attempt leave for recording the outcome."""

_RUN_END_RESERVE = timedelta(seconds=10)
"""Time that the wait for a late effect leaves for a workflow to end before its timeout."""

_MIN_CALL_TIMEOUT = timedelta(milliseconds=100)

_RESOLVE_ADVICE = "Check the provider, undo by hand what the step left, and run `rescind resolve`"

_EARLIER_EFFECT_MESSAGE = (
    "the lookup found an effect before the call, and nothing shows that the call added one of its own, so the "
    f"compensation was not called. {_RESOLVE_ADVICE}. To avoid this, declare effect_id= or a lookup by idempotency key"
)

_SKIPPED_BASELINE_MESSAGE = (
    "the lookup was expected to search by idempotency key, so it did not run before the call. It has now searched "
    "without that key, and what it finds may have existed already, so the compensation was not called. "
    f"{_RESOLVE_ADVICE}, or `rescind waive` to keep the effect. To avoid this, declare lookup_by_key=False"
)

_BASELINE_DOUBTS = {
    "appeared": (
        "the effect appeared after an attempt whose error counts as having no effect. It may be that attempt's work or "
        f"somebody else's, so the compensation was not called. {_RESOLVE_ADVICE}, or `rescind waive` to keep the "
        "effect. To avoid this, raise an unclassified error for a request that follows the write"
    ),
    "lost": (
        "the ledger has lost what the lookup found before the call. The effect may have existed already, so the "
        f"compensation was not called. {_RESOLVE_ADVICE}, or `rescind waive` to keep the effect"
    ),
}

_UNRECORDED_KEY_MESSAGE = (
    "the lookup finds nothing by idempotency key, but the call is not recorded as having sent one. The step may "
    f"already have been undone by hand, so the compensation was not called. {_RESOLVE_ADVICE}"
)

_REPLACED_MESSAGE = (
    "the step's effect was gone, but the lookup finds one again, which a repeat of the compensation would remove. "
    "Finish the undo by hand, and run `rescind waive` to keep the new effect"
)


class EffectRemains(Exception):
    """The lookup does not confirm the undo yet, and is to be repeated after `delay`.

    If that `is_postponed`, the rollback undoes its other steps first.
    """

    def __init__(self, message: str, delay: timedelta, *, is_postponed: bool = False) -> None:
        super().__init__(message)
        self.delay = delay
        self.is_postponed = is_postponed


class UndoBlocked(Exception):
    """The step needs an operator, but the cause can pass, so reconciliation keeps trying."""


class StillFound(UndoBlocked):
    """The time for verifying the compensation has passed."""


class UnclearEffect(Refused):
    """Nothing shows what the compensation would remove."""


class PossibleDuplicate(Refused):
    """One effect was undone, and nothing shows whether another attempt left a second one."""

    def __init__(self) -> None:
        super().__init__(
            f"the compensation ran once, but {POSSIBLE_DUPLICATE_MESSAGE}. Check the provider, remove any duplicate "
            "and run `rescind resolve`. To avoid this, declare `idempotent` or a lookup by idempotency key"
        )


def _build_ledger_wait(error: LedgerUnavailable) -> EffectRemains:
    message = f"the undo is not confirmed yet, because the ledger is unavailable: {error}"
    return EffectRemains(message, timedelta(seconds=TIMINGS.min_verify_poll_seconds))


def is_non_retryable(tool: AnyTool, error: Exception) -> bool:
    """Return True if the tool explicitly ruled out a retry. Client library errors may be transient and do not."""
    leaves = list(iter_leaf_errors(error))
    if any(map(get_step_kind(tool).is_rejection, leaves)):
        return True
    explicit = [leaf for leaf in leaves if isinstance(leaf, StatedEvidence | ApplicationError)]
    return any(not classify_error(leaf, None).try_again for leaf in explicit)


def is_wrapped_unknown(tool: AnyTool, error: Exception) -> bool:
    """Return whether only its label makes an error final, as for a timeout that is raised again as non-retryable."""
    is_labelled = isinstance(error, ApplicationError) and error.non_retryable
    # A compensation's unreadable response counts even without a lookup, because the step would otherwise be stuck.
    is_unknown = is_labelled and is_inconclusive(error, has_lookup=True)
    return is_unknown and not classify_error(error, tool.proves).nothing_happened


def _is_rejection(tool: AnyTool, error: Exception) -> bool:
    """Return whether the provider has declined the compensation, for another reason than a conflict."""
    evidence = classify_error(error, tool.proves)
    is_declined = is_non_retryable(tool, error) or (evidence.nothing_happened and not evidence.try_again)
    return is_declined and not (isinstance(error, Conflict | Unproven) or is_wrapped_unknown(tool, error))


def _is_final_answer(tool: AnyTool, error: Exception) -> bool:
    """Return whether a rejection is about the effect, unlike a 403, or a 500 that a catch-all lists."""
    return _is_rejection(tool, error) and not (_is_listed_outage(tool, error) or is_denial(error))


def _is_listed_outage(tool: AnyTool, error: Exception) -> bool:
    return get_step_kind(tool).is_caught_by_catch_all(error) and is_inconclusive(error, has_lookup=True)


def _proves_no_effect(tool: AnyTool, error: Exception) -> bool:
    """Return whether the declaration clears the error, and not just through a class that covers lost responses."""
    is_doubtful = _is_listed_outage(tool, error) or carries_lost_response(error)
    return classify_error(error, tool.proves).nothing_happened and not is_doubtful


def _has_unknown_outcome(tool: AnyTool, error: Exception) -> bool:
    """Return whether a compensation that raised may nevertheless have finished, as after a lost response."""
    if _is_rejection(tool, error):
        return False
    is_cleared = classify_error(error, tool.proves).nothing_happened
    return not is_cleared or doubts_listing(tool, error, is_catch_all=False)


class UndoCalls:
    """Calls a tool's functions within the time of one undo attempt."""

    def __init__(self, tool: AnyTool, runtime: WorkerRuntime, params: UndoInput, deadline: float) -> None:
        self.tool = tool
        self.runtime = runtime
        self.params = params
        self.before: JsonValue = None
        self.reason: UndoReason | None = None
        self.explicit_value: JsonValue = None
        self.has_compensated = False
        self.has_found_nothing = False
        self.facts: dict[str, JsonValue] | None = None  # the step's, once the attempt is admitted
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
        is_requested = self.reason is not None and self.reason.kind == "requested"
        is_brief = is_requested or params.last_try is not None or params.arguments is not None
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
        """Run the lookup in a share of the time for the next call."""
        limit = share * self._next_timeout()
        return await _lookup.look_up_within(self.tool, self.runtime, call, self._build_context(), limit=limit)

    async def compensate(
        self, receipt: Receipt[Any, Any], arguments: list[JsonValue] | None, attempt: int
    ) -> Restoration:
        """Call the compensation, with the workflow's own `arguments` if there are any."""
        assert self.tool.compensate is not None  # noqa: S101  (registered only for tools with a compensation)
        compensate = with_fault_injection(self.tool.compensate)
        context = self._build_context()
        context.explicit_undo = explicit = None if arguments is None else ExplicitUndoCall(arguments)
        context.undo_reason, context.is_compensation, context.provided_keys = self.reason, True, self._keys
        extend = functools.partial(
            self.runtime.ledger.extend_undo, self.runtime.effect_address(self.params), attempt
        )
        try:
            async with keep_in_flight(context, extend):
                restoration = await self.runtime.run_tool_function(
                    compensate, receipt, context, limit=self._next_timeout()
                )
        except Exception:
            await wait_for_threads(context, extend)
            raise
        self.has_compensated = True
        if not isinstance(restoration, Restoration):
            actual = type(restoration).__name__
            raise TypeError(f"{self.tool.name}: the compensation returned {actual}; expected Restoration")
        if explicit:
            self.explicit_value = encode_value(explicit.result, get_payload_converter())
        return restoration.model_copy(
            update={"detail": restoration.detail and truncate_and_escape(restoration.detail)}
        )

    async def has_twin(self, receipt: Receipt[Any, Any]) -> bool:
        """Return whether another saga may rely on the step's effect, although the ledger found no conflict."""
        address = self.runtime.effect_address(self.params)
        try:
            if get_step_kind(self.tool).is_transactional:
                return await self.runtime.ledger.has_neighbour(address)
            return await _lookup.has_twin(self.runtime, address, receipt.result)
        except LedgerUnavailable as error:  # the next attempt repeats only the verification
            raise _build_ledger_wait(error) from error

    async def record_fact(self, name: str, value: JsonValue) -> bool:
        """Record a member of `StepFacts`. Return False during an outage, after which the store sends it again."""
        self.facts = (self.facts or {}) | {name: value}
        with suppress(LedgerUnavailable):
            await self.runtime.steps.record_fact(self.runtime.effect_address(self.params), name, value)
            return True
        return False

    def _next_timeout(self) -> timedelta:
        """Return the full undo timeout for the attempt's first call and the remaining time for later calls."""
        remaining = timedelta(seconds=self._deadline - time.monotonic()) - _LEDGER_WRITE_RESERVE
        timeout = self.tool.undo_timeout
        first = not self._has_called
        self._has_called = True
        return timeout if first else max(_MIN_CALL_TIMEOUT, min(timeout, remaining))

    def _build_context(self) -> AttemptContext:
        return create_read_only_attempt(self._deadline, self.before)


class Compensation:
    """The undo of one step, continued from the facts that earlier attempts recorded."""

    def __init__(self, calls: UndoCalls, admission: UndoGo, receipt: Receipt[Any, Any]) -> None:
        self._calls = calls
        self._admission = admission
        self._receipt = receipt
        self._tool = calls.tool
        self._stored = StepFacts.model_validate(admission.facts or {})
        # An earlier attempt has recorded only that it saw an effect, and not which.
        self._may_have_seen_another = self._stored.was_seen
        if self._stored.is_repeat_requested:  # the ledger dropped these facts when the step counted as undone
            self._stored = self._stored.model_copy(update={"was_seen": True, "may_be_half_undone": True})
        self._origin, fetched = parse_origin(admission.origin), get_activity_state().origin
        was_tried = fetched and (fetched.trial_baseline or parse_baseline(calls.before))
        self._guessed_lookup = self._origin.guessed_lookup if self._origin and not was_tried else None
        self._is_adapted = get_step_kind(self._tool).lookup is not None
        self._is_explicit = calls.params.arguments is not None
        self._rejection: str | None = None
        self._admitted_at = time.monotonic()

    async def run(self) -> Restoration:
        """Return the restoration once the step is undone.

        Raises:
            EffectRemains: The lookup does not confirm the undo yet.
            LookupFailed: The lookup is to be repeated.
            UndoBlocked: The step needs an operator for now.
            Exception: The compensation's error, or a `Conflict` or `Refused` that needs an operator.
        """
        restoration = await self._follow_rules()
        return restoration.model_copy(update={"detail": add_version_note(restoration.detail, self._origin)})

    async def _follow_rules(self) -> Restoration:
        if self._stored.undo:
            self._calls.explicit_value = self._stored.undo.value
        sighting = await self._calls.check_system(self._receipt.call) or await self._look_up()
        await self._check_new_name(sighting)
        while True:
            facts = await self._add_twin(self._collect_facts(sighting), sighting)
            action = decide_undo(facts)
            await self._record_key_use(sighting, facts)
            if sighting.error:
                await self._calls.wait_for_lookup(sighting.error, is_optional=action is Action.COMPENSATE)
            match action:
                case Action.COMPENSATE:
                    sighting = await self._compensate_and_look_up(sighting, facts)
                case Action.NO_EFFECT:
                    return Restoration.nothing("the effect existed before the call, so it was left in place")
                case Action.UNDONE:
                    await self._report_doubts(facts)
                    return await self._grade(facts)
                case Action.VERIFY_LATER:
                    raise EffectRemains(self._describe_remains(sighting), self._compute_delay()) from (
                        sighting.error and error_if_serializable(sighting.error)
                    )
                case Action.WAIT:
                    await self._wait(facts)
                case Action.RETRY:
                    message = f"the compensation was not called, because {sighting.reason}"
                    raise RuntimeError(message) from sighting.error
                case _:
                    await self._escalate(sighting, facts)

    async def _escalate(self, sighting: Sighting, facts: UndoFacts) -> NoReturn:
        if can_start_over(facts) and self._can_tell_own_effect(facts, sighting):
            await self._start_over(facts)
        await self._record_last_sighting(was_seen=facts.is_found or self._stored.was_seen_last)
        raise self._build_escalation(sighting, facts)

    async def _check_new_name(self, sighting: Sighting) -> None:
        """End the attempt if its conflict may be with a removed effect, whose name the step has used again."""
        is_open = self._admission.conflict and not (
            self._stored.new_name or self._stored.undo or sighting.error
        )
        if not (is_open and (fact := describe_new_name(self._tool, self._receipt, self._calls.before))):
            return
        ledger = self._calls.runtime.ledger
        key = self._calls.params.key
        seconds = TIMINGS.min_verify_poll_seconds
        waited = (self._calls.now() - activity.info().scheduled_time).total_seconds()
        if not isinstance(sighting.result, Applied):  # the lookup may not show the step's effect yet
            if waited >= _late_requests.get_repeat_delay(self._tool):
                return
            seconds = max(seconds, waited / 2)
        else:
            look_up = functools.partial(self._calls.look_up, share=0.5)
            try:
                fact["replaced"] = await list_replaced_steps(ledger, key, self._tool, self._receipt, look_up)
                await self._calls.record_fact("new_name", fact)
                if await fetch_conflict(ledger, key, fact) == self._admission.conflict:
                    return
            except LedgerUnavailable:
                pass
            except Exception as error:  # noqa: BLE001  (the lookup failed, and is repeated for as long as usual)
                await self._calls.wait_for_lookup(error)
                return
        message = "the undo waits, because the effect may be a new one that has an earlier effect's name"
        raise EffectRemains(message, timedelta(seconds=seconds))

    def _collect_facts(self, sighting: Sighting) -> UndoFacts:
        tool = self._tool
        admission = self._admission
        origin = self._origin
        receipt = self._receipt
        extra_attempts = max(0, len(admission.unproven) - admission.found)
        may_duplicate = origin.may_duplicate if origin else can_duplicate(tool, tool.repeats)
        may_duplicate = may_duplicate and not self._believes_catch_all(sighting)
        found = sighting.result if isinstance(sighting.result, Applied) and not sighting.mismatch else None
        identity = self._identify(found.result) if found else None
        self._may_have_seen_another |= identity not in (None, self._own_identity)
        kind = get_step_kind(tool)
        unknown = self._stored.unknown_undo
        # What a lookup found before the call still counts after a deploy has removed that lookup.
        if tool.lookup is None and (before := parse_baseline(self._calls.before)) and not before.is_keyed:
            sighting = replace(sighting, before=before)
        return UndoFacts(
            declared=_lookup.read_declaration(tool),
            has_lookup=tool.lookup is not None,
            is_adapted=self._is_adapted,
            is_authoritative=tool.authoritative_lookup,
            is_transactional=kind.is_transactional,
            checks_itself=(tool.lookup is not None and not self._is_adapted)
            or (kind is TOOL_KIND and kind.is_idempotent(tool)),
            # An attempt can fail before it reads its key. Once a call has returned, only what was recorded counts.
            sends_key=self._calls.has_read_key
            or bool(unknown and unknown.has_read_key)
            or (kind.undo_names_key and not self._calls.has_compensated),
            names_key=self._calls.names_key,
            # The provider may still be processing a refund whose return the ledger has lost.
            repeat_delay=max(
                _late_requests.get_repeat_delay(tool),
                self._verify_within if self._stored.may_have_returned else 0,
            ),
            undo_delay=tool.verify_within.total_seconds() if tool.verify_within else 0,
            has_effect_id=tool.effect_id is not None,
            states_sharing=states_sharing(tool),
            states_delay=bool(tool.late_for),
            states_verify_within=tool.verify_within is not None,
            stored=self._stored,
            extra_attempts=extra_attempts,
            # A duplicate that is on record gets an undo of its own afterwards.
            may_have_duplicate=may_duplicate and extra_attempts > 0 and not admission.dirty,
            has_conflict=admission.conflict is not None,
            own_identity=self._own_identity,
            is_baseline_stale=admission.is_baseline_stale,
            is_unprotected=admission.is_unprotected,
            # An earlier release recorded no system, and a step that was rebuilt from its history has lost it.
            is_system_unknown=tool.system is not None and not (origin and origin.system),
            is_explicit=self._is_explicit,
            was_escalated=self._calls.params.look_first,
            rejection=self._rejection,
            may_land=self._compute_wait() > 0,
            is_overdue=self._seconds_to_verify <= 0,
            finding=sighting.finding,
            attributed=sighting.compare_with_result(
                tool, receipt.call.request, receipt.result, is_keyless=self._stored.is_keyless
            ),
            now=sighting.now,
            before=sighting.before,
            is_unchanged=sighting.is_unchanged,
            had_lookup=origin is None or has_lookup(origin.undo),
            is_blind=sighting.is_blind,
            may_be_right=sighting.is_blind and sighting.key_doubt is KeyDoubt.UNRECORDED,
            lacks_baseline=self._lacks_baseline(sighting),
            identity=identity,
            reason=sighting.reason,
        )

    def _can_tell_own_effect(self, facts: UndoFacts, sighting: Sighting) -> bool:
        """Return whether the lookup finds the effect by key or generated ID. Anybody can take a name again."""
        if facts.before is None:
            return True
        finds_result = isinstance(sighting.result, Applied) and sighting.result.result == self._receipt.result
        finds_id = facts.has_effect_id and facts.identity == facts.own_identity
        return (finds_result or finds_id) and has_generated_id(self._tool, self._receipt)

    async def _add_twin(self, facts: UndoFacts, sighting: Sighting) -> UndoFacts:
        """Add whether another saga accounts for an effect that a lookup by arguments has found late."""
        if facts.before is None or not has_appeared_late(facts):
            return facts
        if await self._calls.has_twin(self._receipt):  # an equal call has returned the same result
            return replace(facts, has_twin=True)
        ledger = self._calls.runtime.ledger
        address = self._calls.runtime.effect_address(self._calls.params)
        try:
            conflict = await ledger.conflict_of(self._calls.params.key)
            equal_calls = await ledger.list_equal_calls(address)
        except LedgerUnavailable as error:
            raise _build_ledger_wait(error) from error
        # Without `acts_on`, two steps conflict only if they share an effect.
        is_shared = conflict is not None and not self._tool.acts_on
        may_be_theirs = bool(equal_calls) and not self._can_tell_own_effect(facts, sighting)
        return replace(facts, has_twin=is_shared or may_be_theirs)

    async def _start_over(self, facts: UndoFacts) -> NoReturn:
        """Withdraw the compensation's return, because it came before the provider showed the effect.

        The next attempt is then an ordinary one, which checks for conflicts and is retried if it fails. Its lookup has
        seen the effect, so the undo starts over only once.
        """
        await self._record_sighting(facts)
        await self._calls.record_fact("undo", None)
        message = "the effect appeared only after its compensation had returned, so that is called once more"
        raise EffectRemains(message, timedelta(seconds=TIMINGS.min_verify_poll_seconds))

    def _believes_catch_all(self, sighting: Sighting) -> bool:
        """Return whether a catch-all clears the earlier attempts, because the lookup has not shown a second effect."""
        failures = CallFailures.model_validate((self._admission.facts or {}).get("call_failures") or {})
        has_no_answer = sighting.finding is Finding.INCONCLUSIVE and not self._may_have_seen_another
        return has_no_answer and failures.are_all_listed(len(self._admission.unproven))

    def _lacks_baseline(self, sighting: Sighting) -> bool:
        """Return whether a lookup that was expected to search by key finds a keyless call's effect in another way."""
        if not isinstance(sighting.result, Applied):
            return self._stored.lacks_baseline and sighting.finding not in (
                Finding.NOTHING,
                Finding.OTHER_SYSTEM,
            )
        return bool(self._guessed_lookup and sighting.before and self._stored.is_keyless)

    async def _record_key_use(self, sighting: Sighting, facts: UndoFacts) -> None:
        """Keep what the lookup has shown about the call, because it may fail or find nothing next time."""
        if facts.lacks_baseline:
            await self._calls.record_fact("lacks_baseline", value=True)
        if sighting.proves_key and not facts.may_have_duplicate and (origin := get_activity_state().origin):
            get_activity_state().origin = origin.model_copy(update={"has_key": True})
            await self._calls.record_fact("has_key", value=True)

    async def _compensate_and_look_up(self, sighting: Sighting, facts: UndoFacts) -> Sighting:
        """Raise the compensation's error, unless it is the provider's way of saying that the effect is gone."""
        is_missing = sighting.finding is Finding.NOTHING and not self._is_explicit
        self._calls.has_found_nothing = is_missing
        try:
            await self._compensate(sighting, facts)
        except Exception as error:
            # A `Tool` is not looked up first. That is as good only if the author states that nothing has changed since.
            # A classifier speaks for one request, and an earlier one may have cancelled the booking that is not
            # refunded yet. Its errors are retried, and the last attempt looks first.
            may_be_missing = sighting is NO_SIGHTING and isinstance(error, Refused)
            if not ((is_missing or may_be_missing) and _is_rejection(self._tool, error)):
                raise
            self._rejection = get_tool_error_type(error)
            # A `Tool` thereby answers for all of its work.
            if isinstance(error, Refused) and not self._is_adapted:
                self._stored = self._stored.model_copy(update={"was_seen_last": None})
            if (sighting := await self._look_up()).error:
                await self._calls.wait_for_lookup(sighting.error, is_optional=True)
            if decide_undo(self._collect_facts(sighting)) not in (Action.UNDONE, Action.WAIT):
                raise
            return sighting
        return await self._look_up()

    def _compute_wait(self) -> float:
        """Return for how long "not found" proves nothing."""
        return max(self._compute_request_wait(), self._compute_appearance_wait())

    def _compute_request_wait(self) -> float:
        wait = _late_requests.compute_undo_wait(self._tool, self._admission)
        # The provider may reject the undo of what it does not show yet.
        if self._rejection and self._is_adapted and not self._stored.was_seen:
            return max(wait, _late_requests.compute_lag(self._tool, activity.info().scheduled_time))
        return wait

    def _compute_appearance_wait(self) -> float:
        """The provider may also accept the undo of what it does not show yet, and do nothing."""
        returned = self._stored.undo
        if returned is None or self._is_explicit:
            return 0
        if returned.was_seen or returned.was_blind:
            return 0
        lag = _late_requests.compute_lag(self._tool, self._stored.returned_at)
        if ends_at := self._calls.params.run_ends_at:
            return min(lag, (ends_at - _RUN_END_RESERVE - activity.info().started_time).total_seconds())
        return lag

    async def _wait(self, facts: UndoFacts) -> NoReturn:
        # Either a request of the step or an earlier call of the compensation may still arrive.
        waits = [wait for wait in (self._compute_wait(), compute_repeat_wait(facts)) if wait > 0]
        seconds = min(waits, default=0) - (time.monotonic() - self._admitted_at)
        seconds = max(seconds, TIMINGS.min_verify_poll_seconds)
        is_last_look = self._compute_appearance_wait() > 0 and self._compute_request_wait() <= 0
        if not is_last_look:
            message = f"the undo is not confirmed yet, because {_late_requests.describe_wait(seconds)}"
            raise EffectRemains(message, timedelta(seconds=seconds))
        # A last look holds up neither a saga that takes the same name nor the earlier steps. But an operator may be
        # undoing a pivot, for which those steps must wait.
        await self._calls.record_fact("compensated_turn", value=True)
        is_requested = self._calls.reason is not None and self._calls.reason.kind == "requested"
        is_postponed = self._calls.params.late_look is LateLook.POSTPONE and not is_requested
        message = f"the undo is not confirmed yet, because {_late_requests.describe_lag(seconds)}"
        raise EffectRemains(message, timedelta(seconds=seconds), is_postponed=is_postponed)

    @property
    def _is_verified(self) -> bool:
        """Whether the lookup runs after the compensation. A `Tool` otherwise checks its own work."""
        tool = self._tool
        admission = self._admission
        may_have_second = bool(admission.unproven) and tool.repeats is Repeat.LOOKED_UP
        may_have_copy = self._stored.copy_deadline is not None
        # With a stated delay, the compensation itself waits for an unanswered request.
        may_land_later = math.isfinite(_late_requests.compute_default_wait(tool, admission.unanswered_for))
        is_declared = self._is_adapted or tool.verify_within is not None
        return not admission.dirty and (is_declared or may_have_second or may_have_copy or may_land_later)

    async def _look_up(self) -> Sighting:
        if self._stored.undo:
            if not self._is_verified:
                return NO_SIGHTING
            sighting = await self._calls.look_up(self._receipt.call, share=1)
            if self._calls.params.late_look is LateLook.AFTER_EARLIER_STEPS:
                sighting = await self._excuse_failed_lookup(sighting)
            return (
                replace(sighting, before=Baseline(lookup="absent"))
                if self._stored.undo.was_recreated
                else sighting
            )
        tool = self._tool
        params = self._calls.params
        # A `Tool` would use up its attempts within a minute of an outage, so the last one waits for its lookup.
        is_last_attempt = 1 < self._admission.tries == tool.undo_retries.tries and params.last_try is None
        may_be_down = is_last_attempt or self._stored.lookup_outage
        looks_first = params.look_first or tool.authoritative_lookup or may_be_down or self._rejection
        if not (self._is_adapted or (looks_first and tool.lookup)):
            return NO_SIGHTING
        return await self._calls.look_up(self._receipt.call, share=1 if params.look_first else 0.5)

    async def _excuse_failed_lookup(self, sighting: Sighting) -> Sighting:
        """Do without a postponed look that keeps failing, unless the effect has appeared.

        The lookup found nothing right after the compensation. It may now get a 404 because the project is gone.
        """
        if isinstance(sighting.result, Applied) and not self._stored.was_seen:
            await self._calls.record_fact("was_seen", value=True)
        info = activity.info()
        overdue = -_late_requests.compute_lag(self._tool, self._stored.returned_at)
        looking_for = min(overdue, (info.started_time - info.scheduled_time).total_seconds())
        is_worth_repeating = overdue >= 0 and looking_for < TIMINGS.brief_lookup_retry_seconds
        if sighting.error is None or self._stored.was_seen or is_worth_repeating:
            return sighting
        return replace(sighting, finding=Finding.INCONCLUSIVE, error=None)

    @functools.cached_property
    def _own_identity(self) -> str | None:
        return self._identify(self._receipt.result)

    def _identify(self, result: Any) -> str | None:
        return _lookup.identify_effect(self._tool, self._receipt.call.request, result)

    async def _compensate(self, sighting: Sighting, facts: UndoFacts) -> None:
        earlier = self._stored.undo
        receipt = self._receipt
        arguments = self._calls.params.arguments
        if earlier and isinstance(sighting.result, Applied):  # the workflow's arguments name the first effect
            receipt = receipt.model_copy(update={"result": sighting.result.result})
            arguments = None
        await self._record_sighting(facts)
        try:
            restoration = await self._calls.compensate(receipt, arguments, self._admission.attempt)
        except Exception as error:
            await self._record_failure(facts, error)
            raise
        facts = self._collect_facts(sighting)  # only the call shows whether the compensation reads its key
        identity = self._own_identity if receipt is self._receipt else self._identify(receipt.result)
        returned = ReturnedCompensation(
            effects=(*(earlier.effects if earlier else ()), identity),
            restoration=earlier.restoration
            if earlier and restoration.grade is Grade.NOTHING
            else restoration,
            value=self._calls.explicit_value,
            was_seen=facts.was_seen or facts.was_recreated,
            was_recreated=facts.was_recreated,
            may_be_repeated=earlier.may_be_repeated if earlier else is_blind_repeat(facts),
            was_blind=earlier.was_blind if earlier else facts.is_blind,
            was_found_without_key=bool(self._guessed_lookup and facts.before and facts.sees_effect),
            was_unguarded=earlier.was_unguarded
            if earlier
            else is_unguarded_repeat(facts) and restoration.grade is not Grade.NOTHING,
            at=self._calls.now(),
        )
        self._stored = self._stored.model_copy(update={"undo": returned})
        if self._is_verified or facts.may_have_duplicate:  # otherwise the attempt's outcome is recorded next
            await self._calls.record_fact("undo", returned.model_dump(mode="json"))

    async def _record_sighting(self, facts: UndoFacts) -> None:
        """If the worker dies during a refund, only this record lets the next attempt see that the refund worked."""
        if not self._is_adapted or self._stored.was_seen or not facts.sees_effect:
            return
        if not await self._calls.record_fact("was_seen", value=True):
            raise TooLate(
                "the ledger could not record what the lookup found, so the compensation was not called"
            )
        self._stored = self._stored.model_copy(update={"was_seen": True})

    async def _record_failure(self, facts: UndoFacts, error: Exception) -> None:
        is_unknown = _has_unknown_outcome(self._tool, error)
        if is_unknown:
            await self._record_unknown_call(facts, error)
        await self._record_possible_removal(facts, error)
        if facts.is_blind or not (facts.was_seen or facts.sees_effect):
            return
        # After the escalation, a booking that this call has cancelled would pass for an operator's manual undo.
        is_last = self._admission.tries >= (self._calls.params.last_try or self._tool.undo_retries.tries)
        is_retried_later = is_last and not (self._is_explicit or is_non_retryable(self._tool, error))
        if is_retried_later and facts.sees_effect:
            facts = self._collect_facts(await self._calls.look_up(self._receipt.call, share=0.5))
            may_lag = facts.is_adapted and (facts.states_delay or facts.undo_delay)
            await self._record_last_sighting(was_seen=facts.sees_effect and not may_lag)
        # The outage that failed the refund can fail the lookup too. Each fact below then leads to an alert if the
        # booking is gone later. For an activity with a key, `may_be_half_undone` would allow a repeat instead, which
        # could follow a refund by hand.
        has_no_answer = is_retried_later and facts.finding in (Finding.FAILED, Finding.INCONCLUSIVE)
        if facts.is_gone or (has_no_answer and not self._is_adapted):
            await self._calls.record_fact("may_be_half_undone", value=True)
        elif has_no_answer and not is_unknown:
            await self._record_unknown_call(facts, error)

    async def _record_possible_removal(self, facts: UndoFacts, error: Exception) -> None:
        """Record that the failed call may be why the lookup finds nothing later.

        "Expired" answers for a reservation that no lookup has seen, unless a call of ours may have released it.
        """
        # A `Tool` is not looked up first, so its 400 may come from the refund that follows its cancellation.
        is_unchecked = facts.finding is Finding.NO_LOOKUP and find_statuses(error).isdisjoint((404, 410))
        if facts.sees_effect or self._stored.was_seen_last or is_unchecked:
            await self._record_last_sighting(was_seen=False)
        elif _is_final_answer(self._tool, error):
            return
        elif not (self._was_already_gone(facts) and _proves_no_effect(self._tool, error)):
            await self._record_last_sighting(was_seen=False)
        elif _is_rejection(self._tool, error):
            # A 403 can end this attempt like an answer, and must then alert. It is not stored, so that the next
            # attempt can still believe "expired".
            self._stored = self._stored.model_copy(update={"was_seen_last": False})

    def _was_already_gone(self, facts: UndoFacts) -> bool:
        """Return whether the lookup has never seen the effect, although the provider's delay has passed.

        Before that, the call's first request may have cancelled a booking that the lookup did not show yet.
        """
        lag = _late_requests.compute_lag(self._tool, self._stored.returned_at)
        may_be_hidden = lag > 0 or facts.may_land
        return facts.is_gone and not (facts.was_seen or may_be_hidden)

    async def _record_last_sighting(self, *, was_seen: bool | None) -> None:
        if self._tool.lookup and self._stored.was_seen_last is not was_seen:
            await self._calls.record_fact("was_seen_last", value=was_seen)
            self._stored = self._stored.model_copy(update={"was_seen_last": was_seen})

    async def _record_unknown_call(self, facts: UndoFacts, error: Exception) -> None:
        earlier = self._stored.unknown_undo
        has_read_key = self._calls.has_read_key or bool(earlier and earlier.has_read_key)
        await self._calls.record_fact(
            "unknown_undo",
            {
                "has_read_key": has_read_key,
                "names_key": facts.names_key,
                "was_changed": facts.is_key_changed,
                "has_timed_out": is_timeout(error) or bool(earlier and earlier.has_timed_out),
            },
        )

    async def _report_doubts(self, facts: UndoFacts) -> None:
        try:
            if is_unrepeated(facts):
                await report_unrepeated_undo(self._calls.runtime, self._calls.params)
            elif facts.stored.undo and facts.stored.undo.was_unguarded:
                await report_unguarded_repeat(self._calls.runtime, self._calls.params)
            elif has_overruled_lookup(facts):
                await report_overruled_lookup(self._calls.runtime, self._calls.params)
            elif has_refuted_guess(facts, self._guessed_lookup):
                await report_skipped_baseline(self._calls.runtime, self._calls.params)
        except (LedgerUnavailable, RPCError) as error:
            message = f"the compensation is not called again, but operators could not be told yet: {error}"
            raise EffectRemains(message, timedelta(seconds=TIMINGS.min_verify_poll_seconds)) from error

    async def _grade(self, facts: UndoFacts) -> Restoration:
        """Search the ledger for another saga's equal call only if that would change the grade."""
        alone = grade_undo(facts)
        shared = grade_undo(replace(facts, has_twin=True))
        return shared if shared != alone and await self._calls.has_twin(self._receipt) else alone

    @property
    def _verify_within(self) -> float:
        declared = self._tool.verify_within
        default = max(TIMINGS.default_verify_seconds, self._tool.late_for.total_seconds())
        return default if declared is None else declared.total_seconds()

    @property
    def _seconds_to_verify(self) -> float:
        elapsed = (self._calls.now() - self._stored.undo.at).total_seconds() if self._stored.undo else 0
        return self._verify_within - elapsed

    def _compute_delay(self) -> timedelta:
        """Wait for a quarter of the time so far, so that even a long verification takes few lookups."""
        left = self._seconds_to_verify
        seconds = min((self._verify_within - left) / 4, TIMINGS.max_verify_poll_seconds, left)
        return timedelta(seconds=max(seconds, TIMINGS.min_verify_poll_seconds))

    def _describe_remains(self, sighting: Sighting) -> str:
        why = sighting.result.why if isinstance(sighting.result, Applied) else sighting.reason
        problem = truncate_and_escape(why or "the lookup still finds the effect")
        return f"the compensation reported success and is not called again, but {problem}"

    def _build_escalation(self, sighting: Sighting, facts: UndoFacts) -> Exception:
        finding = interpret_undo(facts).finding
        if finding is Finding.OTHER_SYSTEM:
            return UndoBlocked(sighting.reason)
        if self._stored.undo:
            if finding in (Finding.NO_LOOKUP, Finding.INCONCLUSIVE, Finding.UNCLEAR_OWNER):
                return PossibleDuplicate()
            return StillFound(
                f"{self._describe_remains(sighting)} after {self._verify_within:g} s. The lookup is repeated. "
                f"{_RESOLVE_ADVICE}; if the provider only needs longer, raise verify_within"
            )
        if (other := self._admission.conflict) or facts.is_replaced:
            return Conflict(format_conflict(other, self._tool) if other else _REPLACED_MESSAGE)
        if finding is Finding.UNCLEAR_OWNER:
            message = _SKIPPED_BASELINE_MESSAGE if facts.lacks_baseline else _EARLIER_EFFECT_MESSAGE
            message = _BASELINE_DOUBTS[facts.before.doubt] if facts.before and facts.before.doubt else message
            return sighting.error or UnclearEffect(_UNRECORDED_KEY_MESSAGE if facts.may_be_right else message)
        message = (
            f"the workflow called {self._stored.overlapping_call} itself, which may have undone some or all of this "
            f"step, so the compensation was not called. {_RESOLVE_ADVICE}. To avoid this, replace such calls with "
            "saga.undo behind workflow.patched(), declare effect_id= or acts_on= if they concern other effects, or "
            "declare undoes_remainder=True if that is true of the compensation"
        )
        return UndoBlocked(message) if self._tool.lookup else UnclearEffect(message)
