"""A provider that never deduplicates, and scripted sagas that call it."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from pydantic import BaseModel
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Risk,
    Saga,
    Tool,
    remember,
    saga_part,
)
from rescind._core.saga._saga import get_current_saga


@dataclass
class Account:
    """One order's external state: the task queue and key of each charge."""

    charges: list[tuple[str, str]] = field(default_factory=list)
    calls: int = 0
    reply: asyncio.Event | None = None
    refund: asyncio.Event | None = None


ACCOUNTS: defaultdict[str, Account] = defaultdict(Account)


class Charge(Request):
    """A charge for an order."""

    order: str
    record: str


class Charged(Result):
    """The key of the charge."""

    key: str


def _make_tool(
    name: str, *, has_lookup: bool = True, has_image: bool = False, **options: Any
) -> Tool[Charge, Charged]:
    @activity.defn(name=name)
    async def charge(call: Call[Charge]) -> Charged:
        account = ACCOUNTS[call.request.order]
        if has_image:
            await remember(call.request)
        account.calls += 1
        account.charges.append((activity.info().task_queue, call.key))
        if account.reply:
            await account.reply.wait()
        return Charged(key=call.key)

    @activity.defn(name=f"refund_{name}")
    async def refund(receipt: Receipt[Charge, Charged]) -> Restoration:
        account = ACCOUNTS[receipt.call.request.order]
        assert not has_image or receipt.before == receipt.call.request.model_dump()
        if account.refund:
            await account.refund.wait()
        with suppress(ValueError):
            account.charges.remove((activity.info().task_queue, receipt.result.key))
        return Restoration.exact()

    @activity.defn(name=f"find_{name}")
    async def find(call: Call[Charge]) -> Applied[Charged] | Absent:
        is_found = (activity.info().task_queue, call.key) in ACCOUNTS[call.request.order].charges
        return Applied(result=Charged(key=call.key)) if is_found else Absent()

    defaults = {"compensate": refund, "is_reversible": True, "lookup": find if has_lookup else None}
    return Tool(name=f"bank.{name}", description="Move money.", forward=charge, **defaults | options)


_LONG = timedelta(minutes=2)
_IRREVERSIBLE: dict[str, Any] = {
    "has_lookup": False,
    "compensate": None,
    "is_reversible": False,
    "risk": Risk.HIGH,
}

TOOLS = {
    "charge": _make_tool("charge", version=2, undo_timeout=_LONG),
    "quick": _make_tool("quick", quick=True),
    "blind": _make_tool("blind", has_lookup=False),
    "image": _make_tool("image", has_image=True, timeout=_LONG),
    "hold": _make_tool("hold", acts_on=("record/{record}",), detect_conflicts=True),
    "claim": _make_tool("claim", quick=True, acts_on=("record/{record}",), lock=True),
    "wire": _make_tool("wire", timeout=_LONG, **_IRREVERSIBLE),
    "payout": _make_tool("payout", **_IRREVERSIBLE),
}


class Script(BaseModel):
    """`steps` are tool names, "wait", "fail" and "eu" (a child saga on that queue). A list is a savepoint."""

    steps: list[str | list[str]]
    key: str | None = None
    locks: list[str] = []
    record: str = "shared"


@workflow.defn(sandboxed=False)
class ScriptedOrder:
    """Runs a script. With a key, the workflow lives on after its saga."""

    def __init__(self) -> None:
        self._signals = self._waits = 0

    @workflow.run
    async def run(self, script: Script) -> None:
        self._request = Charge(order=workflow.info().workflow_id, record=script.record)
        async with Saga(approved=["bank.wire"], key=script.key, locks=script.locks) as saga:
            await self._follow(saga, script.steps)
            await saga.commit()
        if script.key:
            await self._follow(saga, ["wait"])

    async def _follow(self, saga: Saga, steps: Iterable[str | list[str]]) -> None:
        for step in steps:
            if isinstance(step, list):
                with suppress(ApplicationError):
                    async with saga.savepoint():
                        await self._follow(saga, step)
            elif step == "wait":
                self._waits += 1
                await workflow.wait_condition(lambda: self._signals >= self._waits)
            elif step == "fail":
                raise ApplicationError("declined", non_retryable=True)
            elif step == "eu":
                await workflow.execute_child_workflow(ScriptedChild.run, self._request, task_queue="eu")
            else:
                await saga.step(TOOLS[step], self._request)

    @workflow.signal
    def go(self) -> None:
        self._signals += 1

    @workflow.query
    def is_waiting(self) -> bool:
        return self._waits > self._signals


@saga_part
@workflow.defn(sandboxed=False)
class ScriptedChild:
    """A child saga with one charge."""

    @workflow.run
    async def run(self, request: Charge) -> None:
        await get_current_saga().step(TOOLS["charge"], request)
