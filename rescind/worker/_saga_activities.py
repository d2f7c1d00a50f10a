"""Saga-level activities: begin an unwind, mark a step stuck, seal, store the report and poll a child."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from temporalio import activity

from rescind.ledger import IllegalTransition, Refused, Standing, TakenOver
from rescind.ledger._report import inner, is_done, of_workflow
from rescind.protocol._checkpoint import SurveyOrder
from rescind.protocol._keys import key_of
from rescind.protocol._messages import (
    ChildOrder,
    DoneBefore,
    Orphan,
    PartOrder,
    ReportOrder,
    SagaOrder,
    SealOrder,
    Survey,
    UndoOrder,
    reversal_of,
)
from rescind.protocol._saga_activities import (
    DONE_BEFORE,
    GIVE_UP,
    HAS_CLOSED,
    OPEN_PART,
    OPEN_UNWIND,
    REPORT,
    SEAL,
)
from rescind.worker._failures import seal_refused, taken_over
from rescind.worker._runtime import Toolbox
from rescind.worker._search_attributes import is_shown
from rescind.worker._workflow_status import OwnerState, owner_of


def saga_activities(runtime: Toolbox) -> Sequence[Any]:
    """Return the saga-level activities for a worker to register."""

    @activity.defn(name=OPEN_UNWIND.name)
    async def open_unwind(params: SurveyOrder) -> Survey:
        with _taken_over_is_final():
            saga = runtime.saga(params.saga)
            outstanding = await runtime.ledger.unwind(saga, params.epoch, limit=runtime.page + 1)
        lost = await runtime.ledger.missing(key_of(params.saga, step) for step in params.expected.changes())
        return Survey(
            standing=[_orphan(runtime, params, effect) for effect in outstanding[: runtime.page]],
            more=len(outstanding) > runtime.page,
            lost=[_step(params, key) for key in lost],
            shown=await is_shown(activity.client()),
        )

    @activity.defn(name=OPEN_PART.name)
    async def open_part(params: PartOrder) -> Survey:
        with _taken_over_is_final():
            outstanding = await runtime.ledger.part(runtime.saga(params.saga), params.epoch, params.place)
        return Survey(
            standing=[_orphan(runtime, params, effect) for effect in outstanding],
            shown=await is_shown(activity.client()),
        )

    @activity.defn(name=GIVE_UP.name)
    async def give_up(params: UndoOrder) -> None:
        with _taken_over_is_final():
            await runtime.ledger.give_up(runtime.address(params), _why_given_up(runtime, params.tool))

    @activity.defn(name=SEAL)
    async def seal(params: SealOrder) -> list[str]:
        with _taken_over_is_final():
            sealed = await runtime.ledger.seal(runtime.saga(params.saga), params.epoch, params.digest)
        if isinstance(sealed, Refused):
            raise seal_refused(sealed)
        if params.final:
            await runtime.ledger.promote(runtime.saga(params.saga))
        return params.table

    @activity.defn(name=REPORT.name)
    async def report(params: ReportOrder) -> list[str]:
        with _taken_over_is_final():
            await runtime.ledger.report(runtime.saga(params.saga), params.epoch, params.report)
        return params.table

    @activity.defn(name=DONE_BEFORE.name)
    async def done_before(params: SagaOrder) -> DoneBefore:
        workflow_id = params.saga.rpartition("/")[0]
        summaries = await of_workflow(runtime.ledger, runtime.namespace_id, workflow_id)
        committed = (inner(saga.id) for saga in summaries if is_done(saga))
        return DoneBefore(sagas=[saga for saga in committed if saga != params.saga])

    @activity.defn(name=HAS_CLOSED.name)
    async def has_closed(params: ChildOrder) -> bool:
        return (await owner_of(activity.client(), params.child)).fate is not OwnerState.RUNNING

    return (open_unwind, open_part, give_up, seal, report, done_before, has_closed)


class _taken_over_is_final:  # noqa: N801  (used like a context manager function)
    """Raises a non-retryable failure if the ledger reports that this run no longer owns the saga."""

    def __enter__(self) -> None: ...

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if isinstance(error, TakenOver | IllegalTransition):
            raise taken_over(error) from error


def _why_given_up(runtime: Toolbox, tool: str) -> str:
    if tool in runtime.catalogue:
        return f"{tool} cannot be undone and needs an operator"
    return (
        f"the tool {tool!r} is not registered on this worker; it may have been renamed or removed. Nothing was "
        "changed. Start a worker that has the tool and run `rescind retry`, or undo the step manually"
    )


def _step(params: SagaOrder, key: str) -> str:
    return key.removeprefix(key_of(params.saga, ""))


def _orphan(runtime: Toolbox, params: SagaOrder, effect: Standing) -> Orphan:
    is_registered = effect.tool in runtime.catalogue
    return Orphan(
        step=_step(params, effect.key),
        seq=effect.seq,
        tool=effect.tool,
        state=effect.state,
        changed=effect.changed,
        reversal=reversal_of(runtime.catalogue[effect.tool]) if is_registered else None,
    )
