"""Wraps a tool's compensation: record the undo attempt, compensate, record the outcome."""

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

STANDS = "the request specifies that the effect is kept, so no compensation was run"

_TO_REPORT = timedelta(seconds=1)
"""Time that follow-up calls in an attempt leave for recording the outcome."""

_SHORTEST = timedelta(milliseconds=100)


def undo_activity(tool: AnyTool, runtime: Toolbox) -> Any:
    """Return the wrapper that is registered under the name of the tool's compensation activity."""

    @activity.defn(name=activity_names(tool)["compensate"])
    async def compensate(params: UndoOrder) -> Restoration:
        return await to_its_end(_Undo(tool, runtime, params).run())

    return compensate


class _Undo:
    """One attempt to undo one step."""

    def __init__(self, tool: AnyTool, runtime: Toolbox, params: UndoOrder) -> None:
        self.tool, self.toolbox, self.order = tool, runtime, params
        self.at = runtime.address(params)
        self.time = tool.undo_timeout * (2 if params.look_first else 1)
        self.ends = deadline(self.time)
        self.before: JsonValue = None
        self.last_try = params.last_try or tool.undo_retries.tries
        self._has_called = False

    async def run(self) -> Restoration:
        async with self.toolbox.place(self.tool):
            return await self._run()

    async def _run(self) -> Restoration:
        ttl = (self.time + SLACK).total_seconds()
        try:
            admission = await self.toolbox.ledger.undo_begin(self.at, ttl=ttl, whole=self.order.whole)
        except (TakenOver, IllegalTransition) as error:
            raise taken_over(error) from error
        match admission:
            case UndoDone():
                return Restoration.model_validate(admission.restoration)
            case Busy():
                raise in_flight(admission.wait)
            case LedgerRefused():
                raise refused_by_ledger(admission, self.order.step)
            case UndoGo():
                return await self._within_budget(admission)

    async def _within_budget(self, admission: UndoGo) -> Restoration:
        if admission.tries > self.last_try:
            reason = f"{self.last_try} attempts were started and none reported success"
            await self._give_up_unsent(admission, reason, None)
        try:
            receipt = await self._receipt(admission)
        except ValueError as error:
            reason = f"the current version of {self.tool.name} cannot read the receipt: {words_of(error)}"
            await self._give_up_unsent(admission, reason, error)
        if self.tool.stands(receipt.call.request):
            await self._give_up_unsent(admission, STANDS, None)
        return await self._compensate(receipt, admission)

    async def _compensate(self, receipt: Receipt[Any, Any], admission: UndoGo) -> Restoration:
        try:
            restoration = await self._undone(receipt, admission)
        except Conflict as error:
            await self._finish(admission, UndoOutcome.CONFLICT, error=words_of(error))
            raise _stuck(f"conflict, nothing was changed: {words_of(error)}", "Conflict") from cause_of(error)
        except Exception as error:  # noqa: BLE001  (every compensation error is recorded, and most are retried)
            if _is_final(error):
                await self._finish(admission, UndoOutcome.FINAL, error=words_of(error))
                raise _stuck(words_of(error), kind_of(error)) from cause_of(error)
            await self._failed(admission, error)
        state = await self._finish(admission, UndoOutcome.UNDONE, restoration.model_dump(mode="json"))
        if state is RecordState.APPLIED:
            raise ApplicationError(
                "the effect was applied twice; the compensation will run again",
                FailedAttempt(state=RecordState.APPLIED),
                type="UndoneOnce",
            )
        return restoration

    async def _undone(self, receipt: Receipt[Any, Any], admission: UndoGo) -> Restoration:
        """Compensate, then look up and undo duplicates: at most one for each attempt that never reported."""
        if self.order.look_first and await self._is_gone(receipt.call):
            return Restoration.nothing("the lookup no longer finds the effect")
        restoration = await self._restored(receipt)
        if self.tool.repeats is not Repeat.LOOKED_UP or not admission.unproven:
            return restoration
        for _ in admission.unproven:
            lookup_result = await self._look_up(receipt.call)
            if not isinstance(lookup_result, Applied):
                return restoration
            repeated = await self._restored(receipt.model_copy(update={"result": lookup_result.result}))
            restoration = restoration if repeated.grade is Grade.NOTHING else repeated
        if isinstance(await self._look_up(receipt.call), Applied):
            raise StillFound(
                f"the lookup still finds the effect after the compensation returned {restoration.grade.value!r}. "
                "Check the provider. If the effect is gone, run `rescind resolve` and fix the lookup, which must not "
                "find undone effects"
            )
        return restoration

    async def _restored(self, receipt: Receipt[Any, Any]) -> Restoration:
        assert self.tool.compensate is not None  # noqa: S101  (registered only for tools with a compensation)
        restoration = await self.toolbox.run(
            disturbed(self.tool.compensate), receipt, self._attempt(), limit=self._time_for_a_call()
        )
        if not isinstance(restoration, Restoration):
            raise TypeError(
                f"{self.tool.name}: the compensation returned {type(restoration).__name__}; expected Restoration"
            )
        return restoration.model_copy(update={"detail": restoration.detail and fit(restoration.detail)})

    async def _is_gone(self, call: Call[Any]) -> bool:
        """Return True only if the lookup confirms absence. Otherwise the compensation does its own check."""
        if self.tool.lookup is None:
            return False
        try:
            return isinstance(await self._look_up(call), Absent)
        except Exception as error:  # noqa: BLE001  (any lookup error is inconclusive)
            activity.logger.warning("%s: the lookup failed: %s", self.order.step, error)
            return False

    async def _look_up(self, call: Call[Any]) -> Found:
        return await self.toolbox.look_up(self.tool, call, self._attempt(), limit=self._time_for_a_call())

    def _time_for_a_call(self) -> timedelta:
        """Return the full undo timeout for the attempt's first call and the remaining time for later calls."""
        remaining = timedelta(seconds=self.ends - time.monotonic()) - _TO_REPORT
        timeout = self.tool.undo_timeout
        first, self._has_called = not self._has_called, True
        return timeout if first else max(_SHORTEST, min(timeout, remaining))

    def _attempt(self) -> Attempt:
        return Attempt(self.before, refuse_to_store, self.ends, asyncio.get_running_loop())

    async def _receipt(self, admission: UndoGo) -> Receipt[Any, Any]:
        """Build the receipt from the ledger, using the lookup if the stored result is unreadable."""
        if admission.version > self.tool.version:
            raise ValueError(
                f"it was written by version {admission.version}, and this worker has {self.tool.version}"
            )
        self.before = admission.before
        call = call_of(self.tool, self.order.key, admission.request)
        try:
            stored = without_computed(self.tool.result_type, admission.result)
            result = read_as(self.tool.result_type, stored)
        except ValueError:
            result = await self._found_result(call)
        return Receipt[self.tool.request_type, self.tool.result_type].model_construct(  # type: ignore[name-defined]
            call=call, before=admission.before, result=result
        )

    async def _found_result(self, call: Call[Any]) -> Any:
        lookup_result = await self._look_up(call) if self.tool.lookup else None
        if not isinstance(lookup_result, Applied):
            raise ValueError("the stored result is invalid and no lookup could recover it")
        return lookup_result.result

    async def _failed(self, admission: UndoGo, error: Exception) -> NoReturn:
        message = f"{type(error).__name__}: {words_of(error)}"
        not_sent = isinstance(error, TooLate) and not self._has_called
        await self._finish(admission, UndoOutcome.UNMADE if not_sent else UndoOutcome.FAILED, error=message)
        if admission.tries >= self.last_try and not not_sent:
            await self._give_up(f"all {admission.tries} attempts failed, the last with {message}", error)
        evidence = weigh(error, self.tool.proves)
        raise ApplicationError(
            words_of(error),
            FailedAttempt(state=RecordState.UNDOING),
            type=kind_of(error),
            next_retry_delay=None
            if evidence.retry_after is None
            else timedelta(seconds=evidence.retry_after),
        ) from cause_of(error)

    async def _give_up_unsent(self, admission: UndoGo, reason: str, error: Exception | None) -> NoReturn:
        """Record the attempt as failed, so that the next one need not wait for it, and mark the step stuck."""
        await self._finish(admission, UndoOutcome.FAILED, error=reason)
        await self._give_up(reason, error)

    async def _give_up(self, reason: str, error: Exception | None) -> NoReturn:
        await self.toolbox.ledger.give_up(self.at, reason)
        cause = None if error is None else cause_of(error)
        raise _stuck(
            f"{self.order.step} could not be undone and is still applied: {reason}", "Stuck"
        ) from cause

    async def _finish(
        self, admission: UndoGo, outcome: UndoOutcome, restoration: JsonValue = None, error: str | None = None
    ) -> RecordState:
        return await self.toolbox.ledger.undo_finish(
            self.at, admission.attempt, outcome, restoration=restoration, error=error
        )


class StillFound(Refused):
    """The lookup still finds the effect after every allowed compensation reported success."""


def _is_final(error: Exception) -> bool:
    """Return True if the tool explicitly ruled out a retry. Client library errors may be transient and do not."""
    explicit = [leaf for leaf in leaves(error) if isinstance(leaf, StatedEvidence | ApplicationError)]
    return any(not weigh(leaf, None).try_again for leaf in explicit)


def _stuck(message: str, failure_type: str) -> ApplicationError:
    return ApplicationError(
        message, FailedAttempt(state=RecordState.STUCK), type=failure_type, non_retryable=True
    )
