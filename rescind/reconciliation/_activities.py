"""The activities of a reconciliation as a whole: look what is open, alert, and write its end down."""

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
from rescind.reconciliation._alerts import Alerting
from rescind.reconciliation._messages import OpenStep, Verb, WhatIsOpen, WordOrder, WordTaken, not_taken
from rescind.reconciliation._reconciler import ALERT, CLOSE, LOOK, TAKE_WORD, AlertOrder
from rescind.worker._attempt import Attempt, refuse_to_store
from rescind.worker._call import call_of
from rescind.worker._failures import words_of
from rescind.worker._result import written
from rescind.worker._runtime import Found, Toolbox, deadline, to_its_end
from rescind.worker._search_attributes import is_shown

_LONGEST = 600
"""Characters of an error that travel; all of it is in the ledger."""


def reconciliation_activities(toolbox: Toolbox, alerting: Alerting) -> Sequence[Callable[..., Any]]:
    """The activities that a worker registers for reconciliations."""

    @activity.defn(name=LOOK.name)
    async def look(order: SagaOrder) -> WhatIsOpen:
        return await _look(toolbox, alerting, order)

    @activity.defn(name=TAKE_WORD.name)
    async def take_word(order: WordOrder) -> WordTaken:
        return await to_its_end(TakenWord(toolbox, order).run())

    @activity.defn(name=ALERT.name)
    async def alert(order: AlertOrder) -> None:
        channel = next((each for each in alerting.channels if each.name == order.channel), None)
        if channel is None:  # a worker of another application, or of another deployment
            raise ApplicationError(
                f"this worker has no alert channel {order.channel!r}", type="NoSuchChannel"
            )
        await channel.send(order.alert)

    @activity.defn(name=CLOSE.name)
    async def close(order: SagaOrder) -> None:
        view = await toolbox.ledger.show(toolbox.saga(order.saga))
        if view is not None and view.state is SagaState.CLOSED:
            with suppress(TakenOver):  # somebody has reopened it in this moment, and ends it
                await toolbox.ledger.report(view.id, view.epoch, report_of(view).model_dump(mode="json"))

    return (look, take_word, alert, close)


async def _look(toolbox: Toolbox, alerting: Alerting, order: SagaOrder) -> WhatIsOpen:
    found = await toolbox.ledger.open_effects(toolbox.saga(order.saga))
    if found is None:
        raise ApplicationError(
            f"the ledger has no saga {order.saga}; nothing was done. If it was restored from an older copy, bring it "
            "up to date first",
            type="NoSuchSaga",
            non_retryable=True,
        )
    return WhatIsOpen(
        state=found.state,
        epoch=found.epoch,
        error=found.error and found.error[:_LONGEST],
        failed_at=found.failed_at,
        total=found.total,
        steps=[_open_step(toolbox, order, effect) for effect in found.effects],
        channels=[channel.name for channel in alerting.channels],
        pace=alerting.pace,
        shown=await is_shown(activity.client()),
    )


def _open_step(toolbox: Toolbox, order: SagaOrder, effect: OpenEffect) -> OpenStep:
    tool = toolbox.catalogue.get(effect.tool)
    known = effect.error or "no reason known"
    reversal, how = reversal_of(tool) if tool else None, effect.how
    if tool and reversal and effect.state is RecordState.STUCK and tool.stands(effect.request):
        reversal, how = reversal.model_copy(update={"compensate": None}), HowOpen.UNTRIED
    if tool is None:
        known = f"{known}; the worker that looked does not know the tool {effect.tool!r}"
    return OpenStep(
        step=effect.key.removeprefix(key_of(order.saga, "")),
        seq=effect.seq,
        tool=effect.tool,
        summary=toolbox.in_words(effect.tool, effect.request),
        state=effect.state,
        how=how,
        since=effect.since,
        known=known[:_LONGEST],
        undo_try=effect.undo_tries,
        tries=tool.undo_retries.tries if tool else 1,
        reversal=reversal,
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
"""What the lookup has something to say to; a retry asks it itself, and what may stay is not in question."""


_MANY = 10_000


class TakenWord:
    """One person's word on one effect."""

    def __init__(self, toolbox: Toolbox, order: WordOrder) -> None:
        self.toolbox, self.order = toolbox, order
        self.tool = toolbox.catalogue.get(order.tool)

    async def run(self) -> WordTaken:
        """Ask, and put the word on record.

        Raises:
            ApplicationError: Of type `NotTaken` where it does not fit; nothing was changed.
        """
        saga = await self.toolbox.ledger.open_effects(self.toolbox.saga(self.order.saga), _MANY)
        if saga is None:
            raise not_taken(f"the ledger has no saga {self.order.saga}")
        effect = next((each for each in saga.effects if each.key == self.order.key), None)
        found = await self._found(effect) if effect and self.order.verb in _ASKED else None
        at = EffectAddress(saga.id, saga.epoch, self.order.key, self.order.seq)
        return await self._resolve(at, found)

    async def _resolve(self, at: EffectAddress, found: Found | None) -> WordTaken:
        verb, word, info = self.order.verb, self.order.word, activity.info()
        seen = None if found is None else _seen(verb, found)
        try:
            resolved = await self.toolbox.ledger.resolve(
                at,
                _VERDICTS[verb],
                who=word.who,
                note=word.note,
                result=self._result(found) if verb is Verb.CONFIRM else None,
                word=f"{info.workflow_run_id}/{info.activity_id}",
                seen=seen,
            )
        except TakenOver as error:  # the next attempt reads the epoch anew
            raise ApplicationError(str(error), type="TakenOverMeanwhile") from error
        match resolved:
            case Wait(wait=wait):
                raise not_taken(
                    f"an attempt of {self.order.step} may still land for {wait:.0f} s; say it again then"
                )
            case Refused(state=state):
                raise not_taken(f"{self.order.step} is {state.value.replace('_', ' ')} by now")
            case state:
                return WordTaken(
                    state=state, seen=seen and seen.words, disagrees=seen is not None and seen.disagrees
                )

    async def _found(self, effect: OpenEffect) -> Found | None:
        """What the lookup says; None where there is none. What it raises is no answer, and said as such."""
        tool = self.tool
        if tool is None or tool.lookup is None:
            return None
        ends = deadline(tool.undo_timeout)
        try:
            call = call_of(tool, self.order.key, effect.request)
            attempt = Attempt(effect.before, refuse_to_store, ends, asyncio.get_running_loop())
            found = await self.toolbox.look_up(tool, call, attempt, limit=tool.undo_timeout)
        except Exception as error:  # noqa: BLE001  (whatever a lookup raises is no answer)
            return Unknown(why=f"it did not answer: {type(error).__name__}: {words_of(error)}")
        if self.order.verb is Verb.ABSENT and isinstance(found, Applied):
            raise not_taken(
                f"{self.order.step} can't be declared absent: its lookup finds it. Say confirm, and it is undone"
            )
        return found

    def _result(self, found: Found | None) -> JsonValue:
        """The result to compensate with, checked against the tool's model."""
        if self.tool is None:
            raise not_taken(
                f"no worker knows the tool {self.order.tool!r}, so no result of it can be checked"
            )
        plain = self.order.word.result
        if plain is None and isinstance(found, Applied):
            return written(self.tool, found.result).value  # where it has no form in JSON, the undo asks again
        if plain is None:
            raise not_taken(
                f"confirm needs the result of {self.order.step}, since no lookup finds one; say --result, as JSON"
            )
        try:
            result = self.tool.result_type.model_validate_json(to_json(plain))
        except ValidationError as error:
            name = self.tool.result_type.__name__
            problems = "; ".join(
                f"{'.'.join(map(str, each['loc'])) or 'all of it'}: {each['msg']}" for each in error.errors()
            )
            raise not_taken(f"the result is no {name}: {problems}") from None
        return written(self.tool, result).value


def _seen(verb: Verb, found: Found) -> Seen:
    match found:
        case Applied():
            return Seen("its lookup still finds it", disagrees=verb is Verb.RESOLVE)
        case Absent():
            return Seen("its lookup finds nothing of it", disagrees=verb is Verb.CONFIRM)
        case Unknown(why=why):
            return Seen(f"its lookup can't tell: {fit(why)}")
