"""The activities of a saga as a whole: open its unwinding, give up a step, seal it, report it, look for a child."""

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


def saga_activities(toolbox: Toolbox) -> Sequence[Any]:
    """The activities that a worker registers for the sagas themselves."""

    @activity.defn(name=OPEN_UNWIND.name)
    async def open_unwind(order: SurveyOrder) -> Survey:
        with _taken_over_is_final():
            saga = toolbox.saga(order.saga)
            standing = await toolbox.ledger.unwind(saga, order.epoch, limit=toolbox.page + 1)
        lost = await toolbox.ledger.missing(key_of(order.saga, step) for step in order.expected.changes())
        return Survey(
            standing=[_orphan(toolbox, order, effect) for effect in standing[: toolbox.page]],
            more=len(standing) > toolbox.page,
            lost=[_step(order, key) for key in lost],
            shown=await is_shown(activity.client()),
        )

    @activity.defn(name=OPEN_PART.name)
    async def open_part(order: PartOrder) -> Survey:
        with _taken_over_is_final():
            standing = await toolbox.ledger.part(toolbox.saga(order.saga), order.epoch, order.place)
        return Survey(
            standing=[_orphan(toolbox, order, effect) for effect in standing],
            shown=await is_shown(activity.client()),
        )

    @activity.defn(name=GIVE_UP.name)
    async def give_up(order: UndoOrder) -> None:
        with _taken_over_is_final():
            await toolbox.ledger.give_up(toolbox.address(order), _why_given_up(toolbox, order.tool))

    @activity.defn(name=SEAL)
    async def seal(order: SealOrder) -> list[str]:
        with _taken_over_is_final():
            sealed = await toolbox.ledger.seal(toolbox.saga(order.saga), order.epoch, order.digest)
        if isinstance(sealed, Refused):
            raise seal_refused(sealed)
        if order.final:
            await toolbox.ledger.promote(toolbox.saga(order.saga))
        return order.table

    @activity.defn(name=REPORT.name)
    async def report(order: ReportOrder) -> list[str]:
        with _taken_over_is_final():
            await toolbox.ledger.report(toolbox.saga(order.saga), order.epoch, order.report)
        return order.table

    @activity.defn(name=DONE_BEFORE.name)
    async def done_before(order: SagaOrder) -> DoneBefore:
        workflow_id = order.saga.rpartition("/")[0]
        known = await of_workflow(toolbox.ledger, toolbox.namespace_id, workflow_id)
        done = (inner(saga.id) for saga in known if is_done(saga))
        return DoneBefore(sagas=[saga for saga in done if saga != order.saga])

    @activity.defn(name=HAS_CLOSED.name)
    async def has_closed(order: ChildOrder) -> bool:
        return (await owner_of(activity.client(), order.child)).fate is not OwnerState.RUNNING

    return (open_unwind, open_part, give_up, seal, report, done_before, has_closed)


class _taken_over_is_final:  # noqa: N801  (used as a statement)
    """Turns the ledger's word that the saga is not this run's into a failure that Temporal does not try again."""

    def __enter__(self) -> None: ...

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if isinstance(error, TakenOver | IllegalTransition):
            raise taken_over(error) from error


def _why_given_up(toolbox: Toolbox, tool: str) -> str:
    if tool in toolbox.catalogue:
        return f"{tool} can't be undone: a person has to decide"
    return (
        f"no tool {tool!r} is known to the worker that was asked to undo this: it may have been renamed or taken away. "
        "Nothing was touched. Start a worker that knows it and have it retried, or undo it by hand"
    )


def _step(order: SagaOrder, key: str) -> str:
    return key.removeprefix(key_of(order.saga, ""))


def _orphan(toolbox: Toolbox, order: SagaOrder, effect: Standing) -> Orphan:
    known = effect.tool in toolbox.catalogue
    return Orphan(
        step=_step(order, effect.key),
        seq=effect.seq,
        tool=effect.tool,
        state=effect.state,
        changed=effect.changed,
        reversal=reversal_of(toolbox.catalogue[effect.tool]) if known else None,
    )
