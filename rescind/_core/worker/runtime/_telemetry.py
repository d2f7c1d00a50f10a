"""Rescind's metrics and spans. No label holds an ID, a resource name or payload data.

An attempt is counted when it reports its outcome to the ledger, so replays, read-only steps and the attempts of a
killed worker are not counted. The duration of a ledger call includes the wait for a connection.
"""

import asyncio
import logging
import sys
import time
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from types import TracebackType
from typing import Any, LiteralString, Self

from temporalio import activity
from temporalio.api.common.v1 import Payload
from temporalio.client import Client
from temporalio.common import MetricGauge, MetricMeter
from temporalio.converter import PayloadConverter
from temporalio.runtime import Runtime

from rescind._core._timings import TIMINGS
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._connection import ResultDecoder
from rescind._core.ledger._errors import LedgerError, LedgerUnavailable

_TRACE_HEADER = "_tracer-data"


_LOG = logging.getLogger(__name__)


_OUTCOME_LABELS = {"nothing": "no_effect", "refused": "rejected", "unmade": "not_sent", "final": "rejected"}
"""The metrics' labels for values of `AttemptOutcome` and `UndoOutcome`. Any other value is its own label."""

_COUNTERS = {
    "step_attempts": "Attempts of steps, by outcome",
    "compensation_attempts": "Attempts of compensations, by outcome",
    "ledger_errors": "Failed ledger calls",
}

GAUGES = {
    "sagas_open": "Sagas that can still run steps",
    "sagas_sealed": "Sagas whose commit waits for their workflow to complete",
    "sagas_unwinding": "Sagas that are not fully undone yet",
    "sagas_stalled": "Sagas that the sweeper found unable to make progress",
    "sagas_waiting_past_pivot": "Sagas past their pivot that wait for an operator",
    "steps_stuck": "Steps that could not be undone, including those that are being retried",
    "steps_in_doubt": "Steps whose outcome is unknown",
    "unresolved_oldest_seconds": "Age of the oldest stuck or in-doubt step",
    "approvals_pending": "Approval requests without a decision",
    "approvals_expiring": "Approval requests in the last quarter of their time",
    "locks_held": "Locks that sagas hold",
    "locks_quarantined": "Locks kept for an unresolved step",
    "lock_waiters": "Sagas that wait for a lock",
    "lock_wait_oldest_seconds": "Longest current wait for a lock",
    "last_sweep_age_seconds": "Time since the last sweep",
    "ledger_paused": "1 while sagas are paused after a restore or failover",
    "ledger_up": "1 if this worker's last reading of the gauges succeeded",
}
"""Each gauge but `ledger_up` gets the value of the same name from `read_gauges` in ledger/sql/metrics.sql."""


def _get_meter(client: Client) -> MetricMeter:
    return (client.service_client.config.runtime or Runtime.default()).metric_meter


def create_startup_gauge(client: Client, task: str) -> MetricGauge:
    """Return the gauge that is 1 until a startup task of this process has succeeded."""
    gauge = _get_meter(client).create_gauge("rescind_startup_pending", "1 until a startup task has succeeded")
    return gauge.with_additional_attributes({"namespace": client.namespace, "task": task})


class WorkerMetrics:
    """The instruments for one namespace. They do nothing unless the client's runtime exports metrics."""

    def __init__(self, client: Client, namespace_id: str) -> None:
        meter = _get_meter(client)
        self.namespace_id = namespace_id
        self.is_enabled = meter is not MetricMeter.noop
        meter = meter.with_additional_attributes({"namespace": client.namespace})
        self._counters = {
            name: meter.create_counter(f"rescind_{name}", text) for name, text in _COUNTERS.items()
        }
        self._gauges = {
            name: meter.create_gauge_float(f"rescind_{name}", text) for name, text in GAUGES.items()
        }
        # The unit of a timedelta histogram depends on the runtime's settings, which alert rules cannot know.
        self._latency = meter.create_histogram_float(
            "rescind_ledger_call_milliseconds", "Duration of ledger calls"
        )

    def count_attempt(self, counter: str, outcome: str) -> None:
        """Count an attempt of the current activity."""
        activity_type = activity.info().activity_type if activity.in_activity() else ""
        self._counters[counter].add(
            1, {"activity_type": activity_type, "outcome": _OUTCOME_LABELS.get(outcome, outcome)}
        )

    def record_ledger_call(self, operation: str, seconds: float, error_type: str | None) -> None:
        """Record the duration of a call, and its error if it failed."""
        self._latency.record(seconds * 1000, {"operation": operation})
        if error_type:
            self._counters["ledger_errors"].add(1, {"operation": operation, "error_type": error_type})

    def set_gauges(self, values: Mapping[str, float]) -> None:
        """Set gauges by name, ignoring those that only a later release defines."""
        for name in values.keys() & self._gauges.keys():
            self._gauges[name].set(float(values[name]))


@contextmanager
def continue_trace(headers: Mapping[str, Payload]) -> Generator[None]:
    """Put the block's ledger calls into the activity's trace, although no tracing interceptor surrounds them."""
    if "opentelemetry.trace" not in sys.modules or _TRACE_HEADER not in headers:
        yield
        return
    from opentelemetry import context, propagate  # noqa: PLC0415  (an optional dependency)

    token = context.attach(propagate.extract(PayloadConverter.default.from_payload(headers[_TRACE_HEADER])))
    try:
        yield
    finally:
        context.detach(token)


@contextmanager
def _trace_ledger_call(operation: str) -> Generator[None]:
    """Add a span to the current trace, if any. It has no parameters or error messages, which can hold payload data."""
    if "opentelemetry.trace" not in sys.modules:
        yield
        return
    from opentelemetry import trace  # noqa: PLC0415  (an optional dependency)

    if not trace.get_current_span().get_span_context().is_valid:  # background polls would each start a trace
        yield
        return
    span = trace.get_tracer("rescind").start_span(
        f"rescind.ledger.{operation}",
        kind=trace.SpanKind.CLIENT,
        attributes={"db.system.name": "postgresql", "db.stored_procedure.name": f"rescind.{operation}"},
    )
    try:
        yield
    except Exception as error:
        span.set_attribute("error.type", type(error).__name__)
        span.set_status(trace.StatusCode.ERROR)
        raise
    finally:
        span.end()


class ObservedLedger(Ledger):
    """A ledger client that times and traces every call, and publishes the gauges."""

    def __init__(self, dsn: str, *, metrics: WorkerMetrics | None = None, **options: Any) -> None:
        super().__init__(dsn, **options)
        self._metrics = metrics if metrics and metrics.is_enabled else None
        self._gauge_task: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        if self._metrics:
            self._gauge_task = asyncio.create_task(self._poll_gauges(self._metrics))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._gauge_task:
            self._gauge_task.cancel()
            await asyncio.wait([self._gauge_task])
        await super().__aexit__(kind, error, trace)

    async def _call_function[T](
        self, decoder: ResultDecoder[T], function: LiteralString, *values: object
    ) -> T:
        started = time.monotonic()
        error_type: str | None = None
        try:
            with _trace_ledger_call(function):
                return await super()._call_function(decoder, function, *values)
        except Exception as error:
            error_type = type(error).__name__
            raise
        finally:
            if self._metrics:
                self._metrics.record_ledger_call(function, time.monotonic() - started, error_type)

    async def _poll_gauges(self, metrics: WorkerMetrics) -> None:
        """Poll in every worker, because a gauge that the sweeper set would go stale when another worker sweeps."""
        while True:
            try:
                values = await self._call_for_object(dict[str, float], "read_gauges", metrics.namespace_id)
            except LedgerError as error:
                # `OutageLog` reports an outage.
                level = logging.DEBUG if type(error) is LedgerUnavailable else logging.WARNING
                _LOG.log(level, "The gauges keep their last values until the ledger can be read: %s", error)
                metrics.set_gauges({"ledger_up": 0})
            else:
                metrics.set_gauges({**values, "ledger_up": 1})
            await asyncio.sleep(TIMINGS.gauge_interval_seconds)
