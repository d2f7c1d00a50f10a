"""The tools and activities that the plugin adds to one worker, and the task queue on which they run."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress
from typing import Any, cast

from temporalio.worker import Interceptor, Worker, WorkerConfig

from rescind._temporal_compat import get_activity_name, get_workflow_name
from rescind.adapters._remote import REMOTE_DECLARATIONS
from rescind.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind.contract._catalogue import AnyTool, Catalogue
from rescind.ledger._routes import WorkerRoute
from rescind.plugin._companion import create_companion, run_with_companion
from rescind.plugin._routing import ActivityRouter
from rescind.plugin._stranded_activities import ActivityMover
from rescind.plugin._system_worker import build_system_activities
from rescind.protocol._system_workflows import OPERATIONS_QUEUES
from rescind.protocol._task_queues import get_companion_queue
from rescind.reconciliation._alerts import AlertConfig
from rescind.recovery._failover import FailoverWatcher, run_in_background
from rescind.worker._foreign_calls import ForeignCallInterceptor
from rescind.worker._forward import create_forward_activity, create_read_only_activity
from rescind.worker._remote_steps import (
    build_remote_tools,
    create_begin_remote_activity,
    create_remote_step_activities,
)
from rescind.worker._runtime import WorkerRuntime
from rescind.worker._saga_activities import create_saga_activities
from rescind.worker._settle import create_generic_settle_activity, create_settle_activity
from rescind.worker._undo import create_undo_activity

_LOG = logging.getLogger(__name__)

Activities = Sequence[Callable[..., Any]]


class WorkerSetup(Interceptor):
    """One worker's share of the plugin. It is an interceptor so that the worker's configuration can carry it."""

    def __init__(self, shared: WorkerRuntime, tools: Sequence[AnyTool], alerting: AlertConfig) -> None:
        from rescind.plans._replan_tool import REPLAN_TOOL  # noqa: PLC0415  (`import rescind` must not load plans)

        runtime = self._runtime = shared.with_catalogue(
            Catalogue([*tools, *build_remote_tools(), REPLAN_TOOL])
        )
        self._failover = FailoverWatcher(runtime)
        self._generic = [
            *create_saga_activities(runtime),
            create_generic_settle_activity(runtime),
            *create_remote_step_activities(runtime),
            *build_system_activities(runtime, alerting),
        ]
        self._by_tool = {tool.name: _build_tool_activities(tool, runtime) for tool in runtime.catalogue}
        self._application_tools = [tool.name for tool in tools]
        self._needs_companion = self._declines_activities = False

    def configure(self, config: WorkerConfig) -> None:
        """Register the activities without making the worker poll for tasks that it would otherwise leave alone."""
        own, has_workflows = get_activities(config), bool(config.get("workflows"))
        has_other_work = has_workflows or bool(config.get("nexus_service_handlers"))
        self._declines_activities = bool(config.get("no_remote_activities"))
        self._needs_companion = self._declines_activities or (
            has_other_work and not own and config.get("task_queue") not in OPERATIONS_QUEUES
        )
        active = {name for name, entry in UNDOABLE_ACTIVITIES.items() if not entry.declared.retired}
        undoable = active.intersection(map(get_activity_name, own))
        # A class without `@workflow.defn` is left for the SDK to reject.
        with suppress(AttributeError):
            guard = ForeignCallInterceptor(undoable, [*map(get_workflow_name, config.get("workflows", ()))])
            config["interceptors"] = [*config.get("interceptors", ()), guard, self._failover, self]
        if has_workflows or not self._needs_companion:  # a workflow worker runs some as local activities
            config["activities"] = [*own, *self._list_activities()]
            config["no_remote_activities"] = self._needs_companion
        if self._declines_activities:  # the activity workers run the tools
            for name in self._application_tools:
                del self._by_tool[name]

    async def run(
        self, worker: Worker, run: Callable[[Worker], Awaitable[None]], router: ActivityRouter
    ) -> None:
        """Run the worker, with a companion if it needs one."""
        config, activities = worker.config(active_config=True), self._list_activities()
        names, registered = _list_names(activities), get_activities(config)
        # If a later plugin added activities, the worker would have polled its own queue.
        polls_own_queue = not self._needs_companion
        if (
            _list_names(registered) - names
            and config.get("no_remote_activities")
            and not self._declines_activities
        ):
            activities, polls_own_queue = registered, True
        route = WorkerRoute(
            task_queue=worker.task_queue,
            polled_queue=worker.task_queue if polls_own_queue else get_companion_queue(worker.task_queue),
            tools=tuple(sorted(self._by_tool)),
            has_application_tools=bool(self._application_tools) and not self._declines_activities,
            has_policy=self._runtime.proof_verifier is not None,
        )
        if route.has_application_tools and worker.task_queue not in OPERATIONS_QUEUES:
            self._warn_about_unused_rules(route)
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self._failover.watch(worker.client, worker.task_queue))
            await stack.enter_async_context(router.register(route, _list_names(self._generic)))
            if worker.task_queue not in OPERATIONS_QUEUES:
                mover = ActivityMover(worker, route, names, router, self._runtime)
                await stack.enter_async_context(run_in_background(mover.run()))
            if self._needs_companion:
                await run_with_companion(worker, create_companion(worker, route, activities), run)
            else:
                await run(worker)

    def _warn_about_unused_rules(self, route: WorkerRoute) -> None:
        verifier = self._runtime.proof_verifier
        if verifier and (patterns := verifier.policy.list_unused_patterns(route.tools)):
            _LOG.warning(
                "The operator policy's rules for %s match no tool on task queue %r. Unless those tools run elsewhere, "
                "correct the rules. The tools here are: %s",
                ", ".join(patterns),
                route.task_queue,
                ", ".join(route.tools),
            )

    def _list_activities(self) -> Activities:
        return [*self._generic, *(function for functions in self._by_tool.values() for function in functions)]


def get_worker_setup(worker: Worker) -> WorkerSetup:
    """Return the setup that the plugin added to the worker's configuration."""
    interceptors = worker.config(active_config=True).get("interceptors", ())
    return next(item for item in reversed(interceptors) if isinstance(item, WorkerSetup))


def get_activities(config: WorkerConfig) -> Activities:
    """Return a worker's activities, whose type the SDK leaves incomplete."""
    return cast("dict[str, Activities]", config).get("activities") or ()


def _list_names(activities: Activities) -> set[str]:
    return {str(get_activity_name(function)) for function in activities}


def _build_tool_activities(tool: AnyTool, runtime: WorkerRuntime) -> Activities:
    if tool.read_only:
        return [create_read_only_activity(tool, runtime)]
    create_forward = (
        create_begin_remote_activity if tool.name in REMOTE_DECLARATIONS else create_forward_activity
    )
    activities = [create_forward(tool, runtime)]
    if tool.compensate:
        activities.append(create_undo_activity(tool, runtime))
    if tool.lookup:
        activities.append(create_settle_activity(tool, runtime))
    return activities
