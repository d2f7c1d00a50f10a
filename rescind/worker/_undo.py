"""Undoes a step that took effect: what runs around a tool's compensation."""

from __future__ import annotations

import asyncio
import time
from datetime import timedelta
from typing import Any, NoReturn

from pydantic import JsonValue
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind.contract._catalogue import AnyTool, activity_names
from rescind.contract._errors import cause_of, fit
from rescind.contract._models import Absent, Applied, Call, Grade, Receipt, Repeat, Restoration
from rescind.contract._serialization import without_computed
from rescind.contract._tool import SLACK
from rescind.evidence import Conflict, Refused, weigh
from rescind.evidence._classification import StatedEvidence
from rescind.evidence._exception_utils import leaves
from rescind.ledger import Busy, IllegalTransition, TakenOver, UndoDone, UndoGo
from rescind.ledger import Refused as LedgerRefused
from rescind.protocol._messages import (
    FailedAttempt,
    UndoOrder,
)
from rescind.protocol._states import RecordState, UndoOutcome
from rescind.worker._attempt import Attempt, refuse_to_store
from rescind.worker._call import call_of, read_as
from rescind.worker._failures import (
    TooLate,
    in_flight,
    kind_of,
    refused_by_ledger,
    taken_over,
    words_of,
)
from rescind.worker._runtime import Found, Toolbox, deadline, disturbed, to_its_end

STANDS = "its request says that it is to stand, and nothing was done about it"


_TO_REPORT = timedelta(seconds=1)
"""What a further call within one try leaves of its time, for the ledger."""


_SHORTEST = timedelta(milliseconds=100)


def undo_activity(tool: AnyTool, toolbox: Toolbox) -> Any:
    """The activity that a worker registers for a tool's compensation, under the same name."""

    @activity.defn(name=activity_names(tool)["compensate"])
    async def compensate(order: UndoOrder) -> Restoration:
        return await to_its_end(_Undo(tool, toolbox, order).run())

    return compensate


class _Undo:
    """One try to undo one step."""

    def __init__(self, tool: AnyTool, toolbox: Toolbox, order: UndoOrder) -> None:
        self.tool, self.toolbox, self.order = tool, toolbox, order
        self.at = toolbox.address(order)
        self.time = tool.undo_timeout * (2 if order.look_first else 1)
        self.ends = deadline(self.time)
        self.before: JsonValue = None
        self.last_try = order.last_try or tool.undo_retries.tries
        self._has_called = False

    async def run(self) -> Restoration:
        async with self.toolbox.place(self.tool):
            return await self._run()

    async def _run(self) -> Restoration:
        ttl = (self.time + SLACK).total_seconds()
        try:
            begun = await self.toolbox.ledger.undo_begin(self.at, ttl=ttl, whole=self.order.whole)
        except (TakenOver, IllegalTransition) as error:
            raise taken_over(error) from error
        match begun:
            case UndoDone():
                return Restoration.model_validate(begun.restoration)
            case Busy():
                raise in_flight(begun.wait)
            case LedgerRefused():
                raise refused_by_ledger(begun, self.order.step)
            case UndoGo():
                return await self._within_budget(begun)

    async def _within_budget(self, begun: UndoGo) -> Restoration:
        if begun.tries > self.last_try:
            why = f"{self.last_try} tries were begun and none reported success"
            await self._give_up_unsent(begun, why, None)
        try:
            receipt = await self._receipt(begun)
        except ValueError as error:
            why = f"its receipt can't be read by {self.tool.name} of today: {words_of(error)}"
            await self._give_up_unsent(begun, why, error)
        if self.tool.stands(receipt.call.request):
            await self._give_up_unsent(begun, STANDS, None)
        return await self._compensate(receipt, begun)

    async def _compensate(self, receipt: Receipt[Any, Any], begun: UndoGo) -> Restoration:
        try:
            restoration = await self._undone(receipt, begun)
        except Conflict as error:
            await self._finish(begun, UndoOutcome.CONFLICT, error=words_of(error))
            raise _stuck(f"conflict, nothing was touched: {words_of(error)}", "Conflict") from cause_of(error)
        except Exception as error:  # noqa: BLE001  (whatever a compensation raises is recorded, and mostly tried again)
            if _is_final(error):
                await self._finish(begun, UndoOutcome.FINAL, error=words_of(error))
                raise _stuck(words_of(error), kind_of(error)) from cause_of(error)
            await self._failed(begun, error)
        state = await self._finish(begun, UndoOutcome.UNDONE, restoration.model_dump(mode="json"))
        if state is RecordState.APPLIED:
            raise ApplicationError(
                "the effect had happened twice; it is undone once more",
                FailedAttempt(state=RecordState.APPLIED),
                type="UndoneOnce",
            )
        return restoration

    async def _undone(self, receipt: Receipt[Any, Any], begun: UndoGo) -> Restoration:
        """Compensate; where an attempt never reported, look again: it may have acted beside the known one.

        Each such attempt has made one effect at most, so that no more undos are of use.
        """
        if self.order.look_first and await self._is_gone(receipt.call):
            return Restoration.nothing("its lookup finds nothing of it any more")
        answer = await self._restored(receipt)
        if self.tool.repeats is not Repeat.LOOKED_UP or not begun.unproven:
            return answer
        for _ in begun.unproven:
            found = await self._look_up(receipt.call)
            if not isinstance(found, Applied):
                return answer
            again = await self._restored(receipt.model_copy(update={"result": found.result}))
            answer = answer if again.grade is Grade.NOTHING else again
        if isinstance(await self._look_up(receipt.call), Applied):
            raise StillFound(
                f"the lookup still finds it after its undo, which says {answer.grade.value!r}. Look at the provider, "
                "and say resolve if it is gone there; then mend the lookup, which must not find what was undone"
            )
        return answer

    async def _restored(self, receipt: Receipt[Any, Any]) -> Restoration:
        assert self.tool.compensate is not None  # noqa: S101  (only tools with one are registered)
        answer = await self.toolbox.run(
            disturbed(self.tool.compensate), receipt, self._attempt(), limit=self._time_for_a_call()
        )
        if not isinstance(answer, Restoration):
            raise TypeError(
                f"{self.tool.name}: its compensation answered {type(answer).__name__}, no Restoration"
            )
        return answer.model_copy(update={"detail": answer.detail and fit(answer.detail)})

    async def _is_gone(self, call: Call[Any]) -> bool:
        """Whether the lookup is sure; one that can't answer leaves it to the compensation, which compares itself."""
        if self.tool.lookup is None:
            return False
        try:
            return isinstance(await self._look_up(call), Absent)
        except Exception as error:  # noqa: BLE001  (whatever a lookup raises is no answer)
            activity.logger.warning("%s: its lookup did not answer: %s", self.order.step, error)
            return False

    async def _look_up(self, call: Call[Any]) -> Found:
        return await self.toolbox.look_up(self.tool, call, self._attempt(), limit=self._time_for_a_call())

    def _time_for_a_call(self) -> timedelta:
        """All of the tool's time for the first call of this try, and for a further one what that has left."""
        left = timedelta(seconds=self.ends - time.monotonic()) - _TO_REPORT
        whole = self.tool.undo_timeout
        first, self._has_called = not self._has_called, True
        return whole if first else max(_SHORTEST, min(whole, left))

    def _attempt(self) -> Attempt:
        return Attempt(self.before, refuse_to_store, self.ends, asyncio.get_running_loop())

    async def _receipt(self, begun: UndoGo) -> Receipt[Any, Any]:
        """Build the receipt from the ledger; a result that can't be read is asked for again."""
        if begun.version > self.tool.version:
            raise ValueError(
                f"it was written by version {begun.version}, and this worker has {self.tool.version}"
            )
        self.before = begun.before
        call = call_of(self.tool, self.order.key, begun.request)
        try:
            plain = without_computed(self.tool.result_type, begun.result)
            result = read_as(self.tool.result_type, plain)
        except ValueError:
            result = await self._found_result(call)
        return Receipt[self.tool.request_type, self.tool.result_type].model_construct(  # type: ignore[name-defined]
            call=call, before=begun.before, result=result
        )

    async def _found_result(self, call: Call[Any]) -> Any:
        found = await self._look_up(call) if self.tool.lookup else None
        if not isinstance(found, Applied):
            raise ValueError("the result on record breaks the contract, and no lookup gives a better one")
        return found.result

    async def _failed(self, begun: UndoGo, error: Exception) -> NoReturn:
        words = f"{type(error).__name__}: {words_of(error)}"
        unmade = isinstance(error, TooLate) and not self._has_called
        await self._finish(begun, UndoOutcome.UNMADE if unmade else UndoOutcome.FAILED, error=words)
        if begun.tries >= self.last_try and not unmade:
            await self._give_up(f"all {begun.tries} tries failed, the last with {words}", error)
        evidence = weigh(error, self.tool.proves)
        raise ApplicationError(
            words_of(error),
            FailedAttempt(state=RecordState.UNDOING),
            type=kind_of(error),
            next_retry_delay=None
            if evidence.retry_after is None
            else timedelta(seconds=evidence.retry_after),
        ) from cause_of(error)

    async def _give_up_unsent(self, begun: UndoGo, why: str, error: Exception | None) -> NoReturn:
        """Give up a try that has sent nothing; it reports, so that the next one need not wait for it."""
        await self._finish(begun, UndoOutcome.FAILED, error=why)
        await self._give_up(why, error)

    async def _give_up(self, why: str, error: Exception | None) -> NoReturn:
        await self.toolbox.ledger.give_up(self.at, why)
        cause = None if error is None else cause_of(error)
        raise _stuck(f"{self.order.step} stands and could not be undone: {why}", "Stuck") from cause

    async def _finish(
        self, begun: UndoGo, outcome: UndoOutcome, restoration: JsonValue = None, error: str | None = None
    ) -> RecordState:
        return await self.toolbox.ledger.undo_finish(
            self.at, begun.attempt, outcome, restoration=restoration, error=error
        )


class StillFound(Refused):
    """The undo has reported success, and the lookup contradicts it as often as it may."""


def _is_final(error: Exception) -> bool:
    """Whether the tool itself says that no further try is of use; what a client's errors say of that may pass."""
    stated = [each for each in leaves(error) if isinstance(each, StatedEvidence | ApplicationError)]
    return any(not weigh(each, None).try_again for each in stated)


def _stuck(message: str, kind: str) -> ApplicationError:
    return ApplicationError(message, FailedAttempt(state=RecordState.STUCK), type=kind, non_retryable=True)
