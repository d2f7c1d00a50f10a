"""Measures a worker at its ledger calls. Nothing runs in workflows, so a replay counts nothing twice."""

import asyncio
import logging
import time
from types import TracebackType
from typing import Any, LiteralString, Self, TypeVar

from rescind.evidence._classification import AttemptOutcome
from rescind.ledger import EffectAddress, Finished, Ledger, LedgerError
from rescind.ledger._decoders import ResultDecoder, object_decoder
from rescind.protocol._states import RecordState, UndoOutcome
from rescind.worker._metrics import WorkerMetrics
from rescind.worker._tracing import trace_ledger_call

T = TypeVar("T")

_LOG = logging.getLogger(__name__)

_GAUGE_INTERVAL_SECONDS = 15.0

_DECODE_GAUGES: ResultDecoder[dict[str, float]] = object_decoder(dict[str, float])

_OUTCOME_LABELS = {"nothing": "no_effect", "refused": "rejected", "unmade": "not_sent", "final": "rejected"}


class ObservedLedger(Ledger):
    """A ledger client that emits metrics and spans."""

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

    async def finish(
        self, at: EffectAddress, attempt: int, outcome: AttemptOutcome, **options: Any
    ) -> Finished:
        """Count and record an attempt's outcome."""
        self._count_attempt("step_attempts", outcome.value)
        return await super().finish(at, attempt, outcome, **options)

    async def undo_finish(
        self, at: EffectAddress, attempt: int, outcome: UndoOutcome, *args: Any, **options: Any
    ) -> RecordState:
        """Count and record an undo attempt's outcome."""
        self._count_attempt("compensation_attempts", outcome.value)
        return await super().undo_finish(at, attempt, outcome, *args, **options)

    def _count_attempt(self, counter: str, outcome: str) -> None:
        if self._metrics:
            self._metrics.count_attempt(counter, _OUTCOME_LABELS.get(outcome, outcome))

    async def _call_function(self, decoder: ResultDecoder[T], function: LiteralString, *values: object) -> T:
        started = time.monotonic()
        error_type: str | None = None
        try:
            with trace_ledger_call(function):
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
                values = await self._call_function(_DECODE_GAUGES, "read_gauges", metrics.namespace_id)
            except LedgerError as error:
                _LOG.warning("The gauges keep their last values until the ledger can be read: %s", error)
                metrics.set_gauges({"ledger_up": 0})
            else:
                metrics.set_gauges({**values, "ledger_up": 1})
            await asyncio.sleep(_GAUGE_INTERVAL_SECONDS)
