"""Collects evidence from the provider: which system this worker reaches, and what the lookup shows there.

`look_up` runs a lookup and returns a `Sighting`. Its `compare_` methods decide whose effect it shows, and
`protocol/_evidence.py` decides what follows.

An `undoable` lookup that does not search by key can find the effect of another call, so it also runs before the call.
That result, the *baseline*, is stored as the step's before-image, and every later result is compared with it.

A deploy can change the lookup while a step is open, so `_key_use.py` decides what "not found" by key proves.

A lookup counts as searching by key if it calls `idempotency_key()`, or reads `call.key` in a `Tool`. An `undoable`
lookup states that with `lookup_by_key`, unless it has no parameters and names the key. If such a *guessed* lookup then
finds an effect without reading the key, no baseline shows whose it is, and an operator is told.

An effect that appears after an attempt which had no effect, such as a 429, may be another writer's or come from an
earlier request of that attempt. Its undo therefore needs an operator.

An undo also needs an operator if the step is idempotent and a restore of the ledger has lost its baseline, because
nothing then shows whether the effect existed before the call. Neither case arises with a lookup by key, which is
assumed to find only its own step's effect.
"""

import asyncio
import inspect
import json
import time
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from rescind._core.adapters._application_calls import call_application, get_async_form
from rescind._core.adapters._detection import (
    ID_PREFIX,
)
from rescind._core.adapters._lookup import (
    EMPTY_RESULT,
    AdaptedLookup,
    Baseline,
    Observation,
    parse_baseline,
)
from rescind._core.adapters._step_kind import get_step_kind, is_remote_tool
from rescind._core.contract._models import Absent, Applied, Call, Unknown, record_reads
from rescind._core.contract._sentences import FAILED_WITH_PREFIX, LOOKUP_FAILED_PREFIX
from rescind._core.contract._tool import AnyTool
from rescind._core.ledger._errors import LedgerUnavailable
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._results import EffectAddress
from rescind._core.protocol._evidence import Declared, Finding
from rescind._core.protocol._payloads import has_lookup
from rescind._core.worker.lookup._fingerprints import identify_effect
from rescind._core.worker.lookup._key_use import KeyDoubt, find_key_doubt
from rescind._core.worker.runtime._attempt import (
    LOST_BEFORE_IMAGE,
    AttemptContext,
    create_read_only_attempt,
    get_activity_state,
)
from rescind._core.worker.runtime._failures import truncated_message
from rescind._core.worker.runtime._origin import explain_missing_context
from rescind._core.worker.runtime._runtime import LookupResult, WorkerRuntime, compute_attempt_deadline
from rescind._core.worker.runtime._tool_values import StoredStep, read_call, upgrade_step
from rescind.evidence import Unproven

_AMBIGUITIES = {
    "found": "it already found one before the call",
    "unavailable": "it gave no result before the call",
    "contradicted": "the activity reported that it failed",
}
"""The kinds of baseline after which a found effect may be another call's, each with the reason for an operator."""


@dataclass(frozen=True, slots=True)
class Sighting:
    """One result of a lookup.

    Attributes:
        finding: What the result shows by itself. The `compare_` methods take the baseline into account.
        result: What the lookup returned, or why there is no result.
        now: The result in the form of a baseline, unless the step is a `Tool`.
        before: The baseline, or None if the lookup can find only this step's effect. A baseline has a `digest` only if
            it found an effect.
        error: What the lookup raised.
        mismatch: Why the value, which shows that an effect exists, cannot serve as the call's result.
        key_doubt: Set if the lookup searched by a key that a call of the step may not have sent.
        is_keyed: Whether the lookup searched by key.
    """

    finding: Finding
    result: LookupResult
    now: Baseline | None = None
    before: Baseline | None = None
    error: Exception | None = None
    mismatch: str | None = None
    key_doubt: KeyDoubt | None = None
    is_keyed: bool = False

    @property
    def is_found_by_key(self) -> bool:
        """Whether the lookup has found a whole or partial effect that cannot be another call's."""
        return self.is_keyed and self.before is None and isinstance(self.result, Applied)

    @property
    def proves_key(self) -> bool:
        """Whether the lookup has found an effect by a key that was in doubt, which shows that a call did send it."""
        return self.key_doubt is not None and isinstance(self.result, Applied)

    @property
    def lacks_key(self) -> bool:
        """Whether an effect was found, and everything suggests that its call sent no idempotency key.

        The lookup searched without the key both before and after the call, and no call is recorded to have read it.
        This is stored as `has_key=False`, so that a lookup by key in a later release is not trusted with the step.
        """
        origin = get_activity_state().origin
        if not isinstance(self.result, Applied):
            return False
        if origin and origin.has_key:
            return False
        if self.before is None or self.now is None:
            return False
        return self.before.is_keyed is False and self.now.is_keyed is False  # None means "not recorded"

    @property
    def is_blind(self) -> bool:
        """Whether the lookup is inconclusive, and searched by a key that the call may not have sent."""
        return self.key_doubt is not None and self.finding is Finding.INCONCLUSIVE

    @property
    def is_complete(self) -> bool:
        """Whether the lookup has stated with `partial=False` that the call did all of its work."""
        # `partial` is False by default, which states nothing, so the lookup must have passed it explicitly.
        return self.finding is Finding.OWN_EFFECT and "partial" in self.result.model_fields_set

    @property
    def reason(self) -> str:
        """Why the lookup proves nothing."""
        return self.result.why if isinstance(self.result, Unknown) else ""

    @property
    def is_unchanged(self) -> bool:
        """Whether the lookup finds exactly what it found before the call."""
        before = self.before
        now = self.now
        if before is None or now is None or not before.digest:
            return False
        return before.digest == now.digest and before.is_partial == now.is_partial

    def compare_with_baseline(self, tool: AnyTool, *, was_partial: bool = False) -> Sighting:
        """Return what the result shows about a call whose outcome is unknown.

        `was_partial` means that an earlier lookup found the call's work incomplete. A found value that cannot serve as
        the call's result makes the sighting inconclusive.
        """
        compared = self._attribute_effect(tool, was_partial=was_partial)
        if compared.mismatch and isinstance(compared.result, Applied):
            return replace(self, finding=Finding.INCONCLUSIVE, result=Unknown(why=compared.mismatch))
        return compared

    def _attribute_effect(self, tool: AnyTool, *, was_partial: bool) -> Sighting:
        """Return this sighting unchanged, unless the baseline shows that a found effect may be another call's."""
        before = self.before
        if not isinstance(self.result, Applied):
            return self
        if before is None or before.lookup not in _AMBIGUITIES:
            return self
        has_failed_after_empty_baseline = before.lookup == "contradicted" and not before.digest
        if has_failed_after_empty_baseline and (self.result.partial or was_partial):
            return self  # a failed call can leave partial work, which can later become complete
        if tool.effect_id:
            if self.is_unchanged and not before.doubt:
                return replace(self, finding=Finding.EARLIER_EFFECT, result=Absent())
            found_id = self.now.identity if self.now else None
            has_new_id = before.identity and found_id is not None and found_id != before.identity
            if before.lookup == "found" and has_new_id:
                return self
        why = (
            f"the lookup finds an effect that may belong to another call: {_AMBIGUITIES[before.lookup]}, and the "
            "lookup does not use idempotency_key()"
        )
        return replace(self, finding=Finding.UNCLEAR_OWNER, result=Unknown(why=why))

    def compare_with_result(self, tool: AnyTool, request: Any, result: Any, *, is_keyless: bool) -> Finding:
        """Return whose effect an undo would remove, given what the call returned.

        The question arises if the baseline found an effect. A get-or-create, for example, may only have returned it.
        `is_keyless` means that the call sent no idempotency key. With a key, even an equal call has its own effect.
        """
        before = self.before
        if before is None or self.finding is Finding.OTHER_SYSTEM:
            return self.finding
        if not before.digest:
            # An idempotent call may only have found the effect, which its lost baseline would have shown.
            may_have_existed = before.doubt and get_step_kind(tool).is_idempotent(tool)
            if may_have_existed and self.finding is not Finding.NOTHING:
                return Finding.UNCLEAR_OWNER
            return self.finding

        earlier_id = self._identify_earlier_effect(before)
        if _is_separate_effect(tool, request, result, earlier_id):
            # A lookup that still shows only the earlier effect says nothing about the step's own.
            return Finding.INCONCLUSIVE if self.is_unchanged else self.finding
        if before.is_partial:  # the undo cannot tell the earlier part from what the call has added
            return Finding.UNCLEAR_OWNER

        if tool.effect_id:
            is_no_op = bool(earlier_id) and (self.is_unchanged or self.finding is Finding.NOTHING)
        else:
            cannot_add_effect = is_keyless and get_step_kind(tool).is_idempotent(tool)
            if not self.is_unchanged:
                return self._attribute_change(result, cannot_add_effect=cannot_add_effect)
            is_no_op = self._could_be_result(result) and cannot_add_effect
        return Finding.EARLIER_EFFECT if is_no_op and not before.doubt else Finding.UNCLEAR_OWNER

    def _identify_earlier_effect(self, before: Baseline) -> str | None:
        """Return the identity of the effect that the baseline found, or None if it is unknown."""
        if before.identity:
            return before.identity
        return self.now.identity if self.now and self.is_unchanged else None

    def _attribute_change(self, result: Any, *, cannot_add_effect: bool) -> Finding:
        """Return whose effect the lookup shows if its result differs from the effect that the baseline found."""
        if cannot_add_effect and result.value is None and isinstance(self.result, Applied):
            return Finding.UNCLEAR_OWNER  # this call or another writer has altered the earlier effect
        if self.now is None or self.now.lookup == "unavailable":
            return Finding.UNCLEAR_OWNER
        return self.finding

    def _could_be_result(self, result: Any) -> bool:
        """Return whether the call returned what the lookup finds, or returned nothing that could differ from it."""
        if result.value is None:
            return True
        return isinstance(self.result, Applied) and bool(self.result.result == result)


def _is_separate_effect(tool: AnyTool, request: Any, result: Any, earlier_id: str | None) -> bool:
    """Return whether the call's result counts as another effect than the one that the baseline found."""
    own_id = identify_effect(tool, request, result)
    if own_id is None:
        # An `effect_id` that has no ID for a returned value, such as a setter's previous value, names nothing shared.
        return bool(tool.effect_id) and result.value is not None
    return bool(earlier_id) and own_id != earlier_id


NO_SIGHTING = Sighting(Finding.NO_LOOKUP, Unknown(why="the tool has no lookup"))

_BLIND_RESULT = Unknown(
    why="the lookup finds nothing by key, but the call is not recorded as having sent one"
)


def read_declaration(tool: AnyTool) -> Declared:
    """Return the statements of a tool on which the rules of evidence depend."""
    kind = get_step_kind(tool)
    return Declared(
        is_idempotent=kind.is_idempotent(tool),
        resumes_partial=kind.resumes_partial,
        undo_if_unsure=tool.undo_if_unsure,
        undoes_remainder=tool.undoes_remainder,
    )


async def name_system(
    tool: AnyTool, runtime: WorkerRuntime, call: Call[Any], attempt: AttemptContext, *, limit: timedelta
) -> str | None:
    """Return the name of the system on which this worker would act, or None if the tool does not declare one."""
    if (system := tool.system) is None:
        return None

    async def run(request: Any) -> object:
        function = get_async_form(system) or system
        if inspect.iscoroutinefunction(function):
            return await function(request)
        return await call_application(system, [request])

    name = await runtime.run_tool_function(run, call.request, attempt, limit=limit)
    if not isinstance(name, str) or not name:
        raise TypeError(
            f"{tool.name}: system returned {type(name).__name__}; expected text that is not empty"
        )
    return name


def compare_systems(name: str | None, runtime: WorkerRuntime) -> Sighting | None:
    """Return an `OTHER_SYSTEM` sighting if the step acted on another system than `name`, and otherwise None.

    A system that `RESCIND_MOVED_SYSTEMS` maps to `name` counts as the same one.
    """
    origin = get_activity_state().origin
    moved = runtime.moved_systems
    if name is None or origin is None or origin.system is None:
        return None
    if name in (origin.system, moved.get(origin.system)):
        return None
    entry = json.dumps({origin.system: name}).replace("'", r"\u0027")  # a quote would end the shell's string
    why = (
        f"the step acted on {origin.system}, but this worker is configured for {name}, so nothing was called. "
        "Correct the worker's settings and run `rescind retry`. If the system has moved with its data, first restart "
        f"the workers with RESCIND_MOVED_SYSTEMS='{entry}', keeping any other entries"
    )
    return Sighting(Finding.OTHER_SYSTEM, Unknown(why=why))


async def check_system(
    tool: AnyTool, runtime: WorkerRuntime, call: Call[Any], attempt: AttemptContext, *, limit: timedelta
) -> Sighting | None:
    """Return a sighting if this worker reaches another system than the step did."""
    origin = get_activity_state().origin
    if origin is None or origin.system is None:
        return None
    return compare_systems(await name_system(tool, runtime, call, attempt, limit=limit), runtime)


async def look_up(
    tool: AnyTool, runtime: WorkerRuntime, call: Call[Any], attempt: AttemptContext, *, limit: timedelta
) -> Sighting:
    """Run the tool's lookup on a system that the caller has checked. An error becomes `Finding.FAILED`.

    "Not found" becomes inconclusive if the lookup searched by a key that the call may not have sent.
    """
    if tool.lookup is None:
        return NO_SIGHTING
    if problem := explain_missing_context():
        return Sighting(Finding.INCONCLUSIVE, Unknown(why=problem))
    lookup = get_step_kind(tool).lookup
    try:
        if lookup is None:  # a `Tool`'s lookup, or a `state` function, takes no baseline
            reads = set[str]()
            with record_reads(call, reads):
                result = await runtime.call_lookup(tool.lookup, call, attempt, limit=limit)
            is_keyed = "key" in reads or any(key.was_read for key in attempt.provided_keys)
            sighting = Sighting(_classify(tool, result), result)
        else:
            found: Observation = await runtime.call_lookup(lookup.to_observer(), call, attempt, limit=limit)
            before = _get_baseline(tool, attempt, is_keyed=found.is_keyed)
            is_keyed = found.is_keyed
            sighting = _read_observation(tool, lookup, call, found, before)
    except Exception as error:  # noqa: BLE001  (the rules of evidence say what a failed lookup means)
        return to_failed_sighting(tool, attempt, error)
    sighting = replace(sighting, is_keyed=is_keyed)
    runtime.broken_lookups.discard(tool.name)
    runtime.get_lookup_log(tool.name).record_success()
    doubt = find_key_doubt(tool, get_activity_state().origin, attempt.before) if is_keyed else None
    if doubt is None:
        return sighting
    if sighting.finding is Finding.NOTHING or sighting.result is EMPTY_RESULT:
        return Sighting(Finding.INCONCLUSIVE, _BLIND_RESULT, before=sighting.before, key_doubt=doubt)
    return replace(sighting, key_doubt=doubt)


def _read_observation(
    tool: AnyTool, lookup: AdaptedLookup, call: Call[Any], observation: Observation, before: Baseline | None
) -> Sighting:
    """Turn the return value of an `undoable` or remote step's lookup into a sighting."""
    has_only_read_key = observation.has_read_key and not observation.is_keyed
    key_use = {
        "is_keyed": observation.is_keyed,
        "has_read_key": True if has_only_read_key else None,  # a stored baseline omits None
        "checksum": lookup.checksum,
    }
    now = observation.to_baseline().model_copy(update=key_use)
    # `False`, 0 or `[]` counts as an effect only if the baseline clearly said "not found".
    was_absent = before is not None and before.lookup == "absent"
    if now.lookup == "empty" and not was_absent:
        return Sighting(Finding.INCONCLUSIVE, EMPTY_RESULT, now=now, before=before)
    mismatch = None
    try:
        result = lookup.to_result(observation)
    except ValueError:  # such as True, for an activity that returns an ID
        result = Applied[Any](result=tool.result_type(), partial=observation.found.partial)
        kind = type(observation.found.result).__name__
        mismatch = f"the lookup finds an effect, but its {kind} is not a result of the call"
    # After a mismatch the result is empty, but a declared `effect_id` may follow from the arguments alone.
    if isinstance(result, Applied) and (tool.effect_id or not mismatch):
        now = now.model_copy(update={"identity": identify_effect(tool, call.request, result.result)})
    return Sighting(_classify(tool, result), result, now=now, before=before, mismatch=mismatch)


async def look_up_within(
    tool: AnyTool, runtime: WorkerRuntime, call: Call[Any], attempt: AttemptContext, *, limit: timedelta
) -> Sighting:
    """Run the lookup, and stop waiting at `limit` even for a synchronous one, because a call follows it."""
    with suppress(TimeoutError):
        async with asyncio.timeout(limit.total_seconds()) as timeout:
            sighting = await look_up(tool, runtime, call, attempt, limit=limit)
        if not timeout.expired():  # a lookup that swallows its cancellation has not finished its search
            return sighting
    error = TimeoutError(f"the lookup timed out after {limit.total_seconds():g} s")
    return to_failed_sighting(tool, attempt, error)


async def look_up_outcome(
    tool: AnyTool,
    runtime: WorkerRuntime,
    call: Call[Any],
    attempt: AttemptContext,
    *,
    limit: timedelta,
    was_partial: bool = False,
) -> Sighting:
    """Check the system, run the lookup, and compare its result with the baseline, all within `limit`."""
    started = attempt.loop.time()
    try:
        if other := await check_system(tool, runtime, call, attempt, limit=limit / 2):
            return other
    except Exception as error:  # noqa: BLE001  (the lookup would be as likely to fail)
        return to_failed_sighting(tool, attempt, error)
    limit -= timedelta(seconds=attempt.loop.time() - started)
    sighting = await look_up(tool, runtime, call, attempt, limit=limit)
    return sighting.compare_with_baseline(tool, was_partial=was_partial)


async def look_up_stored_step(
    tool: AnyTool, runtime: WorkerRuntime, stored: StoredStep, *, limit: timedelta, is_preview: bool = False
) -> LookupResult:
    """Return what the lookup shows an operator about a recorded step, or `Unknown` if anything fails.

    A preview stops waiting at `limit` even for a synchronous lookup.
    """
    deadline = compute_attempt_deadline(limit)
    try:
        stored = upgrade_step(tool, stored)
        attempt = create_read_only_attempt(deadline, stored.before, is_preview=is_preview)
        async with asyncio.timeout(limit.total_seconds() if is_preview else None):
            sighting = await look_up_outcome(tool, runtime, read_call(tool, stored), attempt, limit=limit)
            return sighting.result
    except Exception as error:  # noqa: BLE001  (any error is inconclusive)
        return Unknown(why=f"{FAILED_WITH_PREFIX}{type(error).__name__}: {truncated_message(error)}")


async def has_twin(runtime: WorkerRuntime, address: EffectAddress, result: Any) -> bool:
    """Return whether an equal `undoable` call of another saga has meanwhile returned this result."""
    recorded = await runtime.ledger.list_equal_calls(address)
    return any(isinstance(other, dict) and other.get("value") == result.value for other in recorded)


async def doubt_if_taken(
    tool: AnyTool, runtime: WorkerRuntime, address: EffectAddress, sighting: Sighting
) -> Sighting:
    """Return the sighting with an unclear owner if an equal call of another saga has returned the found effect."""
    found = sighting.result
    # Equal idempotent calls may well share an effect, which the ledger then protects by its ID.
    may_share = tool.effect_id is not None and get_step_kind(tool).is_idempotent(tool)
    if sighting.before is None or not isinstance(found, Applied) or may_share:
        return sighting
    if not await has_twin(runtime, address, found.result):
        return sighting
    why = "the lookup finds an effect that an equal call of another saga has returned, and does not search by key"
    return replace(sighting, finding=Finding.UNCLEAR_OWNER, result=Unknown(why=why))


def to_failed_sighting(tool: AnyTool, attempt: AttemptContext, error: Exception) -> Sighting:
    """Return the sighting of a lookup that raised an error."""
    lookup = get_step_kind(tool).lookup
    why = f"the {LOOKUP_FAILED_PREFIX}{type(error).__name__}: {truncated_message(error)}"
    before = _get_baseline(tool, attempt, is_keyed=lookup.is_keyed) if lookup else None
    return Sighting(Finding.FAILED, Unknown(why=why), before=before, error=error)


def _classify(tool: AnyTool, result: object) -> Finding:
    match result:
        case Applied():
            return Finding.PARTIAL_EFFECT if result.partial else Finding.OWN_EFFECT
        case Absent():
            return Finding.NOTHING
        case Unknown():
            return Finding.INCONCLUSIVE
        case _:
            actual = type(result).__name__
            raise TypeError(f"{tool.name}: the lookup returned {actual}; expected Applied, Absent or Unknown")


def _get_baseline(tool: AnyTool, attempt: AttemptContext, *, is_keyed: bool) -> Baseline | None:
    """Return the baseline with which to compare the lookup's result, or a substitute if none is stored.

    Return None if the lookup identifies the effect itself: by key, or by the activity's own before-image.
    """
    baseline = parse_baseline(attempt.before)
    # No effect has the step's key before the call. So a lookup that found one then does not really search by that key.
    if baseline and baseline.digest:
        return baseline
    if is_keyed:
        return None
    origin = get_activity_state().origin
    has_before_image = attempt.before not in (None, LOST_BEFORE_IMAGE)
    if origin is None or has_before_image:
        return baseline

    # The baseline was skipped or lost. A repair marks the loss, except for a remote step. If such a step began with
    # a lookup, a missing baseline counts as lost.
    is_marked_lost = attempt.before == LOST_BEFORE_IMAGE
    is_lost = is_marked_lost or (is_remote_tool(tool.name) and has_lookup(origin.undo))
    return Baseline(lookup=origin.trial_baseline or "unavailable", doubt="lost" if is_lost else None)


async def reject_undone_effect(
    tool: AnyTool,
    runtime: WorkerRuntime,
    address: EffectAddress,
    call: Call[Any],
    attempt: AttemptContext,
    *,
    fingerprint: str,
    with_purged: bool,
) -> bool:
    """Raise if a call returned the ID of an effect that a saga has undone, and no lookup finds that it exists again.

    With `with_purged`, that saga may also be a purged one.

    Returns:
        Whether the ID is left unchecked, because the ledger is unavailable and no lookup finds the effect. The report
        of the outcome must then ask the ledger, so that a commit on a refunded payment alerts.

    Raises:
        Unproven: The provider has either repeated an old response or reused the ID. The step is settled next.
    """
    if not (tool.effect_id or (get_step_kind(tool).lookup and fingerprint.startswith(ID_PREFIX))):
        return False
    saga = None
    with suppress(LedgerUnavailable):  # the outcome must still be reported
        saga = await runtime.steps.find_undone_effect(address, fingerprint, with_purged=with_purged)
        if saga is None:
            return False
    limit = timedelta(seconds=max(0, attempt.deadline - time.monotonic()) / 2)
    sighting = await look_up_within(tool, runtime, call, attempt, limit=limit)
    if isinstance(sighting.result, Applied):
        return False
    if saga is None:
        return True
    message = (
        f"the provider returned the ID of an effect that saga {strip_namespace(saga)} has undone, so the step failed. "
        "Send idempotency_key() with the call"
    )
    kind = get_step_kind(tool)
    if not (kind.lookup and not kind.lookup.is_keyed):
        message += (
            ". If the effect can be created again, declare writes=GetOrCreate(...) with a lookup by name"
        )
    raise Unproven(kind.adapt_advice(tool, message))
