"""Tests the lookups of one run against their contract, from inside each step's activity.

The workflow waits meanwhile, so no later step can consume the effect, and the lookup has its usual interceptors,
threads and `activity.info()`. A step's lookup is asked:

1. Before the call, when it must neither fail nor take anything for the call's effect.
2. After the call, when it must find the effect within the provider's delay, as Rescind would need it to after a lost
   response.
3. If it searches by key, with a key that no call has sent.
4. If it searches by key, after the call has been repeated under a hundred other keys. Those calls are then undone.

`Unknown` is always a valid answer. A lookup that times out, or a call that changes nothing, shows nothing.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, NamedTuple

from pydantic import JsonValue
from temporalio import activity

from rescind._core.adapters._activity_context import AttemptContext
from rescind._core.adapters._lookup import EMPTY_RESULT
from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.adapters._step_kind import TOOL_KIND, get_step_kind, has_marker_lookup, has_state
from rescind._core.contract._models import Call, Receipt
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._evidence import Finding
from rescind._core.protocol._payloads import ForwardInput, StepResult
from rescind._core.protocol._states import RecordState
from rescind._core.worker.lookup._lookup import Sighting, look_up
from rescind._core.worker.runtime._attempt import create_read_only_attempt
from rescind._core.worker.runtime._failures import TooLate
from rescind._core.worker.runtime._runtime import WorkerRuntime, compute_attempt_deadline, shield_attempt
from rescind._core.worker.runtime._tool_values import build_call_from_input, make_call
from rescind.testing import _advice
from rescind.testing.saga._call_log import CallLog
from rescind.testing.saga._patience import Patience
from rescind.testing.saga._snapshot_diff import FlatSnapshot

PROBE_TIMEOUT = timedelta(minutes=10)
"""Added to the timeout of a step's activity, so that the questions do not use up the call's time."""

_EARLIER_RECORDS = 100

_FEWEST_EARLIER_RECORDS = 10
"""With fewer, the provider has declined or ignored the repeated call, which it may also report as a value."""

_SLOWEST_CALL_SECONDS = 0.2
"""A provider that never answers faster is probably a real one, and is spared the hundred records."""

_TIMED_CALLS = 3

_TRIES = 3
"""A wrong answer counts only if the lookup gives it this often, because a provider can fail by itself."""

_POLL_SECONDS = 0.25

_MISSES = frozenset({Finding.NOTHING, Finding.EARLIER_EFFECT})


class LookupMistake(NamedTuple):
    """A lookup's wrong answer, and how to correct it."""

    why: str
    advice: str


def can_probe(tool: AnyTool) -> bool:
    """Return whether a step has a lookup that its author wrote, and that runs on the step's own worker."""
    is_ready_made = get_step_kind(tool) is TOOL_KIND and tool.forward.__module__.startswith("rescind.")
    if tool.lookup is None or tool.name in REMOTE_DECLARATIONS or is_ready_made:
        return False
    return not (has_state(tool) or has_marker_lookup(tool))


class LookupProbe:
    """Questions the lookups of one run.

    Args:
        find_runtime: Returns the runtime of the worker that serves a task queue.
        is_repeated: Returns whether another step of any run has made an equal call.
        patience: No lookup is judged by a delay that is longer.
        repeatable: The steps that may be repeated, because their compensation is known to remove the whole effect.

    Attributes:
        mistakes: The first wrong answer of each step's lookup.
    """

    def __init__(
        self,
        find_runtime: Callable[[str], WorkerRuntime | None],
        is_repeated: Callable[[ForwardInput], bool],
        patience: Patience,
        repeatable: Collection[str],
    ) -> None:
        self.mistakes = dict[str, LookupMistake]()
        self._find_runtime = find_runtime
        self._patience = patience
        self._repeatable = repeatable
        self._is_repeated = is_repeated

    async def run_attempt(
        self,
        step: str,
        params: ForwardInput,
        execute: Callable[[], Awaitable[Any]],
        snapshot: Callable[[], Awaitable[FlatSnapshot]],
        calls: CallLog,
    ) -> Any:
        """Run one attempt of a step. If it is the first and has an effect, question the lookup around it."""
        info = activity.info()
        runtime = self._find_runtime(info.task_queue)
        tool = runtime.catalogue.get(params.tool) if runtime else None
        if runtime is None or tool is None or info.attempt > 1:
            return await execute()
        call = build_call_from_input(tool, params)
        trial = _Trial(tool, runtime, params, call, snapshot, self._patience, self._is_repeated(params))
        initial = await snapshot()
        earlier = await shield_attempt(trial.ask_before_call(call))
        before = await snapshot()
        if earlier.is_found_by_key and before != initial and get_step_kind(tool).lookup:
            why = (
                "for a call that was never made, the lookup found an effect, and the state changed meanwhile"
            )
            self.mistakes[step] = LookupMistake(why, _advice.explain_writing_lookup())
            return await execute()
        outcome = await execute()
        has_changed = (
            isinstance(outcome, StepResult) and outcome.state is RecordState.APPLIED and outcome.changed
        )
        if not has_changed or await snapshot() == before:
            return outcome
        mistake = await shield_attempt(trial.find_mistake(earlier, can_repeat=step in self._repeatable))
        if mistake:
            is_blind = calls.lacks_key(step) and step in calls.missed
            self.mistakes[step] = (
                mistake._replace(advice=_advice.explain_unsent_key()) if is_blind else mistake
            )
        return outcome


@dataclass(frozen=True, slots=True)
class _Trial:
    """The questions to one step's lookup. `is_repeated` means that another step has made an equal call."""

    tool: AnyTool
    runtime: WorkerRuntime
    params: ForwardInput
    call: Call[Any]
    snapshot: Callable[[], Awaitable[FlatSnapshot]]
    patience: Patience
    is_repeated: bool

    async def ask_before_call(self, call: Call[Any]) -> Sighting:
        """Return the lookup's answer about a call that has not been made."""
        sighting = await self._ask(call, None)
        for _ in range(_TRIES - 1):
            if sighting.error:
                await asyncio.sleep(_POLL_SECONDS)
                sighting = await self._ask(call, None)
        return sighting

    async def find_mistake(self, earlier: Sighting, *, can_repeat: bool) -> LookupMistake | None:
        """Judge the answer from before the call, and ask the remaining questions."""
        if mistake := self._judge_absence(earlier):
            return mistake
        recorded = await self.runtime.ledger.fetch_step(self.runtime.effect_address(self.params))
        found = await self._wait_until_found(self.call, recorded.before if recorded else None)
        if mistake := self._judge_presence(found):
            return mistake
        if not (found.is_found_by_key and self.tool.compensate and not self.tool.stands(self.call.request)):
            return None
        return await self._ask_with_other_keys(can_repeat=can_repeat)

    def _judge_absence(self, sighting: Sighting) -> LookupMistake | None:
        """Judge an answer about a call that was never made.

        An activity's lookup by name may find an earlier effect, because Rescind compares its answers with a baseline.
        """
        subject = "for a call that was never made"
        if _has_failed(sighting):
            return LookupMistake(f"{subject}, {sighting.reason}", _advice.explain_lookup_error_for_nothing())
        if sighting.result is EMPTY_RESULT:
            return LookupMistake(f"{subject}, {sighting.reason}", _advice.explain_empty_lookup_result())
        has_baseline = get_step_kind(self.tool).lookup is not None and not sighting.is_keyed
        if sighting.finding is Finding.OWN_EFFECT and not (has_baseline or self.is_repeated):
            return LookupMistake(f"{subject}, the lookup found an effect", _advice.explain_broad_lookup())
        return None

    def _judge_presence(self, sighting: Sighting) -> LookupMistake | None:
        """Judge the last answer about a call that has returned."""
        subject = "after the call had returned"
        if _has_failed(sighting):
            return LookupMistake(f"{subject}, {sighting.reason}", _advice.explain_lookup_error_for_effect())
        if sighting.mismatch:
            return LookupMistake(sighting.mismatch, _advice.explain_lookup_result_type())
        if self.is_repeated and not sighting.is_keyed:  # no search by arguments tells equal calls apart
            return None
        if sighting.finding in (Finding.UNCLEAR_OWNER, Finding.EARLIER_EFFECT) and _has_found_before(
            sighting
        ):
            why = "the lookup already found an effect before the call, and cannot tell the call's own from it"
            return LookupMistake(why, _advice.explain_broad_lookup())
        if sighting.finding is Finding.NOTHING and self._can_outwait_delay:
            return LookupMistake(
                f"{subject}, the lookup found nothing", _advice.explain_missed_effect(self.tool)
            )
        return None

    @property
    def _can_outwait_delay(self) -> bool:
        return self.tool.provider_delay.total_seconds() <= self.patience.seconds

    async def _ask_with_other_keys(self, *, can_repeat: bool) -> LookupMistake | None:
        """Ask about an unused key, and then about the last of many calls. Only Rescind's own key can be varied."""
        if get_step_kind(self.tool).lookup:
            attempt = self._create_attempt(None)
            unused = await look_up(
                self.tool, self.runtime, self._copy_call(0), attempt, limit=self.tool.undo_timeout
            )
            if not any(key.was_read for key in attempt.provided_keys):
                return None
            if unused.finding is Finding.OWN_EFFECT:
                why = "with a key that no call has sent, the lookup found the call's effect"
                return LookupMistake(why, _advice.explain_lookup_beyond_key(self.tool))
        if not can_repeat:
            return None
        receipts = list[Receipt[Any, Any]]()
        try:
            await self._repeat_call(receipts)
            if len(receipts) < _FEWEST_EARLIER_RECORDS:
                return None
            found = await self._wait_until_found(receipts[-1].call, receipts[-1].before)
        finally:
            await self._undo_calls(receipts)
        if found.finding is Finding.NOTHING and self._can_outwait_delay:
            why = f"the lookup found nothing for a call that followed {len(receipts)} others with the same arguments"
            return LookupMistake(why, _advice.explain_partial_search())
        return None

    async def _repeat_call(self, receipts: list[Receipt[Any, Any]]) -> None:
        """Make the call under other keys, for as long as the provider quickly makes a new record for each."""
        durations = list[float]()
        for number in range(1, _EARLIER_RECORDS + 1):
            call = self._copy_call(number)
            attempt = self._create_attempt(None, limit=self.tool.timeout)
            attempt.store_before_image = _keep_image_in(attempt)
            # Once the provider has returned two different results, it is taken to make a record for each call.
            has_new_results = number > 2 and receipts[-1].result != receipts[-2].result
            before = None if has_new_results else await self.snapshot()
            started = time.monotonic()
            try:
                result = await self.runtime.run_tool_function(
                    self.tool.forward, call, attempt, limit=self.tool.timeout
                )
            except Exception:  # noqa: BLE001  (the provider may be out of stock, or allow one record for each order)
                return
            durations.append(time.monotonic() - started)
            is_unchanged = before is not None and await self.snapshot() == before
            if is_unchanged and not (await self._ask(call, attempt.before)).is_found_by_key:
                return
            receipts.append(
                Receipt[Any, Any].model_construct(call=call, before=attempt.before, result=result)
            )
            self.patience.note_progress()
            if number >= _TIMED_CALLS and min(durations) > _SLOWEST_CALL_SECONDS:
                return

    async def _undo_calls(self, receipts: list[Receipt[Any, Any]]) -> None:
        assert self.tool.compensate is not None  # noqa: S101  (only a reversible step is repeated)
        for receipt in reversed(receipts):
            attempt = self._create_attempt(receipt.before)
            attempt.is_compensation = True
            with suppress(Exception):  # the other runs test the compensation
                await self.runtime.run_tool_function(
                    self.tool.compensate, receipt, attempt, limit=self.tool.undo_timeout
                )
            self.patience.note_progress()

    async def _wait_until_found(self, call: Call[Any], before: JsonValue) -> Sighting:
        """Return the first answer that is neither a miss nor an error, or else one from after the provider's delay."""
        delay = self.tool.provider_delay.total_seconds() if self._can_outwait_delay else 0
        fresh_at = time.monotonic() + delay
        tries_left = _TRIES
        while True:
            tries_left -= time.monotonic() >= fresh_at
            sighting = (await self._ask(call, before)).compare_with_baseline(self.tool)
            is_expected = self.is_repeated and not sighting.is_keyed
            if is_expected or not tries_left or not (sighting.error or sighting.finding in _MISSES):
                return sighting
            self.patience.note_progress()
            await asyncio.sleep(_POLL_SECONDS)

    async def _ask(self, call: Call[Any], before: JsonValue) -> Sighting:
        attempt = self._create_attempt(before)
        return await look_up(self.tool, self.runtime, call, attempt, limit=self.tool.undo_timeout)

    def _create_attempt(self, before: JsonValue, limit: timedelta | None = None) -> AttemptContext:
        return create_read_only_attempt(compute_attempt_deadline(limit or self.tool.undo_timeout), before)

    def _copy_call(self, number: int) -> Call[Any]:
        return make_call(self.tool, f"{self.params.key}/copy-{number}", self.call.request)


def _has_failed(sighting: Sighting) -> bool:
    return sighting.error is not None and not isinstance(sighting.error, TimeoutError | TooLate)


def _has_found_before(sighting: Sighting) -> bool:
    return (
        sighting.before is not None and sighting.before.lookup == "found" and not sighting.before.is_partial
    )


def _keep_image_in(attempt: AttemptContext) -> Callable[[JsonValue], Awaitable[JsonValue]]:
    """Return what `remember` calls for a call that the ledger does not know."""

    async def store(image: JsonValue) -> JsonValue:
        attempt.before = image
        return image

    return store
