"""The tasks that a process runs when its first worker starts. Each is repeated in the background until it succeeds.

Until the check for a restored ledger has passed, the ledger is *held*: `ledger.hold` gives the reason, and the ledger
client fails each call of a saga immediately. The saga waits as in an outage, so it uses neither an attempt nor an
activity slot. `WorkerRuntime` opens the ledger already held, and only `_release_ledger` lifts the hold. This is
unrelated to an operator's hold on a step.

A worker fails at startup only for an error that no retry can change: a malformed DSN, a rejected login, an outdated
ledger or a missing safeguard. Those must halt a rollout while the old workers still run, so the worker waits up to two
seconds for the ledger's response. An outage of the ledger only holds the sagas, because other workflows do not need it.
"""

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
from rescind._core.ledger._errors import LedgerBehind, LedgerError, LedgerLoginRejected, LedgerUnavailable
from rescind._core.plugin._safeguards import PluginConfigurationError
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE
from rescind._core.reconciliation._search_attributes import require_search_attributes
from rescind._core.sweeper._delivery import SendSweepAlert
from rescind._core.sweeper._incidents import SweepAlertState
from rescind._core.worker.runtime._background import repeat_in_background, run_in_background
from rescind._core.worker.runtime._failures import truncated_message
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind._core.worker.runtime._telemetry import create_startup_gauge

_LOG = logging.getLogger(__name__)

start_observers: list[Callable[[Client, str], Awaitable[None]]] = []
"""Called with the client and its namespace ID before a process uses the ledger. Set only by the pytest fixtures."""


class StartupTask:
    """Work for `repeat_in_background` whose failures appear in the log and in a metric.

    Args:
        client: The worker's client.
        name: The task's name in the log and in the metric. The pytest fixture silences some tasks by this name, which
            must therefore be the first argument of each log call.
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
        self._logged_cause: str | None = None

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
        if self._logged_cause:
            _LOG.warning("The startup task %r has succeeded.", self._name)
        return None

    def _log_slowness(self) -> None:
        self._log(self._logged_cause or "no response yet")

    def _log(self, cause: str) -> None:
        if cause != self._logged_cause:
            self._logged_cause = cause
            _LOG.warning(
                "The startup task %r has not succeeded: %s. %s The worker retries it; `rescind doctor` suggests fixes.",
                self._name,
                cause.removesuffix("."),
                self._consequence,
            )


class Housekeeping:
    """Connects to the ledger, checks it and registers the search attributes, once for all workers of a plugin."""

    def __init__(
        self, runtime: WorkerRuntime, alerting: AlertConfig, require_safeguards: Callable[[], None]
    ) -> None:
        self._runtime = runtime
        self._require_safeguards = require_safeguards
        self._alerting = alerting
        self._worker_count = 0
        self._tasks = AsyncExitStack()
        self._lock = asyncio.Lock()
        # A permanent failure that `_release_ledger` has met in the background, for `_start` to raise.
        self._rejection: Exception | None = None

    @asynccontextmanager
    async def keep_running(self, client: Client) -> AsyncGenerator[None]:
        """Run the tasks during the block.

        The errors below are raised only on entry. If one occurs after the block has begun, its task is retried instead,
        because the worker is doing other work by then.

        Raises:
            rescind.ledger.LedgerError: The database has rejected the login, or has no usable ledger.
            KeysMissing: The namespace is encrypted and the process has no keys.
            PluginConfigurationError: The process is outside development, and lacks a safeguard.
        """
        async with self._lock:
            if not self._worker_count:
                await self._start(client)
            # Counted only after `_start`, because `_release_ledger` takes a count of zero for "still starting".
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
        ledger_task = StartupTask(
            client,
            name="ledger",
            work=lambda: self._release_ledger(client),
            consequence="Sagas wait until the ledger has been checked for a restore; other workflows run.",
            max_delay=TIMINGS.max_ledger_check_delay_seconds,
        )
        attributes_task = StartupTask(
            client,
            name="search_attributes",
            work=lambda: require_search_attributes(client),
            consequence="Searches do not find sagas that wait or need an operator; alerts are unaffected.",
            max_delay=TIMINGS.max_startup_delay_seconds,
        )
        # This returns once both tasks have made their first attempt, or after `startup_wait_seconds`.
        await self._tasks.enter_async_context(repeat_in_background(ledger_task, attributes_task))
        if rejection := self._rejection:
            self._rejection = None
            await self._tasks.aclose()
            raise rejection
        await self._tasks.enter_async_context(run_in_background(self._alert_while_held(client)))

    async def _alert_while_held(self, client: Client) -> None:
        """Alert operators about a lasting hold, and send an all-clear when it ends.

        The first alert is sent only if Temporal runs no schedules, because the sweeper cannot report the hold then.
        """
        ledger = self._runtime.ledger
        sent = SweepAlertState()
        while ledger.hold or sent.open:
            await asyncio.sleep(TIMINGS.max_startup_delay_seconds)
            findings: list[SweepFinding] = []
            should_report = ledger.hold and (sent.open or await _is_schedule_down(client))
            if should_report and ledger.hold:  # the hold may have been lifted during the `await`
                findings.append(_build_hold_finding(ledger.hold))
            merged = sent.merge_findings(findings, is_pass_complete=True)
            state, alert = merged.take_due_alert(sent, f"worker {client.identity}", self._alerting.pace)
            with suppress(RPCError):  # the alert is then due again
                if alert:
                    await self._send_alert(client, alert)
                sent = state

    async def _send_alert(self, client: Client, alert: Alert) -> None:
        level = logging.ERROR if alert.number else logging.WARNING  # an all-clear has the number 0
        _LOG.log(level, "%s", alert.text)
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
        """Connect to the ledger, check that it was not restored, and lift its hold.

        A failure is raised, so that `StartupTask` retries. The exception is a permanent failure while the first worker
        is still starting: it is left in `_rejection`, and the normal return ends the retries.
        """
        ledger = self._runtime.ledger
        try:
            await ledger.connect()
            await self._runtime.detect_development()
            self._require_safeguards()
            await check_for_restore(client, ledger, self._runtime.namespace_id)
        except Exception as error:
            is_starting = not self._worker_count
            if is_starting and _is_permanent(error):
                self._rejection = error
                return
            cause = truncated_message(error)
            if isinstance(error, RPCError):
                cause = f"The sweeper's schedule cannot be read (DescribeSchedule): {cause}"
            ledger.hold = cause
            raise
        ledger.hold = None


def _is_permanent(error: Exception) -> bool:
    """Return whether no retry can change this failure of the ledger's check."""
    if isinstance(error, LedgerLoginRejected):  # checked first, because it is a kind of `LedgerUnavailable`
        return True
    if isinstance(error, LedgerUnavailable | LedgerBehind):
        return False
    return isinstance(error, LedgerError | KeysMissing | PluginConfigurationError)


async def _is_schedule_down(client: Client) -> bool:
    """Return whether Temporal fails to describe the sweeper's schedule. A missing key or permission is no outage."""
    try:
        await read_scheduled_count(client)
    except RPCError as error:
        return error.status is not RPCStatusCode.PERMISSION_DENIED
    except EncryptionError:
        return False
    return False


def _build_hold_finding(cause: str) -> SweepFinding:
    return SweepFinding(
        key="worker-held",
        what=f"this worker cannot rule out that the ledger was restored from a backup. {cause}",
        world="its sagas wait, and continue once the check has passed; other workflows run",
        to_do="check Temporal's worker service, which runs schedules, and run `rescind doctor`",
    )
