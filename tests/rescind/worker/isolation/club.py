"""Tools and activities on the in-memory records of club members."""

import asyncio
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any

from temporalio import activity

from rescind import (
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Retries,
    Risk,
    SetFields,
    Tool,
    remember,
    undoable,
)


@dataclass
class Member:
    """The external state of one test."""

    fields: dict[str, Any] = field(default_factory=lambda: {"plan": "basic", "phone": "none"})
    writes: list[str] = field(default_factory=list[str])
    paid: bool = False
    points: int = 0
    is_down: bool = False
    charges: int = 0
    response: asyncio.Lock = field(default_factory=asyncio.Lock)


MEMBERS: defaultdict[str, Member] = defaultdict(Member)


class Update(Request):
    """Set a field of a member."""

    member: str
    value: str
    comment: str = ""


def define_tool(
    name: str, column: str = "plan", *, reversible: bool = True, **options: Any
) -> Tool[Update, Result]:
    @activity.defn(name=f"club_{name}")
    async def forward(call: Call[Update]) -> Result:
        member = MEMBERS[call.request.member]
        fields = await remember(SetFields.of(member.fields, **{column: call.request.value}))
        member.fields |= fields.left
        member.writes.append(call.request.value)
        return Result(changed=fields.changes)

    @activity.defn(name=f"club_undo_{name}")
    async def compensate(receipt: Receipt[Update, Result]) -> Restoration:
        member, fields = MEMBERS[receipt.call.request.member], receipt.before_as(SetFields)
        if member.is_down:
            raise ConnectionError("the club is down")
        member.fields |= fields.back(member.fields) if fields else {}
        member.writes.append(f"undo {receipt.call.request.value}")
        return Restoration.exact()

    return Tool(
        name=f"club.{name}",
        description="Set a field.",
        forward=forward,
        compensate=compensate if reversible else None,
        is_reversible=reversible,
        retries=Retries(tries=1),
        undo_retries=Retries(tries=1),
        **options,
    )


_MEMBER = ("club/{member}",)
TOOLS = {
    "inferred": define_tool("inferred"),
    "set": define_tool("set", acts_on=_MEMBER),
    "phone": define_tool("phone", "phone", acts_on=_MEMBER),
    "locked": define_tool("locked", acts_on=_MEMBER, lock=True),
    "quick": define_tool("quick", acts_on=_MEMBER, lock=True, quick=True),
    "permanent": define_tool("permanent", reversible=False, risk=Risk.HIGH),
}


def define_charge(name: str, **options: Any) -> list[Any]:
    """A member has at most one payment, so a second call returns the first one's."""

    @activity.defn(name=f"club_{name}")
    async def charge(member: str) -> str:
        MEMBERS[member].paid = True
        MEMBERS[member].charges += 1
        async with MEMBERS[member].response:
            return f"payment-{member}"

    @activity.defn(name=f"club_undo_{name}")
    async def refund(payment: str) -> None:
        MEMBERS[payment.removeprefix("payment-")].paid = False

    undoable(
        charge,
        undo=refund,
        undo_args=lambda _, payment: [payment],
        idempotent=True,
        undoes_remainder=True,
        creates=True,
        **options,
    )
    return [charge, refund]


@activity.defn
async def club_reward(member: str) -> str:
    MEMBERS[member].points += 1
    return "ok"


@activity.defn
async def club_undo_reward(member: str) -> None:
    MEMBERS[member].points -= 1


undoable(
    club_reward, undo=club_undo_reward, acts_on=_MEMBER, idempotent=True, undo_idempotent=True, creates=True
)
ACTIVITIES = [
    club_reward,
    club_undo_reward,
    *define_charge("charge"),
    *define_charge("independent_charge", detect_conflicts=False),
    *define_charge("declared_charge", acts_on=_MEMBER),
    *define_charge("locked_charge", acts_on=_MEMBER, lock=True),
]
