"""A provider that books every call under the calling workflow, and a way to run many workflows against it."""

import asyncio
from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga, idempotency_key, undoable, undoable_remote
from tests.rescind.adapters.steps.app import BODIES, SECOND, App, Body, RunBody, call, get_outcome, in_saga

FROZEN = 13
"""An amount whose refund is rejected."""


class Accounts:
    """Books an entry once for each idempotency key. A refund of None returns whatever remains."""

    def __init__(self) -> None:
        self.entries: dict[str, dict[str, int]] = defaultdict(dict)
        self.is_frozen = True
        self.activities = [self.charge, self.refund]

    def declare(self, **options: Any) -> None:
        stated = {"idempotent": True, "creates": True, "rejected": ["Declined"]}
        undoable(Accounts.charge, undo=Accounts.refund, **stated | options)

    def declare_remote(self, **options: Any) -> None:
        stated = {"idempotent": False, "undo_idempotent": True, "creates": True}
        undoable_remote("charge", undo="refund", parameters=["account", "cents"], **stated | options)

    @activity.defn
    async def charge(self, account: str, cents: int) -> str:
        if not cents:
            raise ApplicationError("nothing to charge", type="Declined", non_retryable=True)
        self.entries[account].setdefault(idempotency_key(), cents)
        return "charged"

    @activity.defn
    async def refund(self, account: str, cents: Any = None, reason: str = "rollback") -> str:
        if cents == FROZEN and self.is_frozen:
            raise ApplicationError("the account is frozen", type="Declined", non_retryable=True)
        remaining = sum(self.entries[account].values())
        self.entries[account].setdefault(idempotency_key(), -(remaining if cents is None else cents))
        return reason

    def list_amounts(self, account: str) -> list[int]:
        return list(self.entries[account].values())

    async def run_all(self, app: App, bodies: Mapping[str, Body]) -> dict[str, tuple[Any, list[int]]]:
        """Run the workflows concurrently, and return the outcome and the booked amounts of each."""

        async def run(body: Body) -> tuple[Any, list[int]]:
            handle = await app.start(body)
            return await get_outcome(handle), self.list_amounts(handle.id)

        return dict(zip(bodies, await asyncio.gather(*map(run, bodies.values())), strict=True))


def get_account() -> str:
    return workflow.info().workflow_id.partition("/")[0]


def charge(cents: int, **options: Any) -> Any:
    return call("charge", get_account(), cents, **options)


def charge_remotely(cents: int) -> Any:
    return charge(cents, schedule_to_close_timeout=60 * SECOND)


def refund(*args: Any) -> Any:
    return call("refund", get_account(), *args)


async def run_child(saga: Saga, body: Body, *, fail: bool = False) -> Any:
    BODIES[name := f"{workflow.info().workflow_id}/child"] = in_saga(body, fail=fail)
    return await saga.child(RunBody.run, None, name="child", id=name)
