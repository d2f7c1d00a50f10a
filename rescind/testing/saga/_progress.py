"""Tells how long `check_saga` will take, and reports each run as it ends."""

import math
from collections.abc import Callable, Collection, Sequence

from rescind.testing.saga._faults import STEP_FAULTS, UNDO_FAULTS, Fault
from rescind.testing.saga._http._plan import plan_http_runs
from rescind.testing.saga._results import Point, format_result_rows
from rescind.testing.saga._runner import FaultRunner, RunResult

_IN_FLIGHT_WAIT_SECONDS = 12.0
"""How long a Rescind tool waits for in-flight calls after a worker crash."""


class Progress:
    """Passes lines to the test's `say`. Each result begins with the number of runs so far, and the expected total."""

    def __init__(self, say: Callable[[str], object]) -> None:
        self._say = say
        self._ended = 0
        self._expected = 0

    def report_start(
        self, name: str, runner: FaultRunner, baseline: RunResult, faults: Collection[Fault]
    ) -> None:
        """Estimate the total duration from the baseline and each fault's delay.

        Concurrent runs overlap their waits but share the CPU. The baseline was measured with two runs at a time.
        """
        steps = len(baseline.injector.steps)
        waits = {Fault.LOST: 2.0, Fault.KILLED: 3.0 + _IN_FLIGHT_WAIT_SECONDS * bool(baseline.injector.sagas)}
        per_step = (Fault.FAILS, *STEP_FAULTS, *UNDO_FAULTS, Fault.LOOKUP_LAGS, Fault.REPEATED_REQUEST_LOST)
        delays = [waits.get(fault, 1.0) for fault in per_step if fault in faults]
        http_runs = (
            len(plan_http_runs([baseline], runner.patience_seconds)) if Fault.HTTP_ERROR in faults else 0
        )
        per_saga = sum(fault in faults for fault in (Fault.REGRETTED, Fault.REPEATED, Fault.LOOKUP_CONTRACT))
        count = self._expected = steps * len(delays) + per_saga + http_runs
        mode = "sequential"
        seconds = count * baseline.seconds + steps * sum(delays)
        if runner.concurrency > 1:
            mode = "concurrent"
            seconds = count * baseline.seconds / 2 + max([*delays, steps * sum(delays) / runner.concurrency])
        self._say(f"{name}: {steps} steps, about {count} {mode} runs; estimated time {math.ceil(seconds)} s")

    def report_point(self, point: Point) -> None:
        """Report a run with one fault."""
        self._report(format_result_rows([point]))

    def report_further_run(self, description: str, failures: Sequence[Point] | None) -> None:
        """Report a run that enters the report only with its failures. None means that it has shown nothing."""
        summary = f"ok  {description}" if failures is not None else f"-   {description}: left out"
        self._report(format_result_rows(failures) if failures else [summary])

    def report_unjudged_run(self, description: str) -> None:
        """Report a run whose verdict depends on runs that are still to come."""
        self._report([f"ran {description}"])

    def report_late_failures(self, failures: Sequence[Point]) -> None:
        """Report the failures among the runs that were reported without a verdict."""
        for row in format_result_rows(failures):
            self._say(row)

    def _report(self, rows: Sequence[str]) -> None:
        self._ended += 1
        for row in rows:
            self._say(f"[{self._ended}/~{max(self._ended, self._expected)}] {row}")
