"""The activity that checks whether a saga can be undone, claims it and lists the steps to undo."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta

from temporalio import activity
from temporalio.client import WorkflowQueryFailedError
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError

from rescind.contract._catalogue import Catalogue
from rescind.contract._models import Restoration
from rescind.ledger import EffectOutline, Extent, Refusal, Refused, SagaOutline, TakenOver
from rescind.protocol._keys import key_of
from rescind.protocol._messages import reversal_of
from rescind.protocol._report import REPORTED, SagaReport, counted, worth_listing
from rescind.protocol._states import STANDING, RecordState, SagaState
from rescind.protocol._step_record import Record, is_clean
from rescind.protocol._system_workflows import UndoSagaOrder, undo_id
from rescind.recovery._messages import TakenSaga, undo_refused
from rescind.recovery._undo_workflow import critical_steps, digest
from rescind.saga._saga import QUERY
from rescind.worker._failures import taken_over
from rescind.worker._runtime import Toolbox
from rescind.worker._workflow_status import OwnerState, owner_of

_ANSWERS = timedelta(seconds=15)
"""Long enough for a busy worker to respond."""


class TakeOver:
    """One attempt to claim a saga for an undo."""

    def __init__(self, runtime: Toolbox, params: UndoSagaOrder) -> None:
        self.toolbox, self.order = runtime, params
        self.saga = runtime.saga(params.saga)

    async def run(self) -> TakenSaga:
        """Claim the saga, unless an earlier run of this undo did, and list the steps to undo.

        Nothing is claimed while a required approval is missing.

        Raises:
            ApplicationError: Type `UndoRefused` if the undo is not allowed, or `SagaTakenOver` if the claim was lost.
        """
        result = await self._taken_over()
        if result.epoch is None or result.more or self.order.steps is not None:
            return result
        return result.model_copy(update={"beside": await self._beside()})

    async def _beside(self) -> list[str]:
        """Query the workflow, even if closed, for calls that ran in the saga's block without an undo."""
        workflow_id = self.order.saga.rpartition("/")[0]
        try:
            report = await (
                activity.client()
                .get_workflow_handle(workflow_id)
                .query(QUERY, result_type=SagaReport, rpc_timeout=_ANSWERS)
            )
        except (RPCError, WorkflowQueryFailedError):
            return []
        return report.beside if report.saga == self.order.saga else []

    async def _taken_over(self) -> TakenSaga:
        if self.order.epoch is not None:
            return self._listed(await self._outline(), self.order.epoch)
        outline = await self._seen()
        if outline.state is SagaState.CLOSED:
            return self._taken(None, self._records(outline.effects), [], more=False)
        self._refuse_if_too_late(outline)
        critical = self._critical(outline)
        if epoch := await self._claimed(outline, critical):
            return self._listed(await self._outline(), epoch)
        return TakenSaga(epoch=None, records=[], take_back=[], critical=critical, seen=outline.epoch)

    async def _outline(self) -> SagaOutline:
        outline = await self.toolbox.ledger.outline(self.saga)
        if outline is None:
            raise undo_refused(f"the ledger has no saga {self.order.saga}")
        return outline

    async def _seen(self) -> SagaOutline:
        """Read the saga only after its workflow is known to be closed, because a running one could still commit."""
        for current in await self.toolbox.ledger.look_again([self.saga]):
            # An earlier claim can only come from the undo workflow, and only one of those runs at a time.
            if not current.epoch and current.state not in (SagaState.CLOSED, SagaState.COMMITTED):
                await self._ask_owner()
        return await self._outline()

    def _refuse_if_too_late(self, outline: SagaOutline) -> None:
        if closed_windows := over(self.toolbox.catalogue, outline, self._asked_for(outline)):
            raise undo_refused(f"the undo window has expired: {'; '.join(closed_windows)}")

    def _critical(self, outline: SagaOutline) -> list[str]:
        """List the committed critical steps. Uncommitted steps and those already being undone need no approval."""
        if not self.order.committed or outline.state is not SagaState.COMMITTED:
            return []
        new = [effect for effect in self._asked_for(outline) if effect.key not in outline.part]
        return critical_steps(self.toolbox.catalogue, new)

    async def _claimed(self, outline: SagaOutline, critical: list[str]) -> int | None:
        """Claim the saga and return the new epoch, or None if approval is required first."""
        params = self.order
        required_digest = digest(params, critical) if critical else None
        extent = (
            Extent.PART
            if params.steps is not None
            else Extent.WHOLE
            if params.committed
            else Extent.UNFINISHED
        )
        reason, step_keys = (
            f"{params.who}: {params.why}",
            [key_of(params.saga, step) for step in params.steps or ()],
        )
        try:
            claim = await self.toolbox.ledger.claim(
                self.saga,
                outline.epoch,
                undo_id(params.saga),
                extent,
                why=reason,
                part=step_keys,
                agreed=required_digest,
            )
        except TakenOver as error:
            raise ApplicationError(f"{error}; the claim will be retried", type="ClaimedMeanwhile") from error
        if isinstance(claim, Refused):
            if claim.why is Refusal.NOT_APPROVED:
                return None
            raise undo_refused(claim.why.sentence)
        if extent is not Extent.PART:
            await self.toolbox.ledger.unwind(self.saga, claim.epoch)  # marks no-op steps as undone
        return claim.epoch

    async def _ask_owner(self) -> None:
        owner = await owner_of(activity.client(), self.order.saga)
        if owner.fate is OwnerState.RUNNING:
            raise undo_refused("the workflow is running; cancel it to undo its steps")
        if owner.fate is OwnerState.COMPLETED:
            await self.toolbox.ledger.promote(self.saga)

    def _asked_for(self, outline: SagaOutline) -> Iterable[EffectOutline]:
        if self.order.steps is None:
            return outline.effects
        by_step = {self._step(effect): effect for effect in outline.effects}
        if missing := [step for step in self.order.steps if step not in by_step]:
            raise undo_refused(f"the saga has no step {', '.join(missing)}")
        return [by_step[step] for step in self.order.steps]

    def _listed(self, outline: SagaOutline, epoch: int) -> TakenSaga:
        """Return the newest steps whose undo has not been attempted, plus the records that the report needs."""
        if outline.epoch != epoch:
            raise taken_over(TakenOver(self.saga, outline.owner, outline.epoch))
        records = self._records(self._asked_for(outline))
        below = self.order.below
        remaining = [
            record for record in records if not is_clean(record) and (below is None or record.seq < below)
        ]
        page = remaining[-(self.order.page or self.toolbox.page) :]
        return self._taken(epoch, records, page, more=len(remaining) > len(page))

    def _taken(
        self, epoch: int | None, records: list[Record], page: list[Record], *, more: bool
    ) -> TakenSaga:
        steps_to_undo = [record.step for record in page]
        listed = worth_listing(records, len(page) + REPORTED, first=set(steps_to_undo))
        chosen = {record.step for record in listed}
        unlisted = counted(record for record in records if record.step not in chosen)
        return TakenSaga(epoch=epoch, records=listed, beyond=unlisted, take_back=steps_to_undo, more=more)

    def _records(self, effects: Iterable[EffectOutline]) -> list[Record]:
        return [self._record(effect) for effect in effects]

    def _record(self, effect: EffectOutline) -> Record:
        is_registered = effect.tool in self.toolbox.catalogue
        return Record(
            step=self._step(effect),
            seq=effect.seq,
            tool=effect.tool,
            summary=self.toolbox.in_words(effect.tool, effect.request),
            state=effect.state,
            reversal=reversal_of(self.toolbox.catalogue[effect.tool]) if is_registered else None,
            changed=not effect.no_op if effect.state is RecordState.APPLIED else effect.changed,
            restoration=Restoration.model_validate(effect.restoration) if effect.restoration else None,
            error=effect.error,
        )

    def _step(self, effect: EffectOutline) -> str:
        return effect.key.removeprefix(key_of(self.order.saga, ""))


def window_left(catalogue: Catalogue, saga: SagaOutline, effect: EffectOutline) -> float | None:
    """Return the seconds left in a step's undo window: negative if expired, None if unlimited.

    The window starts at the seal, by the database's clock. It does not apply to a saga that was never sealed or to an
    undo that has already started.
    """
    begun = saga.state is SagaState.UNWINDING or effect.key in saga.part
    if effect.tool not in catalogue or saga.since_seal is None or begun:
        return None
    window = catalogue[effect.tool].undo_within
    return None if window is None else window.total_seconds() - saga.since_seal


def over(catalogue: Catalogue, saga: SagaOutline, effects: Iterable[EffectOutline]) -> list[str]:
    """Describe each outstanding step whose undo window has expired."""
    expired: list[str] = []
    for effect in effects:
        remaining = window_left(catalogue, saga, effect)
        if remaining is not None and remaining < 0 and effect.state in STANDING and not effect.no_op:
            step = effect.key.rpartition("/")[2]
            expired.append(f"{step} ({effect.tool}) could be undone until {in_time(-remaining)} ago")
    return expired


def in_time(seconds: float) -> str:
    """Format a duration using its two largest units."""
    rest, parts = round(seconds), list[str]()
    for size, unit in ((86400, "d"), (3600, "h"), (60, "min"), (1, "s")):
        count, rest = divmod(rest, size)
        if count or (unit == "s" and not parts):
            parts.append(f"{count} {unit}")
    return " ".join(parts[:2])
