"""The soak's steps. Each has a lookup or a key, so that no fault in the soak needs an operator."""

import os
from datetime import timedelta
from typing import Any, Literal

from pydantic import BaseModel
from temporalio import activity

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Tool,
    idempotency_key,
    remember,
    undoable,
)
from rescind.evidence import Refused
from tests.system.model.provider import send_message
from tests.system.soak.provider import Message

TIMEOUT = timedelta(seconds=10)


class Step(Request):
    """One call. The provider refuses it if `is_refused`."""

    saga: str
    step: int
    kind: Literal["ordinary", "quick", "undoable", "write", "locking_write"]
    account: str = ""
    is_refused: bool = False


class Order(BaseModel):
    """A saga, and how it is meant to end. A termination or cancellation is sent during the step `interrupt_at`."""

    name: str
    steps: list[Step]
    ending: Literal["commit", "refusal", "error", "terminate", "cancel"]
    interrupt_at: int


class Done(Result):
    """The result of a step."""


class BeforeImage(BaseModel):
    """An account's value."""

    value: str


async def call_provider(action: str, step: Step | None = None, **fields: Any) -> str:
    address = {"saga": step.saga, "step": step.step} if step else {}
    message = Message(action=action, pid=os.getpid(), **address, **fields)
    response = await send_message(int(os.environ["SOAK_PROVIDER_PORT"]), message)
    if response == "lost":
        raise ConnectionError("the provider closed the connection")
    return response


async def _apply(step: Step) -> Done:
    if step.is_refused:
        raise Refused("declined")
    before = ""
    if step.account:
        before = await call_provider("read", account=step.account)
        await remember(BeforeImage(value=before))
    await call_provider("apply", step, account=step.account, value=step.saga, before=before)
    return Done()


def _define_tool(kind: str, **options: Any) -> Tool[Step, Done]:
    @activity.defn(name=f"apply_{kind}")
    async def apply(call: Call[Step]) -> Done:
        return await _apply(call.request)

    @activity.defn(name=f"undo_{kind}")
    async def undo(receipt: Receipt[Step, Done]) -> Restoration:
        step, before = receipt.call.request, receipt.before_as(BeforeImage)
        await call_provider("undo", step, account=step.account, value=before.value if before else "")
        return Restoration.exact()

    @activity.defn(name=f"find_{kind}")
    async def find(call: Call[Step]) -> Applied[Done] | Absent:
        return Applied(result=Done()) if await call_provider("find", call.request) == "found" else Absent()

    return Tool(
        name=f"soak.{kind}",
        description="Call the soak's provider.",
        forward=apply,
        compensate=undo,
        lookup=find,
        is_reversible=True,
        timeout=TIMEOUT,
        undo_timeout=TIMEOUT,
        **options,
    )


TOOLS = {
    "ordinary": _define_tool("ordinary"),
    "quick": _define_tool("quick", quick=True),
    "write": _define_tool("write", acts_on=("accounts/{account}",)),
    "locking_write": _define_tool("locking_write", acts_on=("accounts/{account}",), lock=True),
}


@activity.defn
async def charge_in_soak(step: Step) -> None:
    await call_provider("apply", step, key=idempotency_key())


@activity.defn
async def refund_in_soak(step: Step) -> None:
    await call_provider("undo", step)


undoable(charge_in_soak, undo=refund_in_soak, idempotent=True, undo_idempotent=True, creates=True)
