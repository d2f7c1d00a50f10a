"""What an admitted undo attempt does: collect the facts, and act as `protocol/_undo_rules.py` decides.

`Compensation.run` is the main path. It usually runs the lookup, calls the compensation, runs the lookup again, and
returns a grade. Any other end is an error of `_undo_errors.py` or of the compensation, which `_undo.py` records.
`_undo_calls.py` makes the calls to the tool. `protocol/_undo_facts.py` explains each fact.

An edit must keep these invariants:

- Only `decide_undo` may lead to a call of the compensation.
- An attempt can die at any `await`, and the next one knows only what the ledger has. So `was_seen` is recorded before
  the compensation is called, its return before the lookup that verifies it, and an alert is sent before the step
  counts as undone.
- `UndoCalls.record_fact` does not change `Compensation._stored`, which is the copy that the rules read. A fact that
  must affect the rest of this attempt is written to both.
"""

import functools
import math
import time
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, NoReturn

from pydantic import JsonValue
from temporalio import activity
from temporalio.service import RPCError

from rescind._core._timings import TIMINGS
from rescind._core.adapters._declines import find_statuses, is_timeout
from rescind._core.adapters._lookup import Baseline, parse_baseline
from rescind._core.adapters._result_checks import StateMayLag
from rescind._core.adapters._step_kind import (
    TOOL_KIND,
    can_duplicate,
    choose_repeat,
    get_step_kind,
    has_state,
    states_sharing,
)
from rescind._core.contract._errors import error_if_serializable
from rescind._core.contract._models import Applied, Grade, Receipt, Repeat, Restoration
from rescind._core.contract._sentences import UNDO_WAIT_PREFIX
from rescind._core.ledger._errors import LedgerUnavailable
from rescind._core.ledger._step_row import UndoGo
from rescind._core.protocol._evidence import Action, Finding
from rescind._core.protocol._payloads import LateLook, has_lookup
from rescind._core.protocol._step_facts import ReturnedCompensation
from rescind._core.protocol._undo_facts import AttemptFacts, LedgerFacts, LookupFacts, ToolFacts, UndoFacts
from rescind._core.protocol._undo_rules import (
    can_start_over,
    compute_repeat_wait,
    decide_undo,
    grade_undo,
    has_appeared_late,
    has_overruled_lookup,
    has_refuted_guess,
    is_blind_repeat,
    is_unguarded_repeat,
    is_unrepeated,
)
from rescind._core.worker.coordination._step_notices import (
    report_overruled_lookup,
    report_resent_request,
    report_skipped_baseline,
    report_undo_of_missing_effect,
    report_unguarded_repeat,
    report_unrepeated_undo,
)
from rescind._core.worker.lookup import _fingerprints, _late_requests, _lookup
from rescind._core.worker.lookup._key_use import KeyDoubt
from rescind._core.worker.lookup._lookup import NO_SIGHTING, Sighting
from rescind._core.worker.lookup._reused_names import (
    describe_new_name,
    is_undone_by_name,
    list_replaced_steps,
)
from rescind._core.worker.runtime._attempt import get_activity_state
from rescind._core.worker.runtime._deadlines import fetch_run_end
from rescind._core.worker.runtime._failures import TooLate, get_tool_error_type
from rescind._core.worker.runtime._versions import add_version_note
from rescind._core.worker.undo import _late_effects
from rescind._core.worker.undo._undo_calls import UndoCalls
from rescind._core.worker.undo._undo_errors import (
    AwaitsProvider,
    EffectRemains,
    build_escalation,
    describe_unconfirmed_undo,
    has_unknown_outcome,
    is_final_answer,
    is_non_retryable,
    is_rejection,
    proves_no_effect,
)
from rescind.evidence import Refused


class Compensation:
    """One attempt to undo a step, continued from the facts that earlier attempts recorded.

    Attributes:
        _stored: The step's facts. `_stored.undo` is set once a compensation has returned, also in an earlier attempt.
        _is_adapted: Whether the lookup is the application's own function, as opposed to a `Tool`'s.
        _is_explicit: Whether the workflow called the compensation itself, with its own arguments.
        _rejection: The type of the error by which the provider has said, in this attempt, that the effect may be gone.
        _is_old: See `LedgerFacts.is_old`.
    """

    def __init__(self, calls: UndoCalls, admission: UndoGo, receipt: Receipt[Any, Any]) -> None:
        self._calls = calls
        self._admission = admission
        self._receipt = receipt
        self._tool = calls.tool
        self._stored = admission.facts
        if self._stored.is_repeat_requested:  # the ledger dropped these facts when the step counted as undone
            self._stored = self._stored.model_copy(update={"was_seen": True, "may_be_half_undone": True})
        self._origin = admission.origin
        self._guessed_lookup = self._find_guessed_lookup()
        self._is_adapted = get_step_kind(self._tool).lookup is not None
        self._is_explicit = calls.params.arguments is not None
        self._rejection: str | None = None
        self._is_old = False
        self._admitted_at = time.monotonic()
        self._run_ends_at = calls.params.run_ends_at
        # A slow lookup may describe the provider as it was at the start, so that time decides whether it is overdue.
        self._verification_began_at = calls.now()

    def _find_guessed_lookup(self) -> str | None:
        """Return the lookup's checksum if it did not run before the call, on the guess that it searches by key."""
        # `trial_baseline` is set on a stored step whose lookup ran before the call after all, and found nothing.
        if self._origin is None or self._origin.trial_baseline or parse_baseline(self._calls.before):
            return None
        return self._origin.guessed_lookup

    # The main path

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
        """Do what `decide_undo` returns until the attempt ends. Only `COMPENSATE` leads to another round."""
        if self._stored.undo:
            self._calls.explicit_value = self._stored.undo.value
        sighting = await self._calls.check_system(self._receipt.call)
        if sighting is None:  # nothing shows that this worker reaches another system
            sighting = await self._look_up()
        await self._check_new_name(sighting)
        while True:
            await self._check_age(sighting)
            facts = await self._add_twin(self._collect_facts(sighting), sighting)
            action = decide_undo(facts)
            await self._record_key_use(sighting, facts)
            if sighting.error:  # the action applies only once the lookup has failed for too long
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
                    remains = EffectRemains(describe_unconfirmed_undo(sighting), self._compute_verify_delay())
                    raise remains from (sighting.error and error_if_serializable(sighting.error))
                case Action.WAIT:
                    await self._wait(facts)
                case Action.RETRY:
                    message = f"the compensation was not called, because {sighting.reason}"
                    raise RuntimeError(message) from sighting.error
                case _:
                    await self._escalate(sighting, facts)

    # Running the lookup

    async def _look_up(self) -> Sighting:
        """Run the lookup if the undo needs it at this stage, and otherwise return `NO_SIGHTING`."""
        if self._stored.undo:
            return await self._verify(self._stored.undo)
        if not self._looks_before_call():
            return NO_SIGHTING
        # The compensation needs time too, but an attempt with `look_first` has twice as much.
        share = 1 if self._calls.params.look_first else 0.5
        return await self._calls.look_up(self._receipt.call, share=share)

    def _looks_before_call(self) -> bool:
        """Return whether the lookup runs while no compensation has returned. A `Tool` needs a reason for that."""
        tool = self._tool
        params = self._calls.params
        if self._is_adapted:
            return True
        if tool.lookup is None:
            return False
        if params.look_first or tool.authoritative_lookup or self._rejection:
            return True
        # A `Tool` would use up its attempts within a minute of an outage, so the last one waits for its lookup.
        tries = self._admission.tries
        is_last_retry = tries > 1 and tries == tool.undo_retries.tries and params.last_try is None
        return is_last_retry or bool(self._stored.lookup_outage)

    async def _verify(self, returned: ReturnedCompensation) -> Sighting:
        """Run the lookup after the compensation has returned."""
        if self._run_ends_at and self._compute_last_look_wait() > 0:
            # The workflow's estimate ignores its wait for a worker, and the time that earlier runs have used.
            self._run_ends_at = await fetch_run_end() or self._run_ends_at
        self._verification_began_at = self._calls.now()
        if not self._needs_verification():
            return NO_SIGHTING
        sighting = await self._calls.look_up(self._receipt.call, share=1)
        if self._calls.params.late_look is LateLook.AFTER_EARLIER_STEPS:
            # Once the effect has appeared, a later attempt must not excuse a lookup that fails.
            if isinstance(sighting.result, Applied) and not self._stored.was_seen:
                await self._calls.record_fact("was_seen", value=True)
            if isinstance(sighting.result, Applied) and returned.awaits_request:
                await self._record_awaits_request(returned, value=False)
            sighting = await _late_effects.excuse_failed_look(
                self._calls, self._admission, self._stored, sighting
            )
        if returned.was_recreated:  # another saga had undone what the baseline shows
            return replace(sighting, before=Baseline(lookup="absent"))
        return sighting

    def _needs_verification(self) -> bool:
        """Return whether the lookup runs after the compensation. A `Tool` otherwise checks its own work."""
        tool = self._tool
        admission = self._admission
        if admission.has_second_effect:  # a second effect is on record, and gets its own undo next
            return False
        if self._is_adapted or tool.verify_within is not None:
            return True
        may_have_second = bool(admission.unproven) and tool.repeats is Repeat.LOOKED_UP
        may_have_copy = self._stored.copy_deadline is not None
        # The wait is finite if a request went unanswered and the default delay applies, even if that has passed. With
        # a stated delay, the compensation itself waits for such a request.
        may_land_later = math.isfinite(_late_requests.compute_default_wait(tool, admission.unanswered_for))
        return may_have_second or may_have_copy or may_land_later

    async def _check_new_name(self, sighting: Sighting) -> None:
        """End the attempt if its conflict may only be with a removed effect, whose name the step has used again.

        The ledger reports a conflict when it admits an attempt, so only the next attempt can proceed without it.
        `_reused_names.py` lists the conditions.
        """
        if not self._admission.conflict or sighting.error:
            return
        if self._stored.new_name or self._stored.undo:
            return
        new_name = describe_new_name(self._tool, self._receipt, self._calls.before)
        if not new_name:
            return

        seconds = TIMINGS.min_verify_poll_seconds
        waited = (self._calls.now() - activity.info().scheduled_time).total_seconds()
        if isinstance(sighting.result, Applied):
            may_be_cleared = await self._record_new_name(new_name)
        else:  # the lookup may not show the step's effect yet
            may_be_cleared = waited < _late_requests.get_repeat_delay(self._tool)
            seconds = max(seconds, waited / 2)
        if may_be_cleared:
            message = "the undo waits, because the effect may be a new one that has an earlier effect's name"
            raise EffectRemains(message, timedelta(seconds=seconds))

    async def _record_new_name(self, new_name: dict[str, JsonValue]) -> bool:
        """Record which earlier effects the step has replaced. Return whether that may have changed its conflict."""
        ledger = self._calls.runtime.ledger
        key = self._calls.params.key
        look_up = functools.partial(self._calls.look_up, share=0.5)
        try:
            new_name["replaced"] = await list_replaced_steps(ledger, key, self._tool, self._receipt, look_up)
            await self._calls.record_fact("new_name", new_name)
            return await ledger.conflict_of(key, new_name) != self._admission.conflict
        except LedgerUnavailable:
            return True
        except Exception as error:  # noqa: BLE001  (the lookup failed, and is repeated for as long as usual)
            await self._calls.wait_for_lookup(error)
            return False

    # Collecting the facts

    def _collect_facts(self, sighting: Sighting) -> UndoFacts:
        """Return what the attempt knows after this result of the lookup."""
        identity = None
        if isinstance(sighting.result, Applied) and not sighting.mismatch:
            identity = sighting.now.identity if sighting.now else self._identify(sighting.result.result)
        return UndoFacts(
            declared=_lookup.read_declaration(self._tool),
            tool=self._collect_tool_facts(),
            stored=self._stored,
            ledger=self._collect_ledger_facts(),
            attempt=self._collect_attempt_facts(is_by_key=sighting.before is None),
            lookup=self._collect_lookup_facts(sighting, identity),
        )

    def _collect_tool_facts(self) -> ToolFacts:
        tool = self._tool
        kind = get_step_kind(tool)
        is_tool_with_lookup = tool.lookup is not None and not self._is_adapted
        is_deduplicated_tool = kind is TOOL_KIND and kind.is_idempotent(tool)
        return ToolFacts(
            has_lookup=tool.lookup is not None,
            is_adapted=self._is_adapted,
            is_tool=kind is TOOL_KIND,
            has_state=has_state(tool),
            is_undo_idempotent=kind.is_undo_idempotent,
            is_authoritative=tool.authoritative_lookup,
            is_transactional=kind.is_transactional,
            checks_itself=is_tool_with_lookup or is_deduplicated_tool,
            names_key=self._calls.names_key,
            undo_delay=tool.verify_within.total_seconds() if tool.verify_within else 0,
            has_effect_id=tool.effect_id is not None,
            states_sharing=states_sharing(tool) or kind.creates,
            states_delay=bool(tool.late_for),
            states_verify_within=tool.verify_within is not None,
            restores_old_value=kind.restores_old_value,
        )

    def _collect_ledger_facts(self) -> LedgerFacts:
        admission = self._admission
        origin = self._origin
        is_retry_unsafe = origin.may_duplicate if origin else self._are_retries_unsafe()
        extra_attempts = len(admission.unproven)
        if admission.found:  # one of those attempts made the effect that is being undone
            extra_attempts = max(0, extra_attempts - 1)
        return LedgerFacts(
            extra_attempts=extra_attempts,
            # A duplicate that is on record gets an undo of its own afterwards.
            may_have_duplicate=is_retry_unsafe and extra_attempts > 0 and not admission.has_second_effect,
            has_conflict=admission.conflict is not None,
            own_identity=self._own_identity,
            is_baseline_stale=admission.is_baseline_stale,
            is_unprotected=admission.is_unprotected,
            # The system is not recorded for an old step, or for one that was rebuilt from its history.
            is_system_unknown=self._tool.system is not None and not (origin and origin.system),
            is_undone_by_name=self._is_undone_by_name,
            is_old=self._is_old,
            had_lookup=origin is None or has_lookup(origin.undo),
        )

    def _are_retries_unsafe(self) -> bool:
        """Judge a step without an origin. If it must not be repeated, an earlier declaration has allowed its retry."""
        repeat = choose_repeat(self._tool)
        return repeat is Repeat.NEVER or can_duplicate(self._tool, repeat)

    def _collect_attempt_facts(self, *, is_by_key: bool) -> AttemptFacts:
        repeat_delay = _late_requests.get_repeat_delay(self._tool)
        # The provider may still be processing a refund whose return the ledger has lost.
        if self._stored.may_have_returned:
            repeat_delay = max(repeat_delay, self._verify_within)
        return AttemptFacts(
            is_explicit=self._is_explicit,
            was_escalated=self._calls.params.look_first,
            rejection=self._rejection,
            sends_key=self._sends_key(),
            repeat_delay=repeat_delay,
            max_repeat_delay=self._calls.max_repeat_delay,
            may_land=self._compute_absence_wait(is_by_key=is_by_key) > 0,
            is_overdue=self._compute_verify_time_left(self._verification_began_at) <= 0,
        )

    def _collect_lookup_facts(self, sighting: Sighting, identity: str | None) -> LookupFacts:
        tool = self._tool
        receipt = self._receipt
        if tool.lookup is None:
            # What a lookup found before the call still counts after a deploy has removed that lookup.
            before = parse_baseline(self._calls.before)
            if before and not before.is_keyed:
                sighting = replace(sighting, before=before)
        return LookupFacts(
            finding=sighting.finding,
            attributed=sighting.compare_with_result(
                tool, receipt.call.request, receipt.result, is_keyless=self._stored.is_keyless
            ),
            now=sighting.now,
            before=sighting.before,
            is_unchanged=sighting.is_unchanged,
            is_blind=sighting.is_blind,
            may_be_right=sighting.is_blind and sighting.key_doubt is KeyDoubt.UNRECORDED,
            lacks_baseline=self._lacks_baseline(sighting),
            identity=identity,
            reason=sighting.reason,
        )

    def _sends_key(self) -> bool:
        if self._has_any_call_read_key():
            return True
        # A call can fail before it reads its key, so its code counts too. But one that has returned did not read it.
        return get_step_kind(self._tool).undo_names_key and not self._calls.has_compensated

    def _has_any_call_read_key(self) -> bool:
        """Return whether the compensation read its key in this attempt, or in a call with an unknown outcome."""
        earlier = self._stored.unknown_undo
        return self._calls.has_read_key or bool(earlier and earlier.has_read_key)

    def _lacks_baseline(self, sighting: Sighting) -> bool:
        """Return whether the effect may have existed before the call, and no baseline was taken that would show it.

        The lookup was expected to search by key, but it has found the effect without one, and the call sent none.
        """
        if isinstance(sighting.result, Applied):
            return bool(self._guessed_lookup and sighting.before and self._stored.is_keyless)
        if sighting.finding in (Finding.NOTHING, Finding.OTHER_SYSTEM):
            return False
        return self._stored.lacks_baseline  # this lookup cannot tell, so an earlier attempt's result counts

    @functools.cached_property
    def _is_undone_by_name(self) -> bool:
        baseline = parse_baseline(self._calls.before)
        if not (baseline and baseline.was_down) or get_step_kind(self._tool).creates:
            return False
        return is_undone_by_name(self._tool, self._receipt)

    @functools.cached_property
    def _own_identity(self) -> str | None:
        return self._identify(self._receipt.result)

    def _identify(self, result: Any) -> str | None:
        return _fingerprints.identify_effect(self._tool, self._receipt.call.request, result)

    async def _add_twin(self, facts: UndoFacts, sighting: Sighting) -> UndoFacts:
        """Add `has_twin`: whether another saga accounts for an effect that a lookup by arguments has found late."""
        if facts.lookup.before is None or not has_appeared_late(facts):
            return facts
        if await self._calls.has_twin(self._receipt):  # an equal call has returned the same result
            return facts.with_twin(has_twin=True)
        has_twin = await _late_effects.may_belong_to_another_saga(
            self._tool, self._calls.runtime, self._calls.params, self._receipt, facts=facts, sighting=sighting
        )
        return facts.with_twin(has_twin=has_twin)

    async def _check_age(self, sighting: Sighting) -> None:
        """Note whether a key's age can explain why an effect is gone that outlasted the last attempt."""
        has_vanished = self._stored.was_seen_last and sighting.finding is Finding.NOTHING
        is_by_key = self._is_adapted and sighting.before is None
        has_other_explanation = self._stored.undo or self._stored.was_with_operator
        if has_vanished and is_by_key and not has_other_explanation:
            self._is_old = await self._calls.fetch_call_age() > TIMINGS.key_lifetime_seconds

    async def _record_key_use(self, sighting: Sighting, facts: UndoFacts) -> None:
        """Keep what the lookup has shown about the call, because it may fail or find nothing next time."""
        if facts.lookup.lacks_baseline:
            await self._calls.record_fact("lacks_baseline", value=True)
        # If there may be a duplicate, an effect that is found by key shows only that one of the attempts sent it.
        if not sighting.proves_key or facts.ledger.may_have_duplicate:
            return
        state = get_activity_state()
        if state.origin:
            state.origin = state.origin.model_copy(update={"has_key": True})  # for this attempt's next lookup
            await self._calls.record_fact("has_key", value=True)

    # Calling the compensation

    async def _compensate_and_look_up(self, sighting: Sighting, facts: UndoFacts) -> Sighting:
        """Call the compensation, and return what the lookup shows afterwards.

        The compensation's error is raised, unless it is the provider's way of saying that the effect is gone.
        """
        is_missing = sighting.finding is Finding.NOTHING and not self._is_explicit
        self._calls.has_found_nothing = is_missing
        try:
            await self._compensate(sighting, facts)
        except Exception as error:
            # A `Tool` is not looked up first, so only `Refused`, by which its author states that nothing has changed,
            # can replace that lookup. A classified error speaks for one request, and an earlier request may have
            # cancelled a booking that is not refunded yet. Such errors are retried, and the last attempt looks first.
            may_be_missing = is_missing or (sighting is NO_SIGHTING and isinstance(error, Refused))
            if not (may_be_missing and is_rejection(self._tool, error)):
                raise
            sighting = await self._look_up_after_rejection(error)
            if decide_undo(self._collect_facts(sighting)) not in (Action.UNDONE, Action.WAIT):
                raise
            return sighting
        return await self._look_up()

    async def _look_up_after_rejection(self, error: Exception) -> Sighting:
        """Note the provider's rejection for the rules, and check whether the effect is really gone."""
        self._rejection = get_tool_error_type(error)
        if self._is_adapted:
            self._is_old = await self._calls.fetch_call_age() > TIMINGS.key_lifetime_seconds
        # A `Tool`'s `Refused` covers all of its work, so its failed calls are no longer suspected of half an undo.
        if isinstance(error, Refused) and not self._is_adapted:
            self._stored = self._stored.model_copy(update={"was_seen_last": None})
        sighting = await self._look_up()
        if sighting.error:
            await self._calls.wait_for_lookup(sighting.error, is_optional=True)
        return sighting

    async def _compensate(self, sighting: Sighting, facts: UndoFacts) -> None:
        """Call the compensation once, and record that it returned or how it failed."""
        receipt = self._receipt
        arguments = self._calls.params.arguments
        if self._stored.undo and isinstance(sighting.result, Applied):
            # This call undoes a second effect. The stored result and the workflow's arguments both name the first.
            receipt = receipt.model_copy(update={"result": sighting.result.result})
            arguments = None
        await self._record_was_seen(facts)
        lag = _late_requests.compute_state_lag(self._tool, self._admission, self._stored.returned_at)
        self._calls.state_fresh_at = self._admitted_at + lag
        was_gone = await self._is_gone_unexplained(facts)
        self._calls.is_unsafe_repeat = facts.stored.unknown_undo is not None and not facts.is_repeat_harmless
        try:
            restoration = await self._calls.compensate(receipt, arguments, self._admission.attempt)
        except StateMayLag as error:
            seconds = max(error.seconds, TIMINGS.min_verify_poll_seconds)
            message = f"{UNDO_WAIT_PREFIX}{_late_requests.describe_lag(seconds)}"
            raise AwaitsProvider(message, timedelta(seconds=seconds)) from None
        except Exception as error:
            await self._record_failure(facts, error)
            raise

        facts = self._collect_facts(sighting)  # only the call shows whether the compensation reads its key
        identity = self._own_identity if receipt is self._receipt else self._identify(receipt.result)
        returned = self._describe_return(facts, restoration, identity)
        if (resent := self._calls.resent) and not facts.is_repeat_harmless:
            await report_resent_request(self._calls.runtime, self._calls.params, resent, is_undo=True)
            returned = returned.model_copy(update={"resent": resent.names})
        if was_gone and restoration.grade is not Grade.NOTHING:
            await report_undo_of_missing_effect(self._calls.runtime, self._calls.params)
        self._stored = self._stored.model_copy(update={"undo": returned})
        # Otherwise the attempt's outcome is recorded next, so this write can be saved.
        if self._needs_verification() or facts.ledger.may_have_duplicate:
            await self._calls.record_fact("undo", returned.model_dump(mode="json"))

    async def _is_gone_unexplained(self, facts: UndoFacts) -> bool:
        """Return whether somebody else must have removed the effect, so that a compensation may undo it twice."""
        if self._is_explicit or self._tool.undoes_remainder or not self._is_adapted:
            return False
        # A call with an unknown outcome may have had no effect, and an earlier compensation may have removed it.
        has_own_cause = self._admission.unproven or self._stored.unknown_undo or self._stored.undo
        if has_own_cause or facts.lookup.finding is not Finding.NOTHING or not self._was_already_gone(facts):
            return False
        is_by_key = facts.lookup.before is None
        return not is_by_key or await self._calls.fetch_call_age() <= TIMINGS.key_lifetime_seconds

    def _describe_return(
        self, facts: UndoFacts, restoration: Restoration, identity: str | None
    ) -> ReturnedCompensation:
        """Return the stored fact `undo`, given the facts from before the call that has just returned."""
        lookup = facts.lookup
        has_acted = restoration.grade is not Grade.NOTHING
        returned = ReturnedCompensation(
            effects=(identity,),
            restoration=restoration,
            value=self._calls.explicit_value,
            was_seen=facts.lookup_can_see_effect or facts.was_recreated,
            was_recreated=facts.was_recreated,
            may_be_repeated=is_blind_repeat(facts),
            was_blind=lookup.is_blind,
            was_found_without_key=bool(self._guessed_lookup and lookup.before and lookup.finds_new_effect),
            was_unguarded=is_unguarded_repeat(facts) and has_acted,
            at=self._calls.now(),
        )
        earlier = self._stored.undo
        if earlier is None:
            return returned
        # The call was for a second effect, so the doubts about the first call stay as they are.
        return returned.model_copy(
            update={
                "effects": (*earlier.effects, identity),
                "restoration": restoration if has_acted else earlier.restoration,
                "may_be_repeated": earlier.may_be_repeated,
                "was_blind": earlier.was_blind,
                "was_unguarded": earlier.was_unguarded,
            }
        )

    async def _record_was_seen(self, facts: UndoFacts) -> None:
        """Record that an adapted lookup has found the effect, or end the attempt if the ledger is unavailable.

        If the worker dies during a refund, only this record lets the next attempt see that the refund worked.
        """
        if not self._is_adapted or self._stored.was_seen or not facts.lookup.finds_new_effect:
            return
        if not await self._calls.record_fact("was_seen", value=True):
            raise TooLate(
                "the ledger could not record what the lookup found, so the compensation was not called"
            )
        self._stored = self._stored.model_copy(update={"was_seen": True})

    # Recording a failed call

    async def _record_failure(self, facts: UndoFacts, error: Exception) -> None:
        """Record what a later attempt needs to judge a missing effect: whether this call may have removed it."""
        is_unknown = has_unknown_outcome(self._tool, error)
        if is_unknown:
            await self._record_unknown_call(facts, error)
        await self._record_possible_removal(facts, error)

        # The remaining facts rely on a lookup that can see the effect.
        if facts.lookup.is_blind or not (facts.lookup_can_see_effect or facts.lookup.finds_new_effect):
            return
        is_last = self._admission.tries >= (self._calls.params.last_try or self._tool.undo_retries.tries)
        is_retried_later = is_last and not (self._is_explicit or is_non_retryable(self._tool, error))
        if is_retried_later and facts.lookup.finds_new_effect:
            facts = await self._check_effect_outlasted_call()

        # The outage that failed the refund can fail the lookup too. Each fact below then leads to an alert if the
        # booking is gone later. For an activity with a key, `may_be_half_undone` would allow a repeat instead, which
        # could follow a refund by hand.
        has_no_answer = is_retried_later and facts.lookup.finding in (Finding.FAILED, Finding.INCONCLUSIVE)
        if facts.lookup.is_gone or (has_no_answer and not self._is_adapted):
            await self._calls.record_fact("may_be_half_undone", value=True)
        elif has_no_answer and not is_unknown:
            await self._record_unknown_call(facts, error)

    async def _check_effect_outlasted_call(self) -> UndoFacts:
        """Run the lookup after the last failed call, record whether it still finds the effect, and return the facts.

        Otherwise a booking that this call has cancelled would later pass for an operator's manual undo.
        """
        facts = self._collect_facts(await self._calls.look_up(self._receipt.call, share=0.5))
        may_lag = facts.tool.is_adapted and (facts.tool.states_delay or facts.tool.undo_delay)
        await self._record_was_seen_last(value=facts.lookup.finds_new_effect and not may_lag)
        return facts

    async def _record_possible_removal(self, facts: UndoFacts, error: Exception) -> None:
        """Set `was_seen_last` to False if the failed call may be why the lookup finds nothing later.

        While that fact is not False, a rejection such as "expired" can close a step that no lookup has seen, without an
        alert. That is wrong if an earlier call of ours may have released the reservation.
        """
        # A `Tool` is not looked up first, so its 400 may come from the refund that follows its cancellation.
        was_not_looked_up = facts.lookup.finding is Finding.NO_LOOKUP
        is_unchecked = was_not_looked_up and find_statuses(error).isdisjoint((404, 410))
        if facts.lookup.finds_new_effect or self._stored.was_seen_last or is_unchecked:
            await self._record_was_seen_last(value=False)
            return
        if is_final_answer(self._tool, error):
            return
        has_removed_nothing = self._was_already_gone(facts) and proves_no_effect(self._tool, error)
        if not has_removed_nothing:
            await self._record_was_seen_last(value=False)
        elif is_rejection(self._tool, error):
            # A 403 can end this attempt like an answer, and must then alert. It is not stored, so that the next
            # attempt can still believe "expired".
            self._stored = self._stored.model_copy(update={"was_seen_last": False})

    def _was_already_gone(self, facts: UndoFacts) -> bool:
        """Return whether the lookup has never seen the effect, although the provider's delay has passed.

        Before that, the call's first request may have cancelled a booking that the lookup did not show yet.
        """
        # If the time of the call's return is not recorded, it still came before this undo was scheduled.
        returned_by = self._stored.returned_at or activity.info().scheduled_time
        lag = _late_requests.compute_lag(self._tool, returned_by)
        may_be_hidden = lag > 0 or facts.attempt.may_land
        return facts.lookup.is_gone and not (facts.lookup_can_see_effect or may_be_hidden)

    async def _record_was_seen_last(self, *, value: bool | None) -> None:
        """Record whether the effect has outlasted our last failed call. False means that it may have removed it."""
        if self._tool.lookup and self._stored.was_seen_last is not value:
            await self._calls.record_fact("was_seen_last", value=value)
            self._stored = self._stored.model_copy(update={"was_seen_last": value})

    async def _record_unknown_call(self, facts: UndoFacts, error: Exception) -> None:
        """Record an `UnknownCompensation`, to which the ledger adds the time."""
        earlier = self._stored.unknown_undo
        await self._calls.record_fact(
            "unknown_undo",
            {
                "has_read_key": self._has_any_call_read_key(),
                "names_key": facts.tool.names_key,
                "was_changed": facts.is_key_changed,
                "has_timed_out": is_timeout(error) or bool(earlier and earlier.has_timed_out),
            },
        )

    # Ending the attempt

    async def _report_doubts(self, facts: UndoFacts) -> None:
        """Alert operators if there is a doubt about a step that counts as undone. Only the first doubt is sent."""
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
        """Grade the undo. The ledger is searched for another saga's equal call only if that would change the result.

        The search cannot be part of an earlier ledger call, because another saga can adopt the effect until it is gone.
        """
        alone = grade_undo(facts)
        shared = grade_undo(facts.with_twin(has_twin=True))
        if shared != alone and await self._calls.has_twin(self._receipt):
            return shared
        return alone

    async def _escalate(self, sighting: Sighting, facts: UndoFacts) -> NoReturn:
        """Leave the step to an operator, unless the undo can start over."""
        if can_start_over(facts) and _late_effects.is_own_effect(self._tool, self._receipt, facts, sighting):
            await self._start_over(facts)
        # An effect that is still there has outlasted any failed call. Otherwise the fact keeps its value.
        if facts.lookup.finds_any_effect:
            await self._record_was_seen_last(value=True)
        raise build_escalation(
            self._tool, sighting, facts, conflict=self._admission.conflict, verify_within=self._verify_within
        )

    async def _start_over(self, facts: UndoFacts) -> NoReturn:
        """Withdraw the compensation's return, because it came before the provider showed the effect.

        The next attempt is then an ordinary one, which checks for conflicts and is retried if it fails. Its lookup has
        seen the effect, so the undo starts over only once.
        """
        await self._record_was_seen(facts)
        await self._calls.record_fact("undo", None)
        message = "the effect appeared only after its compensation had returned, so that is called once more"
        raise EffectRemains(message, timedelta(seconds=TIMINGS.min_verify_poll_seconds))

    async def _wait(self, facts: UndoFacts) -> NoReturn:
        """End the attempt, so that the next one starts when the first of the open waits has passed."""
        # Either a request of the step or an earlier call of the compensation may still arrive.
        is_by_key = facts.lookup.before is None
        absence_wait = self._compute_absence_wait(is_by_key=is_by_key)
        waits = [wait for wait in (absence_wait, compute_repeat_wait(facts)) if wait > 0]
        seconds = min(waits, default=0) - (time.monotonic() - self._admitted_at)
        seconds = max(seconds, TIMINGS.min_verify_poll_seconds)
        # An operator may be undoing a pivot, for which the earlier steps must wait.
        is_postponed = self._calls.params.late_look is LateLook.POSTPONE and not self._calls.is_requested
        if self._compute_last_look_wait() > 0 and self._compute_request_wait(is_by_key=is_by_key) <= 0:
            # A last look holds up neither a saga that takes the same name or lock, nor the earlier steps.
            await self._calls.record_fact("compensated_turn", value=True)
            cause = _late_requests.describe_lag(seconds)
        else:
            # The locks stay, because the request may still arrive. So does the order, unless it can make nothing new.
            returned = self._find_return_after_sighting(is_by_key=is_by_key)
            is_postponed &= facts.declared.is_idempotent and not facts.tool.states_delay
            if returned and is_postponed:
                is_postponed = await self._record_awaits_request(returned, value=True)
            else:
                is_postponed = False
            cause = _late_requests.describe_wait(seconds)
        raise AwaitsProvider(
            f"{UNDO_WAIT_PREFIX}{cause}", timedelta(seconds=seconds), is_postponed=is_postponed
        )

    def _find_return_after_sighting(self, *, is_by_key: bool) -> ReturnedCompensation | None:
        """Return the compensation's return, if the application's lookup had found the step's effect by its key."""
        returned = self._stored.undo
        if returned is None or not (self._is_adapted and is_by_key):
            return None
        return returned if returned.was_seen and not returned.was_found_without_key else None

    async def _record_awaits_request(self, returned: ReturnedCompensation, *, value: bool) -> bool:
        """Change that member of the fact `undo`, and return whether the ledger has recorded it."""
        returned = returned.model_copy(update={"awaits_request": value})
        self._stored = self._stored.model_copy(update={"undo": returned})
        return await self._calls.record_fact("undo", returned.model_dump(mode="json"))

    # Durations, in seconds. The waits count from the attempt's start, and are zero or less once they have passed.

    def _compute_absence_wait(self, *, is_by_key: bool) -> float:
        """Return for how long "not found" proves nothing."""
        return max(self._compute_request_wait(is_by_key=is_by_key), self._compute_last_look_wait())

    def _compute_request_wait(self, *, is_by_key: bool) -> float:
        """Return for how long a request of the step may still take effect, or a rejection may be premature."""
        admission = self._admission
        # A step that has failed may have been found halfway, with a further request on its way.
        is_each_request_found = len(admission.unproven) <= admission.found and not self._stored.has_failed
        if is_each_request_found and self._find_return_after_sighting(is_by_key=is_by_key):
            admission = replace(admission, unanswered_for=None)
        wait = _late_requests.compute_undo_wait(self._tool, admission)
        # The provider may reject the undo of what it does not show yet.
        if self._rejection and self._is_adapted and not self._stored.was_seen:
            return max(wait, _late_requests.compute_lag(self._tool, activity.info().scheduled_time))
        return wait

    def _compute_last_look_wait(self) -> float:
        return _late_effects.compute_last_look_wait(
            self._tool, self._calls.params, self._stored, self._run_ends_at
        )

    @property
    def _verify_within(self) -> float:
        """How long the lookup may take to confirm a compensation that has returned."""
        if self._tool.verify_within is not None:
            return self._tool.verify_within.total_seconds()
        return max(TIMINGS.default_verify_seconds, self._tool.late_for.total_seconds())

    def _compute_verify_time_left(self, at: datetime) -> float:
        elapsed = (at - self._stored.undo.at).total_seconds() if self._stored.undo else 0
        return self._verify_within - elapsed

    def _compute_verify_delay(self) -> timedelta:
        """Return a quarter of the time since the compensation returned, so a long verification takes few lookups."""
        left = self._compute_verify_time_left(self._calls.now())
        elapsed = self._verify_within - left
        seconds = min(elapsed / 4, TIMINGS.max_verify_poll_seconds, left)
        return timedelta(seconds=max(seconds, TIMINGS.min_verify_poll_seconds))
