"""Reconciliation activities: list unresolved steps, record decisions, send alerts and store the final report."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from pydantic import JsonValue, ValidationError
from pydantic_core import to_json
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind.contract._errors import fit
from rescind.contract._models import Absent, Applied, Unknown
from rescind.ledger import EffectAddress, HowOpen, OpenEffect, Refused, Seen, TakenOver, Wait
from rescind.ledger._report import report_of
from rescind.protocol._keys import key_of
from rescind.protocol._messages import SagaOrder, reversal_of
from rescind.protocol._states import PersonsVerdict, RecordState, SagaState
from rescind.reconciliation._alert_dispatch import ALERT, AlertOrder
from rescind.reconciliation._alerts import Alerting
from rescind.reconciliation._messages import OpenStep, Verb, WhatIsOpen, WordOrder, WordTaken, not_taken
from rescind.reconciliation._reconciler import CLOSE, LOOK, TAKE_WORD
from rescind.worker._attempt import Attempt, refuse_to_store
from rescind.worker._call import call_of
from rescind.worker._failures import words_of
from rescind.worker._result import written
from rescind.worker._runtime import Found, Toolbox, deadline, to_its_end
from rescind.worker._search_attributes import is_shown

_LONGEST = 600
"""Limit for errors in activity results. The ledger keeps the full text."""


def reconciliation_activities(runtime: Toolbox, alerting: Alerting) -> Sequence[Callable[..., Any]]:
    """Return the reconciliation activities for a worker to register."""

    @activity.defn(name=LOOK.name)
    async def look(params: SagaOrder) -> WhatIsOpen:
        return await _look(runtime, alerting, params)

    @activity.defn(name=TAKE_WORD.name)
    async def take_word(params: WordOrder) -> WordTaken:
        return await to_its_end(TakenWord(runtime, params).run())

    @activity.defn(name=ALERT.name)
    async def alert(params: AlertOrder) -> None:
        channel = next(
            (candidate for candidate in alerting.channels if candidate.name == params.channel), None
        )
        if channel is None:  # a worker of another application, or of another deployment
            raise ApplicationError(
                f"this worker has no alert channel {params.channel!r}", type="NoSuchChannel"
            )
        await channel.send(params.alert)

    @activity.defn(name=CLOSE.name)
    async def close(params: SagaOrder) -> None:
        view = await runtime.ledger.show(runtime.saga(params.saga))
        if view is not None and view.state is SagaState.CLOSED:
            with suppress(TakenOver):  # the new owner writes the final report
                await runtime.ledger.report(view.id, view.epoch, report_of(view).model_dump(mode="json"))

    return (look, take_word, alert, close)


async def _look(runtime: Toolbox, alerting: Alerting, params: SagaOrder) -> WhatIsOpen:
    saga = await runtime.ledger.open_effects(runtime.saga(params.saga))
    if saga is None:
        raise ApplicationError(
            f"the ledger has no saga {params.saga}; nothing was changed. If the ledger was restored from a backup, "
            "run `rescind restored` first",
            type="NoSuchSaga",
            non_retryable=True,
        )
    return WhatIsOpen(
        state=saga.state,
        epoch=saga.epoch,
        error=saga.error and saga.error[:_LONGEST],
        failed_at=saga.failed_at,
        total=saga.total,
        steps=[_open_step(runtime, params, effect) for effect in saga.effects],
        channels=[channel.name for channel in alerting.channels],
        pace=alerting.pace,
        shown=await is_shown(activity.client()),
    )


def _open_step(runtime: Toolbox, params: SagaOrder, effect: OpenEffect) -> OpenStep:
    tool = runtime.catalogue.get(effect.tool)
    reason = effect.error or "reason unknown"
    undo_spec, cause = reversal_of(tool) if tool else None, effect.how
    if tool and undo_spec and effect.state is RecordState.STUCK and tool.stands(effect.request):
        undo_spec, cause = undo_spec.model_copy(update={"compensate": None}), HowOpen.UNTRIED
    if tool is None:
        reason = f"{reason}; the tool {effect.tool!r} is not registered on this worker"
    return OpenStep(
        step=effect.key.removeprefix(key_of(params.saga, "")),
        seq=effect.seq,
        tool=effect.tool,
        summary=runtime.in_words(effect.tool, effect.request),
        state=effect.state,
        how=cause,
        since=effect.since,
        known=reason[:_LONGEST],
        undo_try=effect.undo_tries,
        tries=tool.undo_retries.tries if tool else 1,
        reversal=undo_spec,
        has_lookup=tool is not None and tool.lookup is not None,
    )


_VERDICTS = {
    Verb.RETRY: PersonsVerdict.RETRY,
    Verb.RESOLVE: PersonsVerdict.DONE,
    Verb.WAIVE: PersonsVerdict.WAIVE,
    Verb.CONFIRM: PersonsVerdict.CONFIRM,
    Verb.ABSENT: PersonsVerdict.ABSENT,
}

_ASKED = frozenset({Verb.RESOLVE, Verb.CONFIRM, Verb.ABSENT})
"""A retry runs its own lookup, and a waiver does not depend on one."""

_MANY = 10_000


class TakenWord:
    """Applies one operator decision to one effect."""

    def __init__(self, runtime: Toolbox, params: WordOrder) -> None:
        self.toolbox, self.order = runtime, params
        self.tool = runtime.catalogue.get(params.tool)

    async def run(self) -> WordTaken:
        """Check the decision against the lookup and record it. Fail with `NotTaken` if it is not allowed."""
        saga = await self.toolbox.ledger.open_effects(self.toolbox.saga(self.order.saga), _MANY)
        if saga is None:
            raise not_taken(f"the ledger has no saga {self.order.saga}")
        effect = next((candidate for candidate in saga.effects if candidate.key == self.order.key), None)
        lookup_result = await self._found(effect) if effect and self.order.verb in _ASKED else None
        address = EffectAddress(saga.id, saga.epoch, self.order.key, self.order.seq)
        return await self._resolve(address, lookup_result)

    async def _resolve(self, address: EffectAddress, lookup_result: Found | None) -> WordTaken:
        action, decision, info = self.order.verb, self.order.word, activity.info()
        observation = None if lookup_result is None else _seen(action, lookup_result)
        try:
            resolved = await self.toolbox.ledger.resolve(
                address,
                _VERDICTS[action],
                who=decision.who,
                note=decision.note,
                result=self._result(lookup_result) if action is Verb.CONFIRM else None,
                word=f"{info.workflow_run_id}/{info.activity_id}",
                seen=observation,
            )
        except TakenOver as error:  # the retry reads the new epoch
            raise ApplicationError(str(error), type="TakenOverMeanwhile") from error
        match resolved:
            case Wait(wait=wait):
                raise not_taken(
                    f"an attempt of {self.order.step} may be in flight for another {wait:.0f} s; try again after that"
                )
            case Refused(state=state):
                raise not_taken(f"{self.order.step} is now {state.value.replace('_', ' ')}")
            case state:
                return WordTaken(
                    state=state,
                    seen=observation and observation.words,
                    disagrees=observation is not None and observation.disagrees,
                )

    async def _found(self, effect: OpenEffect) -> Found | None:
        """Return the lookup's result, `Unknown` if it fails, or None if the tool has no lookup."""
        tool = self.tool
        if tool is None or tool.lookup is None:
            return None
        ends_at = deadline(tool.undo_timeout)
        try:
            call = call_of(tool, self.order.key, effect.request)
            attempt = Attempt(effect.before, refuse_to_store, ends_at, asyncio.get_running_loop())
            lookup_result = await self.toolbox.look_up(tool, call, attempt, limit=tool.undo_timeout)
        except Exception as error:  # noqa: BLE001  (any lookup error is inconclusive)
            return Unknown(why=f"it failed with {type(error).__name__}: {words_of(error)}")
        if self.order.verb is Verb.ABSENT and isinstance(lookup_result, Applied):
            raise not_taken(
                f"{self.order.step} cannot be declared absent: the lookup finds the effect. Run `rescind confirm` to "
                "have it undone"
            )
        return lookup_result

    def _result(self, lookup_result: Found | None) -> JsonValue:
        """Return the result to pass to the compensation, validated against the tool's model."""
        if self.tool is None:
            raise not_taken(
                f"cannot validate the result: the tool {self.order.tool!r} is not registered on this worker"
            )
        supplied = self.order.word.result
        if supplied is None and isinstance(lookup_result, Applied):
            return written(self.tool, lookup_result.result).value  # if not serializable, the undo looks it up
        if supplied is None:
            raise not_taken(
                f"confirm needs the result of {self.order.step} because no lookup found it; pass it as JSON with "
                "--result"
            )
        try:
            result = self.tool.result_type.model_validate_json(to_json(supplied))
        except ValidationError as error:
            name = self.tool.result_type.__name__
            problems = "; ".join(
                f"{'.'.join(map(str, detail['loc'])) or 'result'}: {detail['msg']}"
                for detail in error.errors()
            )
            raise not_taken(f"the result is not a valid {name}: {problems}") from None
        return written(self.tool, result).value


def _seen(action: Verb, lookup_result: Found) -> Seen:
    match lookup_result:
        case Applied():
            return Seen("the lookup still finds the effect", disagrees=action is Verb.RESOLVE)
        case Absent():
            return Seen("the lookup does not find the effect", disagrees=action is Verb.CONFIRM)
        case Unknown(why=reason):
            return Seen(f"the lookup was inconclusive: {fit(reason)}")
