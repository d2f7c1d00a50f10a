"""A provider with books, and the steps of a shop that uses it."""

from collections import Counter
from contextlib import suppress
from datetime import timedelta
from typing import Any

from temporalio import activity
from temporalio.client import WorkflowFailureError

from rescind import Create, Risk, idempotency_key, undoable
from rescind._core.contract._sentences import SWEEPER_NAME
from rescind.recovery import UndoSagaInput, start_undo
from tests.rescind.adapters.steps.app import App
from tests.rescind.alerts.pager import Pager
from tests.rescind.sagas import Handle

NO_DELAY = {"max_provider_delay": timedelta(0)}


class Declined(Exception):
    """The provider has refused a call."""


class Books:
    """`faults` has the error that each of the next calls raises. All but `Declined` follow the call's effect."""

    def __init__(self) -> None:
        self.charges, self.refunds, self.payouts = dict[str, str](), list[str](), Counter[str]()
        self.faults = list[Exception]()
        self.pager = Pager()

    @activity.defn
    async def charge(self, order: str) -> str:
        self._raise_decline()
        self.charges[idempotency_key()] = order
        self._raise_fault()
        return idempotency_key()

    @activity.defn
    async def refund(self, payment: str) -> None:
        self.refunds.append(payment)
        self.charges.pop(payment, None)

    async def find_charge(self) -> str | None:
        return idempotency_key() if idempotency_key() in self.charges else None

    @activity.defn
    async def pay_out(self, seller: str) -> None:
        self._raise_decline()
        self.payouts[seller] += 1
        self._raise_fault()

    def _raise_decline(self) -> None:
        if self.faults and isinstance(self.faults[0], Declined):
            raise self.faults.pop(0)

    def _raise_fault(self) -> None:
        if self.faults:
            raise self.faults.pop(0)

    def serve(self, app: App, *more: Any, **options: Any) -> Any:
        options = {"operations": True, "alerts": [self.pager], "cache": 100} | options
        return app.serve(self.charge, self.refund, self.pay_out, *more, **options)


def declare_charge(**options: Any) -> Any:
    stated = {"writes": Create(), "idempotent": False, "rejected": [Declined]} | NO_DELAY
    return undoable(Books.charge, undo=Books.refund, **stated | options)


def declare_payout(**options: Any) -> Any:
    stated = {"risk": Risk.HIGH, "idempotent": False, "rejected": [Declined]} | NO_DELAY
    return undoable(Books.pay_out, undo=None, **stated | options)


def get_saga(handle: Handle) -> str:
    return f"{handle.id}/{handle.first_execution_run_id}"


async def undo_as_sweeper(app: App, handle: Handle) -> None:
    """Start the undo that the next sweep would start, and wait for its end."""
    params = UndoSagaInput(saga=get_saga(handle), who=SWEEPER_NAME, why="closed", task_queue=app.queue)
    with suppress(WorkflowFailureError):
        await (await start_undo(app.client, params, join=True)).result()
