"""A no-op tool that makes a replan a saga step, so that it is displayed, approved and recorded like any other."""

from datetime import timedelta

from pydantic import Field
from temporalio import activity

from rescind._core.contract._models import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Unknown,
)
from rescind._core.contract._tool import Risk, Tool
from rescind.evidence import Refused
from rescind.plans._plan import Step


class ReplanRequest(Request):
    """A request to continue with new steps after a failure.

    Attributes:
        after: IDs of the failed steps.
        error: The first failure's message.
        then: IDs of the new steps, or the reason that there are none.
        plan: The dry run of the new steps, for approvers.
        steps: The validated new steps.
    """

    after: str
    error: str
    then: str
    plan: str = ""
    steps: list[Step] = Field(default=[])


class ReplanResult(Result):
    """An accepted replan. Accepting it changes no external state."""


@activity.defn(name="plan.go_on")
async def accept_replan(call: Call[ReplanRequest]) -> ReplanResult:
    """Accept the replan, or reject it if it has no steps."""
    if not call.request.steps:
        raise Refused(call.request.then)
    return ReplanResult(changed=False)


@activity.defn(name="plan.go_back")
async def undo_noop(_: Receipt[ReplanRequest, ReplanResult]) -> Restoration:
    """Do nothing: each new step has its own undo."""
    return Restoration.nothing("replanning has no effect; the new steps are undone individually")


@activity.defn(name="plan.find_going_on")
async def lookup_always_absent(_: Call[ReplanRequest]) -> Applied[ReplanResult] | Absent | Unknown:
    """Return `Absent`: a replan has no external effect."""
    return Absent()


REPLAN_TOOL = Tool(
    name="plan.go_on",
    description="Continue with new steps after a failure. Each new step has its own undo.",
    forward=accept_replan,
    compensate=undo_noop,
    lookup=lookup_always_absent,
    is_reversible=True,
    risk=Risk.MEDIUM,
    timeout=timedelta(seconds=5),
    undo_timeout=timedelta(seconds=5),
)
"""Registered on every worker by the plugin. Plans cannot call it."""
