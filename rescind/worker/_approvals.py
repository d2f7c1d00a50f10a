"""Activities that record approval requests and decisions in the ledger."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from temporalio import activity

from rescind.approvals._messages import (
    APPROVAL,
    ASK,
    DECIDE,
    LOOK,
    WAITS_FOR,
    AskOrder,
    DecideOrder,
    Standing,
)
from rescind.ledger import GateAnswer, Refused, Said, TakenOver
from rescind.protocol._keys import approval_digest
from rescind.protocol._states import GateState
from rescind.worker._failures import refused_by_ledger, taken_over
from rescind.worker._runtime import Toolbox
from rescind.worker._search_attributes import can_search, is_shown


def approval_activities(toolbox: Toolbox) -> list[Callable[..., Any]]:
    """Return the approval activities for a worker to register."""

    @activity.defn(name=ASK.name)
    async def ask(params: AskOrder) -> Standing:
        info = activity.info()
        display = {
            "step": params.step,
            "workflow": info.workflow_id,
            "tool": params.tool,
            "request": params.request,
        }
        ledger_call = toolbox.ledger.ask(
            toolbox.address(params),
            run=info.workflow_run_id or "",
            digest=approval_digest(params.tool, params.request, params.key),
            people=params.people,
            seconds=params.seconds,
            shown=display,
        )
        status = await _answered(ledger_call, params)
        client = activity.client()
        attributes = {
            "searchable": await can_search(client, WAITS_FOR, APPROVAL),
            "shown": await is_shown(client),
        }
        return status.model_copy(update=attributes)

    @activity.defn(name=LOOK.name)
    async def look(params: AskOrder) -> Standing:
        return await _answered(toolbox.ledger.look_at_gate(toolbox.address(params)), params)

    @activity.defn(name=DECIDE.name)
    async def decide(params: DecideOrder) -> Standing:
        try:
            status = await toolbox.ledger.decide(
                toolbox.address(params),
                digest=params.digest,
                verdict=params.verdict.value,
                who=params.who,
                note=params.note,
                word=params.word,
            )
        except TakenOver as error:
            return Standing(state=GateState.WAITING, refused=str(error))
        if isinstance(status, Refused):
            return Standing(state=GateState.WAITING, refused=f"{params.step}: {status.why.sentence}")
        return _standing(status)

    return [ask, look, decide]


async def _answered(ledger_call: Awaitable[GateAnswer | Refused], params: AskOrder) -> Standing:
    try:
        status = await ledger_call
    except TakenOver as error:
        raise taken_over(error) from error
    if isinstance(status, Refused):
        raise refused_by_ledger(status, params.step)
    return _standing(status)


def _standing(status: GateAnswer) -> Standing:
    reason = {
        GateState.REJECTED: status.refused and f"rejected by {_in_words(status.refused)}",
        GateState.EXPIRED: "the approval request has expired",
    }.get(status.state)
    return Standing(
        state=status.state,
        given=[_in_words(decision) for decision in status.given],
        why=reason,
        left=status.left,
    )


def _in_words(decision: Said) -> str:
    return f"{decision.who}: {decision.note}" if decision.note else decision.who
