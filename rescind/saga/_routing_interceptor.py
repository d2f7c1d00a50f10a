"""Applies the worker's choice between a task queue and its companion queue."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from typing import Any, cast

from temporalio import worker, workflow

from rescind.approvals._payloads import (
    POLL_APPROVAL_ACTIVITY,
    RECORD_DECISION_ACTIVITY,
    REQUEST_APPROVAL_ACTIVITY,
)
from rescind.protocol._payloads import ForwardInput
from rescind.protocol._remote_calls import FENCE_STEP_ACTIVITY
from rescind.protocol._saga_activities import MARK_STUCK_ACTIVITY
from rescind.saga._setup_checks import warn_about_missing_tool
from rescind.saga._unregistered_steps import fail_if_unregistered

ROUTE_EXTERN_FUNCTION = "rescind_route"
UNREGISTERED_TOOLS_EXTERN_FUNCTION = "rescind_unregistered_tools"

LEDGER_ONLY_ACTIVITIES = frozenset(
    spec.name
    for spec in (
        REQUEST_APPROVAL_ACTIVITY,
        POLL_APPROVAL_ACTIVITY,
        RECORD_DECISION_ACTIVITY,
        MARK_STUCK_ACTIVITY,
        FENCE_STEP_ACTIVITY,
    )
)
"""These name a tool in their input but can run without it."""


class RoutingInterceptor(worker.WorkflowInboundInterceptor):
    """Lets the worker redirect activities. Temporal does not compare task queues on replay."""

    def init(self, outbound: worker.WorkflowOutboundInterceptor) -> None:
        """See base class."""
        super().init(_RoutingOutboundInterceptor(outbound))


class _RoutingOutboundInterceptor(worker.WorkflowOutboundInterceptor):
    def start_activity(self, input: worker.StartActivityInput) -> workflow.ActivityHandle[Any]:  # noqa: A002  (Temporal's own parameter name)
        input = fail_if_unregistered(input)  # noqa: A001  (Temporal's own parameter name)
        if workflow.unsafe.is_replaying():
            return super().start_activity(input)
        functions = cast("Mapping[str, Callable[..., str]]", workflow.extern_functions())
        own_queue = workflow.info().task_queue
        requested = input.task_queue or own_queue
        _warn_if_tool_is_missing(input.args, requested)
        with workflow.unsafe.sandbox_unrestricted(), workflow.unsafe.imports_passed_through():
            chosen = functions[ROUTE_EXTERN_FUNCTION](
                requested, input.activity, _get_needed_tool(input), own_queue
            )
        return super().start_activity(
            input if chosen == requested else dataclasses.replace(input, task_queue=chosen)
        )

    def start_local_activity(self, input: worker.StartLocalActivityInput) -> workflow.ActivityHandle[Any]:  # noqa: A002  (Temporal's own parameter name)
        if not workflow.unsafe.is_replaying():
            _warn_if_tool_is_missing(input.args, workflow.info().task_queue)
        return super().start_local_activity(input)


def find_unregistered_tools(task_queue: str, tools: list[str]) -> dict[str, bool]:
    """Return the tools that no known worker of a task queue has. The result differs on replay.

    A tool maps to True if it is certainly missing, and to False if its worker may have yet to start.
    """
    functions = cast("Mapping[str, Callable[..., dict[str, bool]]]", workflow.extern_functions())
    find = functions.get(UNREGISTERED_TOOLS_EXTERN_FUNCTION)
    with workflow.unsafe.sandbox_unrestricted(), workflow.unsafe.imports_passed_through():
        return find(task_queue, tools) if find else {}


def _warn_if_tool_is_missing(args: Sequence[object], queue: str) -> None:
    """The step is scheduled anyway, because a deploy may be under way. The sweeper alerts if it keeps waiting."""
    params = args[0] if args else None
    # Remote steps have a subclass as their input, and `undoable` calls set `tries`.
    if (
        type(params) is ForwardInput
        and params.tries is None
        and find_unregistered_tools(queue, [params.tool])
    ):
        warn_about_missing_tool(params.tool, queue)


def _get_needed_tool(call: worker.StartActivityInput) -> str | None:
    params: object = call.args[0] if call.args else None
    if not type(params).__module__.startswith("rescind.") or call.activity in LEDGER_ONLY_ACTIVITIES:
        return None
    return getattr(params, "tool", None)
