"""What a process does when its first worker starts. It runs in the background, and is repeated until it succeeds.

Until the check for a restored ledger has passed, the ledger client fails each call of a saga at once. The saga waits as
it does in an outage, so it uses neither an attempt nor an activity slot.

A worker fails at startup only for an error that no retry can change: a malformed DSN, a rejected login or an outdated
ledger. Those must halt a rollout while the old workers still run, so the worker waits up to two seconds for the
ledger's response. An outage of the ledger only holds the sagas, because other workflows do not need the ledger.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress

from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode

from rescind._core._timings import TIMINGS
from rescind._core.alerts._dispatch import SweepAlertInput
from rescind._core.alerts._models import Alert, AlertConfig, SweepFinding
from rescind._core.encryption._keys import EncryptionError, KeysMissing
from rescind._core.failover._restore_check import check_for_restore, read_scheduled_count
from rescind._core.failover._watcher import repeat_in_background, run_in_background
from rescind._core.ledger._errors import LedgerBehind, LedgerError, LedgerLoginRejected, LedgerUnavailable
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE
from rescind._core.reconciliation._search_attributes import require_search_attributes
from rescind._core.sweeper._findings import SendSweepAlert, SweepAlertState
from rescind._core.worker._failures import truncated_message
from rescind._core.worker._runtime import WorkerRuntime
from rescind._core.worker._telemetry import create_startup_gauge

_LOG = logging.getLogger(__name__)

start_observers: list[Callable[[Client, str], Awaitable[None]]] = []
"""Called with the client and its namespace ID before a process uses the ledger. Set only by the pytest fixtures."""


class StartupTask:
    """Work for `repeat_in_background` whose failures appear in the log and in a metric.

    Args:
        client: The worker's client.
        name: The task's name in the log and in the metric.
        work: Does the work once.
        consequence: What does not work until the task has succeeded.
        max_delay: The longest wait between attempts, in seconds.
    """

    def __init__(
        self,
        client: Client,
        name: str,
        work: Callable[[], Awaitable[object]],
        consequence: str,
        max_delay: float,
    ) -> None:
        self._name = name
        self._work = work
        self._consequence = consequence
        self._max_delay = max_delay
        self._delay = TIMINGS.ledger_reconnect_seconds
        self._gauge = create_startup_gauge(client, name)
        self._logged: str | None = None

    async def __call__(self) -> float | None:
        """Make one attempt. Return the seconds until the next, or None after a success."""
        self._gauge.set(1)
        slow = asyncio.get_running_loop().call_later(TIMINGS.startup_wait_seconds, self._log_slowness)
        try:
            await self._work()
        except Exception as error:  # noqa: BLE001  (no failure here may stop the worker)
            self._delay = min(2 * self._delay, self._max_delay)
            self._log(truncated_message(error))
            return self._delay
        finally:
            slow.cancel()
        self._gauge.set(0)
        if self._logged:
            _LOG.warning("The startup task %r has succeeded.", self._name)
        return None

    def _log_slowness(self) -> None:
        self._log(self._logged or "no response yet")

    def _log(self, cause: str) -> None:
        if cause != self._logged:
            self._logged = cause
            _LOG.warning(
                "The startup task %r has not succeeded: %s. %s The worker retries it; `rescind doctor` suggests fixes.",
                *(self._name, cause.removesuffix("."), self._consequence),
            )


class Housekeeping:
    """Connects to the ledger, checks it and registers the search attributes, once for all workers of a plugin."""

    def __init__(self, runtime: WorkerRuntime, alerting: AlertConfig) -> None:
        self._runtime = runtime
        self._alerting = alerting
        self._worker_count = 0
        self._tasks = AsyncExitStack()
        self._lock = asyncio.Lock()
        self._rejection: Exception | None = None

    @asynccontextmanager
    async def keep_running(self, client: Client) -> AsyncGenerator[None]:
        """Run the tasks during the block.

        Raises:
            rescind.ledger.LedgerError: The database has rejected the login, or has no usable ledger. If it says so only
                after the block has begun, the task is retried, because the worker is doing other work by then.
            KeysMissing: The namespace is encrypted and the process has no keys. The same applies.
        """
        async with self._lock:
            if not self._worker_count:
                await self._start(client)
            self._worker_count += 1
        try:
            yield
        finally:
            async with self._lock:
                self._worker_count -= 1
                if not self._worker_count:
                    await self._tasks.aclose()

    async def _start(self, client: Client) -> None:
        for observer in start_observers:
            await observer(client, self._runtime.namespace_id)
        ledger = StartupTask(
            client,
            "ledger",
            lambda: self._release_ledger(client),
            "Sagas wait until the ledger has been checked for a restore; other workflows run.",
            TIMINGS.max_ledger_check_delay_seconds,
        )
        attributes = StartupTask(
            client,
            "search_attributes",
            lambda: require_search_attributes(client),
            "Searches do not find sagas that wait or need an operator; alerts are unaffected.",
            TIMINGS.max_startup_delay_seconds,
        )
        await self._tasks.enter_async_context(repeat_in_background(ledger, attributes))
        if rejection := self._rejection:
            self._rejection = None
            await self._tasks.aclose()
            raise rejection
        await self._tasks.enter_async_context(run_in_background(self._alert_while_held(client)))

    async def _alert_while_held(self, client: Client) -> None:
        """Report a lasting hold and its end. The sweeper cannot do so while Temporal runs no schedules."""
        ledger = self._runtime.ledger
        sent = SweepAlertState()
        while ledger.hold or sent.open:
            await asyncio.sleep(TIMINGS.max_startup_delay_seconds)
            is_unreported = ledger.hold and (sent.open or await _is_schedule_down(client))
            findings = [_build_hold_finding(ledger.hold)] if is_unreported and ledger.hold else []
            state, alert = sent.merge_findings(findings, is_pass_complete=True).take_due_alert(
                sent, f"worker {client.identity}", self._alerting.pace
            )
            with suppress(RPCError):  # the alert is then due again
                if alert:
                    await self._send_alert(client, alert)
                sent = state

    async def _send_alert(self, client: Client, alert: Alert) -> None:
        _LOG.log(logging.ERROR if alert.number else logging.WARNING, "%s", alert.text)
        channels = [channel.name for channel in self._alerting.channels]
        limit = self._alerting.pace.alert_for
        await client.start_workflow(
            SendSweepAlert.run,
            SweepAlertInput(alert=alert, channels=channels, limit=limit),
            id=f"rescind-ask/{alert.key}",
            task_queue=OPERATIONS_QUEUE,
            execution_timeout=limit + TIMINGS.worker_wait,
        )

    async def _release_ledger(self, client: Client) -> None:
        ledger = self._runtime.ledger
        try:
            await ledger.connect()
            await check_for_restore(client, ledger, self._runtime.namespace_id)
        except Exception as error:
            is_temporary = isinstance(error, LedgerUnavailable | LedgerBehind)
            is_rejection = isinstance(error, LedgerLoginRejected) or not is_temporary
            if isinstance(error, LedgerError | KeysMissing) and is_rejection and not self._worker_count:
                self._rejection = error
                return
            source = (
                "The sweeper's schedule cannot be read (DescribeSchedule): "
                if isinstance(error, RPCError)
                else ""
            )
            ledger.hold = source + truncated_message(error)
            raise
        ledger.hold = None


async def _is_schedule_down(client: Client) -> bool:
    try:
        await read_scheduled_count(client)
    except (RPCError, EncryptionError) as error:
        return isinstance(error, RPCError) and error.status is not RPCStatusCode.PERMISSION_DENIED
    return False


def _build_hold_finding(cause: str) -> SweepFinding:
    return SweepFinding(
        key="worker-held",
        what=f"this worker cannot rule out that the ledger was restored from a backup. {cause}",
        world="its sagas wait, and continue once the check has passed; other workflows run",
        to_do="check Temporal's worker service, which runs schedules, and run `rescind doctor`",
    )
