"""The activities that check a plan, so that the verdict is in the history and a replay asks nobody again."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from pydantic import JsonValue
from temporalio import activity

from rescind.contract._catalogue import AnyTool
from rescind.plans._messages import (
    CHECK,
    CHECK_REST,
    CLEAN_STAND,
    TOLD,
    PlanOrder,
    PlanProgress,
    PlanVerdict,
    RestOrder,
    cleaned,
)
from rescind.plans._preview import check_rest, rest_in_words
from rescind.plans._redaction import without_secrets
from rescind.plans._replan_tool import GO_ON
from rescind.plans._validate import Checked, check
from rescind.worker._runtime import Toolbox


def plan_activities(toolbox: Toolbox) -> list[Callable[..., Any]]:
    """What a worker registers for plans."""

    @activity.defn(name=CHECK.name)
    async def check_plan(order: PlanOrder) -> PlanVerdict:
        return _verdict(check(order.plan, _usable(toolbox)))

    @activity.defn(name=CLEAN_STAND.name)
    async def clean_stand(stand: PlanProgress) -> PlanProgress:
        return cleaned(stand, without_secrets)

    @activity.defn(name=CHECK_REST.name)
    async def check_further(order: RestOrder) -> PlanVerdict:
        allowed = [tool for tool in _usable(toolbox) if tool.name in order.ask.tools]
        steps: JsonValue = order.plan.model_dump(mode="json")["steps"]
        approved = order.ask.pre_approved
        found = check_rest(steps, order.stand, allowed, pre_approved=approved)
        if found.problems:
            return _verdict(found)
        return _verdict(found, rest_in_words(found, order.stand, allowed, pre_approved=approved))

    return [check_plan, clean_stand, check_further]


def _usable(toolbox: Toolbox) -> list[AnyTool]:
    """The tools that a plan may use: a plan can't decide by itself that it goes on."""
    return [tool for tool in toolbox.catalogue if tool.name != GO_ON.name]


def _verdict(found: Checked, dry_run: str = "") -> PlanVerdict:
    return PlanVerdict(
        problems=found.problems[:TOLD],
        found=len(found.problems),
        stages=found.stages,
        dry_run=dry_run,
    )
