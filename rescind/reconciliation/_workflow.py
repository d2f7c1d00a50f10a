"""The reconciliation workflow and its Update, signal and query handlers."""

from __future__ import annotations

from datetime import timedelta

from pydantic import JsonValue
from temporalio import workflow

from rescind.protocol._system_workflows import LOOK_AGAIN, RECONCILE, Reconciled, ReconcileOrder
from rescind.reconciliation._messages import Answer, Verb, WhatIsOpen, fitting, heard
from rescind.reconciliation._reconciler import Reconciliation

OPEN = "rescind_open"


@workflow.defn(name=RECONCILE)
class Reconcile:
    """Resolves the steps that an unwind left stuck or in doubt. It outlives the saga's workflow.

    The workflow sends alerts, retries failed undos and accepts the Updates `retry`, `resolve`, `waive`, `confirm` and
    `absent`, each with a `Word`. Terminating it has no external effect: the steps stay unresolved in the ledger and the
    sweeper starts a new reconciliation.
    """

    @workflow.init
    def __init__(self, params: ReconcileOrder) -> None:
        self._order = params
        self._room = Reconciliation(params)
        self._woken = False

    @workflow.run
    async def run(self, params: ReconcileOrder) -> Reconciled:
        """Run until no step is unresolved."""
        reconciler = self._room
        while True:
            self._woken = False
            status = await reconciler.look()
            if not status.steps:
                if self._may_end():
                    break
                await workflow.wait_condition(lambda: self._woken or workflow.all_handlers_finished())
                continue
            reconciler.alert_if_due()
            if await reconciler.retry_if_due():
                continue
            if self._is_long():
                await reconciler.hush()
                workflow.continue_as_new(params.model_copy(update={"progress": reconciler.progress}))
            await self._sleep(reconciler.until_due())
        await reconciler.close()
        return Reconciled(saga=params.saga, closed=reconciler.progress.closed)

    async def _sleep(self, duration: timedelta) -> None:
        try:
            await workflow.wait_condition(
                lambda: self._woken, timeout=duration, timeout_summary="wait for the next alert or retry"
            )
        except TimeoutError:
            return

    def _may_end(self) -> bool:
        return workflow.all_handlers_finished() and not self._woken

    def _is_long(self) -> bool:
        info = workflow.info()
        is_history_long = info.is_continue_as_new_suggested() or (
            info.get_current_history_length() >= self._order.longest_history
        )
        return is_history_long and workflow.all_handlers_finished() and not self._woken

    @workflow.signal(name=LOOK_AGAIN)
    def look_again(self) -> None:
        """Reload the unresolved steps because the saga has changed."""
        self._woken = True

    @workflow.query(name=OPEN)
    def what_is_open(self) -> WhatIsOpen | None:
        """Return the unresolved steps as of the last refresh."""
        return self._room.case

    @workflow.update
    async def retry(self, decision: JsonValue) -> Answer:
        """Retry the undo now. A step in doubt is looked up first."""
        return await self._take(Verb.RETRY, decision)

    @retry.validator
    def _refuse_retry(self, decision: JsonValue) -> None:
        self._refuse(Verb.RETRY, decision)

    @workflow.update
    async def resolve(self, decision: JsonValue) -> Answer:
        """Mark the step as undone manually. If the lookup disagrees, that is recorded and returned."""
        return await self._take(Verb.RESOLVE, decision)

    @resolve.validator
    def _refuse_resolve(self, decision: JsonValue) -> None:
        self._refuse(Verb.RESOLVE, decision)

    @workflow.update
    async def waive(self, decision: JsonValue) -> Answer:
        """Leave the effect in place. The saga is reported as not fully undone."""
        return await self._take(Verb.WAIVE, decision)

    @waive.validator
    def _refuse_waive(self, decision: JsonValue) -> None:
        self._refuse(Verb.WAIVE, decision)

    @workflow.update
    async def confirm(self, decision: JsonValue) -> Answer:
        """Confirm that the step took effect with the given result, and undo it."""
        return await self._take(Verb.CONFIRM, decision)

    @confirm.validator
    def _refuse_confirm(self, decision: JsonValue) -> None:
        self._refuse(Verb.CONFIRM, decision)

    @workflow.update
    async def absent(self, decision: JsonValue) -> Answer:
        """Declare that the step had no effect."""
        return await self._take(Verb.ABSENT, decision)

    @absent.validator
    def _refuse_absent(self, decision: JsonValue) -> None:
        self._refuse(Verb.ABSENT, decision)

    def _refuse(self, action: Verb, payload: JsonValue) -> None:
        decision, status = heard(action, payload), self._room.case
        if status is not None:  # before the first refresh, only the handler can check this
            fitting(action, decision, status.steps, self._room.progress.closed)

    async def _take(self, action: Verb, payload: JsonValue) -> Answer:
        result = await self._room.take(action, heard(action, payload))
        self._woken = True
        return result
