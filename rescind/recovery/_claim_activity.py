"""The activity that takes a saga over: ask Temporal, check what can't be undone any more, claim, and list."""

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
"""A worker of the saga's workflow answers in that time, also a busy one, or is asked in vain."""


class TakeOver:
    """One attempt to take a saga over."""

    def __init__(self, toolbox: Toolbox, order: UndoSagaOrder) -> None:
        self.toolbox, self.order = toolbox, order
        self.saga = toolbox.saga(order.saga)

    async def run(self) -> TakenSaga:
        """Claim the saga, unless an earlier run of this undo has, and list what is to be taken back.

        Where a second person has to agree first, nothing is claimed.

        Raises:
            ApplicationError: Of type `UndoRefused`: nothing was touched. Of type `SagaTakenOver`: somebody else
                has the saga.
        """
        taken = await self._taken_over()
        if taken.epoch is None or taken.more or self.order.steps is not None:
            return taken
        return taken.model_copy(update={"beside": await self._beside()})

    async def _beside(self) -> list[str]:
        """What its workflow knows to have run in its block without an undo; a closed one answers, too."""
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
        seen = await self._seen()
        if seen.state is SagaState.CLOSED:
            return self._taken(None, self._records(seen.effects), [], more=False)
        self._refuse_if_too_late(seen)
        critical = self._critical(seen)
        if epoch := await self._claimed(seen, critical):
            return self._listed(await self._outline(), epoch)
        return TakenSaga(epoch=None, records=[], take_back=[], critical=critical, seen=seen.epoch)

    async def _outline(self) -> SagaOutline:
        outline = await self.toolbox.ledger.outline(self.saga)
        if outline is None:
            raise undo_refused(f"the ledger has no saga {self.order.saga}")
        return outline

    async def _seen(self) -> SagaOutline:
        """The saga as it is once its workflow can't go on with it: until then that may commit it."""
        for found in await self.toolbox.ledger.look_again([self.saga]):
            # Whoever has claimed it before was this undo, which runs once at a time.
            if not found.epoch and found.state not in (SagaState.CLOSED, SagaState.COMMITTED):
                await self._ask_owner()
        return await self._outline()

    def _refuse_if_too_late(self, seen: SagaOutline) -> None:
        if closed_windows := over(self.toolbox.catalogue, seen, self._asked_for(seen)):
            raise undo_refused(f"the time to undo it is over: {'; '.join(closed_windows)}")

    def _critical(self, seen: SagaOutline) -> list[str]:
        """What is committed and critical; what an undo has begun, and what never was committed, asks nobody."""
        if not self.order.committed or seen.state is not SagaState.COMMITTED:
            return []
        new = [effect for effect in self._asked_for(seen) if effect.key not in seen.part]
        return critical_steps(self.toolbox.catalogue, new)

    async def _claimed(self, seen: SagaOutline, critical: list[str]) -> int | None:
        """The claim's epoch; None where people have to agree first."""
        order = self.order
        agreed = digest(order, critical) if critical else None
        extent = (
            Extent.PART if order.steps is not None else Extent.WHOLE if order.committed else Extent.UNFINISHED
        )
        why, part = f"{order.who}: {order.why}", [key_of(order.saga, step) for step in order.steps or ()]
        try:
            claim = await self.toolbox.ledger.claim(
                self.saga, seen.epoch, undo_id(order.saga), extent, why=why, part=part, agreed=agreed
            )
        except TakenOver as error:
            raise ApplicationError(f"{error}; this undo looks again", type="ClaimedMeanwhile") from error
        if isinstance(claim, Refused):
            if claim.why is Refusal.NOT_APPROVED:
                return None
            raise undo_refused(claim.why.sentence)
        if extent is not Extent.PART:
            await self.toolbox.ledger.unwind(self.saga, claim.epoch)  # no-ops are done with by this
        return claim.epoch

    async def _ask_owner(self) -> None:
        owner = await owner_of(activity.client(), self.order.saga)
        if owner.fate is OwnerState.RUNNING:
            raise undo_refused("its workflow is running; cancel that, and it undoes its steps itself")
        if owner.fate is OwnerState.COMPLETED:
            await self.toolbox.ledger.promote(self.saga)

    def _asked_for(self, seen: SagaOutline) -> Iterable[EffectOutline]:
        if self.order.steps is None:
            return seen.effects
        by_step = {self._step(effect): effect for effect in seen.effects}
        if missing := [step for step in self.order.steps if step not in by_step]:
            raise undo_refused(f"it has no step {', '.join(missing)}")
        return [by_step[step] for step in self.order.steps]

    def _listed(self, seen: SagaOutline, epoch: int) -> TakenSaga:
        """The newest steps that are to be taken back and were not tried; with the last of them, all the others."""
        if seen.epoch != epoch:
            raise taken_over(TakenOver(self.saga, seen.owner, seen.epoch))
        records = self._records(self._asked_for(seen))
        below = self.order.below
        left = [
            record for record in records if not is_clean(record) and (below is None or record.seq < below)
        ]
        page = left[-(self.order.page or self.toolbox.page) :]
        return self._taken(epoch, records, page, more=len(left) > len(page))

    def _taken(
        self, epoch: int | None, records: list[Record], page: list[Record], *, more: bool
    ) -> TakenSaga:
        take_back = [record.step for record in page]
        listed = worth_listing(records, len(page) + REPORTED, first=set(take_back))
        chosen = {record.step for record in listed}
        beyond = counted(record for record in records if record.step not in chosen)
        return TakenSaga(epoch=epoch, records=listed, beyond=beyond, take_back=take_back, more=more)

    def _records(self, effects: Iterable[EffectOutline]) -> list[Record]:
        return [self._record(effect) for effect in effects]

    def _record(self, effect: EffectOutline) -> Record:
        known = effect.tool in self.toolbox.catalogue
        return Record(
            step=self._step(effect),
            seq=effect.seq,
            tool=effect.tool,
            summary=self.toolbox.in_words(effect.tool, effect.request),
            state=effect.state,
            reversal=reversal_of(self.toolbox.catalogue[effect.tool]) if known else None,
            changed=not effect.no_op if effect.state is RecordState.APPLIED else effect.changed,
            restoration=Restoration.model_validate(effect.restoration) if effect.restoration else None,
            error=effect.error,
        )

    def _step(self, effect: EffectOutline) -> str:
        return effect.key.removeprefix(key_of(self.order.saga, ""))


def window_left(catalogue: Catalogue, saga: SagaOutline, effect: EffectOutline) -> float | None:
    """Seconds in which a step can still be undone, below 0 when they are over; None is for ever.

    It is counted from the seal, by the database's clock. A saga that was never sealed can be undone at any time, and
    an undo that has begun goes on to its end.
    """
    begun = saga.state is SagaState.UNWINDING or effect.key in saga.part
    if effect.tool not in catalogue or saga.since_seal is None or begun:
        return None
    within = catalogue[effect.tool].undo_within
    return None if within is None else within.total_seconds() - saga.since_seal


def over(catalogue: Catalogue, saga: SagaOutline, effects: Iterable[EffectOutline]) -> list[str]:
    """The steps that stand and can't be undone any more, in words."""
    late: list[str] = []
    for effect in effects:
        left = window_left(catalogue, saga, effect)
        if left is not None and left < 0 and effect.state in STANDING and not effect.no_op:
            step = effect.key.rpartition("/")[2]
            late.append(f"{step} ({effect.tool}) could be undone until {in_time(-left)} ago")
    return late


def in_time(seconds: float) -> str:
    """A duration as people say it: its two largest units."""
    rest, words = round(seconds), list[str]()
    for size, unit in ((86400, "d"), (3600, "h"), (60, "min"), (1, "s")):
        count, rest = divmod(rest, size)
        if count or (unit == "s" and not words):
            words.append(f"{count} {unit}")
    return " ".join(words[:2])
