"""The one plugin that gives an existing Temporal application tools and sagas."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from datetime import timedelta
from typing import Any

from temporalio import activity
from temporalio.api.workflowservice.v1 import DescribeNamespaceRequest
from temporalio.client import Client, ClientConfig
from temporalio.plugin import SimplePlugin
from temporalio.worker import ReplayerConfig, Worker, WorkerConfig, WorkflowRunner
from temporalio.worker.workflow_sandbox import SandboxedWorkflowRunner

from rescind.adapters._undoable import among
from rescind.contract._catalogue import AnyTool, Catalogue
from rescind.contract._errors import RescindError
from rescind.ledger._discovery import ledger_here
from rescind.plans._replan_tool import GO_ON
from rescind.plugin._log_filter import IN_ONE_LINE
from rescind.plugin._payload_converter import beside_sagas, is_brought_later, reads_models
from rescind.plugin._sandbox import with_passthrough, without_contexts
from rescind.plugin._system_worker import Companion, generic_activities
from rescind.protocol._system_workflows import OPERATIONS_QUEUE
from rescind.reconciliation import AlertChannel, Pace, ensure_search_attributes
from rescind.reconciliation._alerts import Alerting
from rescind.recovery._sweep_workflow import Sweeping, remembered
from rescind.saga._interceptor import QuickHere, SagaInterceptor
from rescind.worker._forward import forward_activity, read_activity
from rescind.worker._heartbeats import StepHeartbeats
from rescind.worker._runtime import UNDO_PAGE, Toolbox
from rescind.worker._saga_activities import saga_activities
from rescind.worker._settle import generic_settle_activity, settle_activity
from rescind.worker._undo import undo_activity

_LOG = logging.getLogger(__name__)

_EVERY_MINUTE = Sweeping()


class CannotCompose(RescindError):
    """The plugin does not fit to what the client or worker has already. Nothing was started."""


class RescindPlugin(SimplePlugin):
    """Everything that sagas need, passed to a Temporal client: `Client.connect(..., plugins=[RescindPlugin(...)])`.

    It brings the tools' activities, those of the sagas, an interceptor, the sandbox's passthrough of the tools'
    packages, and a payload converter that also takes Pydantic models and whatever else Temporal's does not. What an
    application has beside sagas runs as it does without the plugin: its values, converter, codec, interceptors,
    activities, workflows and other plugins stay as they are.

    Args:
        tools: The tools that workers of this client register. Workflows that only start others need none.
        ledger: The ledger's PostgreSQL connection string, for the worker's role. Without it RESCIND_LEDGER_DSN says,
            or what `rescind dev` runs for this folder.
        ledger_connections: Connections to the ledger at most, for each process.
        threads: `def` activities of tools that run at a time, at most.
        operations: Whether a worker of this client also works on the queue `rescind-operations`: reconciliations,
            undos after the fact and the sweeper. Some worker of the namespace has to.
        sweeping: How the sweeper works, which takes back what a terminated or timed out workflow leaves behind; None
            where other workers of the namespace keep its schedule.
        alerts: The channels by which people are told of what needs them; it is always in the log, too.
        pace: How often they are told, and how often a failed undo is tried again by itself.
        undo_page: Steps that one workflow run undoes at most, so that no history grows long. Where more stand, the
            saga's workflow waits for a workflow on the queue `rescind-operations` that continues as new.
        strict_sandbox: Keep Temporal's sandbox for workflows that are in one package with tools, too. Without it they
            run outside of it, as they always have, and the log says so.
        quick_steps: Run the steps of quick tools (`Tool(quick=True)`) in the workflow task, as local activities, which
            takes about half the time. Switch it on once every worker of the namespace has this version: older ones
            can't go on with such a workflow.

    Raises:
        ToolRefused: A tool breaks the contract.
        CannotCompose: The plugin was given to a worker instead of its client, another plugin has taken its payload
            converter away, or the worker has a workflow runner that is not Temporal's. Raised when the worker is made.
        ValueError: There would be no connection, no thread, or no step on a page.
    """

    def __init__(
        self,
        tools: Iterable[AnyTool] = (),
        *,
        ledger: str | None = None,
        ledger_connections: int = 8,
        threads: int = 32,
        operations: bool = True,
        sweeping: Sweeping | None = _EVERY_MINUTE,
        alerts: Iterable[AlertChannel] = (),
        pace: Pace | None = None,
        undo_page: int = UNDO_PAGE,
        strict_sandbox: bool = False,
        quick_steps: bool = False,
    ) -> None:
        _refuse_none(ledger_connections=ledger_connections, threads=threads, undo_page=undo_page)
        self._strict, self._quick_steps = strict_sandbox, quick_steps
        self._companion = Companion(sweeping) if operations else None
        self.catalogue = Catalogue(tools)
        self._bench = Toolbox(
            Catalogue([*self.catalogue, GO_ON]),
            ledger or ledger_here(),
            connections=ledger_connections,
            threads=threads,
            page=undo_page,
        )
        self._alerting = Alerting(tuple(alerts), pace or Pace())
        self._has_said = False
        super().__init__(
            "rescind.RescindPlugin",
            data_converter=beside_sagas,
            interceptors=[SagaInterceptor(lambda: self.catalogue), StepHeartbeats()],
            activities=self._with_ours,
        )

    def configure_client(self, config: ClientConfig) -> ClientConfig:
        """Let Pydantic models travel, unless a plugin that comes later brings a converter for them."""
        given, plugins = config.get("data_converter"), list(config.get("plugins", ()))
        config = super().configure_client(config)
        if given and self in plugins and is_brought_later(given, plugins[plugins.index(self) + 1 :]):
            config["data_converter"] = given
        return config

    def configure_worker(self, config: WorkerConfig) -> WorkerConfig:
        """Add the activities, and let running steps end when the worker is told to stop."""
        client = config.get("client")
        if client is not None:
            self._refuse_misfit(client)
        activity.logger.base_logger.addFilter(IN_ONE_LINE)
        config = super().configure_worker(config)
        has_cache = config.get("max_cached_workflows", 1) > 0  # without one the SDK drops local activities
        if self._quick_steps and has_cache:
            config["interceptors"] = [*config.get("interceptors", ()), QuickHere()]
        runner = self._with_passthrough(config.get("workflow_runner"), config.get("workflows", ()))
        config["workflow_runner"] = without_contexts(runner, client.data_converter) if client else runner
        if not config.get("graceful_shutdown_timeout"):
            config["graceful_shutdown_timeout"] = self._longest_attempt()
        return config

    def configure_replayer(self, config: ReplayerConfig) -> ReplayerConfig:
        """Replay in the same sandbox as a worker."""
        config = super().configure_replayer(config)
        config["workflow_runner"] = self._with_passthrough(
            config.get("workflow_runner"), config.get("workflows", ())
        )
        return config

    async def run_worker(self, worker: Worker, next: Callable[[Worker], Awaitable[None]]) -> None:  # noqa: A002  (Temporal's own parameter name)
        """Open the ledger for as long as the worker runs.

        Raises:
            rescind.ledger.LedgerBehind: It is older than Temporal remembers it; no activity was started.
        """
        has_run = False

        async def run(worker: Worker) -> None:
            nonlocal has_run
            has_run = True
            await next(worker)

        try:
            await self._run(worker, run)
        except BaseException as error:
            if not has_run:
                await _let_end(worker, error)
            raise

    async def _run(self, worker: Worker, run: Callable[[Worker], Awaitable[None]]) -> None:
        client = worker.client
        request = DescribeNamespaceRequest(namespace=client.namespace)
        # Temporal's server ends each connection after some minutes, with the calls that are on it.
        described = await client.workflow_service.describe_namespace(request, retry=True)
        await ensure_search_attributes(client)
        async with self._bench.opened(described.namespace_info.id) as toolbox:
            await toolbox.ledger.compare(toolbox.namespace_id, await remembered(client), is_look=False)
            if self._companion or worker.task_queue == OPERATIONS_QUEUE:
                self._say_if_nobody_is_told()
            if self._companion is None or worker.task_queue == OPERATIONS_QUEUE:
                await run(worker)
                return
            async with self._companion.beside(client):
                await run(worker)

    def _say_if_nobody_is_told(self) -> None:
        if self._alerting.channels or self._has_said:
            return
        self._has_said = True
        _LOG.warning(
            "this worker has no alert channel: that a saga needs a person is said in this log and by `rescind desk` "
            "alone. To tell people: RescindPlugin(alerts=[...])"
        )

    def _with_ours(self, theirs: Sequence[Callable[..., Any]] | None) -> Sequence[Callable[..., Any]]:
        """A worker's activities and those of Rescind; the undoable ones among its own are tools from now on."""
        found = {tool.name: tool for tool in among(theirs or ())}
        self.catalogue = Catalogue(({tool.name: tool for tool in self.catalogue} | found).values())
        self._bench.catalogue = Catalogue([*self.catalogue, GO_ON])
        return [*(theirs or ()), *_activities(self._bench, self._alerting)]

    def _refuse_misfit(self, client: Client) -> None:
        if self not in client.config()["plugins"]:
            raise CannotCompose(
                "RescindPlugin was given to the worker, and its client does not have it. Nothing was started. Give it "
                "to the client, whose workers then have it, too: Client.connect(..., plugins=[RescindPlugin(...)])"
            )
        if not reads_models(client.data_converter.payload_converter):
            raise CannotCompose(
                f"the client's payload converter, {client.data_converter.payload_converter_class.__name__}, does not "
                "write and read Rescind's models, which are Pydantic's: a plugin that comes after RescindPlugin has "
                "set it. Nothing was started. Put RescindPlugin last among the client's plugins"
            )

    def _longest_attempt(self) -> timedelta:
        times = [time for tool in self.catalogue for time in (tool.start_to_close, tool.undo_start_to_close)]
        return max(times, default=timedelta(seconds=10))

    def _with_passthrough(self, runner: WorkflowRunner | None, workflows: Sequence[type]) -> WorkflowRunner:
        runner = runner or SandboxedWorkflowRunner()
        if isinstance(runner, SandboxedWorkflowRunner):
            return with_passthrough(runner, self.catalogue, workflows, strict=self._strict)
        if type(runner).__name__ == "UnsandboxedWorkflowRunner":
            return runner
        raise CannotCompose(
            f"the worker's workflow runner is a {type(runner).__name__}; Rescind passes its modules through "
            "Temporal's SandboxedWorkflowRunner. Use that one, or UnsandboxedWorkflowRunner"
        )


def _refuse_none(**numbers: int) -> None:
    for name, number in numbers.items():
        if number < 1:
            raise ValueError(
                f"RescindPlugin({name}={number}): nothing could ever be done so; it has to be 1 at least"
            )


async def _let_end(worker: Worker, error: BaseException) -> None:
    """Let `async with worker` end, which waits for a worker's end also where it has not begun.

    The SDK sets this event itself where the server refuses a worker (temporalio 1.35 to 1.38), but not for plugins. It
    raises the error where the block is still running, and is silent where that has been left.
    """
    was_left = getattr(worker, "_shutdown_event", None)
    if was_left and was_left.is_set():
        _LOG.error("the worker on the queue %r has not run: %s", worker.task_queue, error)
    if ended := getattr(worker, "_shutdown_complete_event", None):
        ended.set()
        await asyncio.sleep(0)  # a block that is being left has to go on first, or the error would cancel it


def _activities(toolbox: Toolbox, alerting: Alerting) -> list[Callable[..., Any]]:
    activities = [
        *saga_activities(toolbox),
        generic_settle_activity(toolbox),
        *generic_activities(toolbox, alerting),
    ]
    for tool in toolbox.catalogue:
        if tool.read_only:
            activities.append(read_activity(tool, toolbox))
            continue
        activities.append(forward_activity(tool, toolbox))
        if tool.compensate:
            activities.append(undo_activity(tool, toolbox))
        if tool.lookup:
            activities.append(settle_activity(tool, toolbox))
    return activities
