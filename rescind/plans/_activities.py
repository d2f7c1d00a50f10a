"""Plan validation runs in activities, so that replay uses the recorded result."""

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
    """Return the activities that `ExecutePlan` needs."""

    @activity.defn(name=CHECK.name)
    async def check_plan(params: PlanOrder) -> PlanVerdict:
        return _verdict(check(params.plan, _usable(toolbox)))

    @activity.defn(name=CLEAN_STAND.name)
    async def redact(progress: PlanProgress) -> PlanProgress:
        return cleaned(progress, without_secrets)

    @activity.defn(name=CHECK_REST.name)
    async def check_replan(params: RestOrder) -> PlanVerdict:
        allowed = [tool for tool in _usable(toolbox) if tool.name in params.ask.tools]
        steps: JsonValue = params.plan.model_dump(mode="json")["steps"]
        approved = params.ask.pre_approved
        checked = check_rest(steps, params.stand, allowed, pre_approved=approved)
        if checked.problems:
            return _verdict(checked)
        return _verdict(checked, rest_in_words(checked, params.stand, allowed, pre_approved=approved))

    return [check_plan, redact, check_replan]


def _usable(toolbox: Toolbox) -> list[AnyTool]:
    """Return the tools that a plan may use. The replan tool is excluded: a plan cannot extend itself."""
    return [tool for tool in toolbox.catalogue if tool.name != GO_ON.name]


def _verdict(checked: Checked, dry_run: str = "") -> PlanVerdict:
    return PlanVerdict(
        problems=checked.problems[:TOLD],
        found=len(checked.problems),
        stages=checked.stages,
        dry_run=dry_run,
    )
