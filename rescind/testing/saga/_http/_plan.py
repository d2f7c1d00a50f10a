"""Chooses the requests to fail, from those that the other runs have sent, and makes a run for each."""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from rescind.testing.saga._faults import ActivityKey, Fault
from rescind.testing.saga._http._injector import HttpFault
from rescind.testing.saga._http._requests import LOST_RESPONSES, Failure
from rescind.testing.saga._names import UNDO_PREFIX
from rescind.testing.saga._runner import FaultRunner, RunResult

_LOG = logging.getLogger(__name__)


class HttpRun(NamedTuple):
    """A run that repeats `source`, and fails a request of the activity `key` in addition."""

    source: RunResult
    key: ActivityKey
    fault: HttpFault

    @property
    def plan(self) -> dict[ActivityKey, Fault]:
        """The fault for each step."""
        return {**self.source.injector.plan, self.key: Fault.HTTP_ERROR}


def plan_http_runs(runs: Sequence[RunResult], patience_seconds: float) -> list[HttpRun]:
    """Return the runs for each step and compensation that has sent a request.

    The lookups come first, because their runs take longest. The runs that test a compensation come last, because a
    wrong one can keep its run waiting until it times out.
    """
    planned = list[HttpRun]()
    for name, (source, key) in _find_sources(runs).items():
        planned += (HttpRun(source, key, fault) for fault in _iter_write_faults(name, runs))
        tool = source.injector.tools.get(name)
        # A lookup and an undo after a lost response both wait for a stated `max_provider_delay`.
        if tool is None or tool.late_for.total_seconds() >= patience_seconds:
            continue
        if tool.lookup and _has_sent_request(name, runs):
            planned.insert(0, HttpRun(source, key, HttpFault(name, Failure.UNAVAILABLE, None)))
        planned += _plan_undo_of_recovered_call(name, source, key, runs)
    return sorted(planned, key=lambda run: run.source.undone_after_commit or run.fault.is_in_undo)


async def make_http_runs(
    runner: FaultRunner, plans: Sequence[HttpRun], report: Callable[[str], None]
) -> list[tuple[HttpRun, RunResult | None]]:
    """Return each planned run, with its result if it has one. `report` receives a description of each that ends.

    After a run that has not finished, no more are started. They could take as long, or see its late effects.
    """
    slots = asyncio.Semaphore(runner.concurrency)
    may_start = True

    async def make_run(planned: HttpRun) -> RunResult | None:
        nonlocal may_start
        async with slots:
            result = await _try_run(runner, planned) if may_start else None
            may_start &= result is not None and not result.has_timed_out
            if result:
                report(
                    f"{planned.fault.step}: {Fault.HTTP_ERROR.label}, a request {planned.fault.failure.value}"
                )
            return result

    return list(zip(plans, await asyncio.gather(*map(make_run, plans)), strict=True))


async def _try_run(runner: FaultRunner, planned: HttpRun) -> RunResult | None:
    """Return None if the test's own code fails. It may have no more inputs, or be unable to read half of an effect."""
    undo_after = planned.source.undone_after_commit
    try:
        return await runner.run_once(planned.plan, undo_after=undo_after, http_fault=planned.fault)
    except Exception:  # noqa: BLE001  (the other runs still have their verdicts)
        _LOG.exception(
            "A run with an HTTP error in %s is left out, as are the later ones.", planned.fault.step
        )
        return None


def list_unreached_steps(runs: Sequence[RunResult]) -> list[str]:
    """Return the declared steps that were never seen to send a request, and such compensations of the other steps."""
    senders = {name for run in runs for name in run.injector.http.senders}
    steps = (name for run in runs for name, tool in run.injector.tools.items() if not tool.read_only)
    called = {name for run in runs for name in run.injector.steps.values()}
    returned = {name for run in runs for name in run.injector.http.writes}
    unreached = list[str]()
    for step in dict.fromkeys(step for step in steps if step in called):
        if step not in senders:
            unreached.append(step)
        elif UNDO_PREFIX + step in returned - senders:
            unreached.append(UNDO_PREFIX + step)
    return unreached


def _find_sources(runs: Sequence[RunResult]) -> dict[str, tuple[RunResult, ActivityKey]]:
    """Return, for each function that has returned, the simplest run that leads to it.

    No failure leads to the last step's compensation, so that needs the undo after completion, or else a cancellation.
    """
    finished = [run for run in runs if not run.has_timed_out]
    by_failure = [run for run in finished if set(run.injector.plan.values()) <= {Fault.FAILS}]
    cancelled = [run for run in finished if Fault.CANCELLED in run.injector.plan.values()]
    sources = dict[str, tuple[RunResult, ActivityKey]]()
    for run in (*sorted(by_failure, key=lambda run: run.undone_after_commit), *cancelled):
        injector = run.injector
        for key, name in injector.steps.items():
            has_succeeded = name in injector.http.writes and key not in injector.failures
            if not has_succeeded or key in injector.plan:
                continue
            if not name.startswith(UNDO_PREFIX) or (
                injector.http.writes[name] and run.has_undone(name.removeprefix(UNDO_PREFIX))
            ):
                sources.setdefault(name, (run, key))
    return sources


def _iter_write_faults(name: str, runs: Sequence[RunResult]) -> Iterator[HttpFault]:
    for write in _choose_writes(name, runs):
        if any((name, write) in run.injector.http.commands for run in runs):
            failures = [Failure.DISCONNECTED]
        elif name.startswith(UNDO_PREFIX):
            failures = [Failure.UNAVAILABLE, Failure.CANNOT_CONNECT]
        else:
            failures = [*LOST_RESPONSES, *[Failure.FORBIDDEN] * (write > 1)]
        yield from (HttpFault(name, failure, write) for failure in failures)


def _plan_undo_of_recovered_call(
    name: str, source: RunResult, key: ActivityKey, runs: Sequence[RunResult]
) -> list[HttpRun]:
    """Lose the response to a step's last write, and undo the saga once it has completed.

    Only the compensation shows whether the retry or the lookup gave the right result. For example, a retry that reads
    the previous plan again returns the new plan as the one to restore.
    """
    writes = _choose_writes(name, runs)
    for run in runs:
        is_same_path = run.undone_after_commit and run.injector.plan == source.injector.plan
        if writes and is_same_path and run.has_undone(name):
            return [HttpRun(run, key, HttpFault(name, Failure.DISCONNECTED, writes[-1]))]
    return []


def _choose_writes(name: str, runs: Sequence[RunResult]) -> list[int]:
    """Return the numbers of at most three writes, since a batch could have thousands: the first two and the last.

    The usual number of writes counts, because only the first calls may have fetched a token.
    """
    counts = Counter(filter(None, (run.injector.http.writes.get(name) for run in runs)))
    count = max(counts, key=counts.__getitem__, default=0)
    return sorted({1, min(2, count), count}) if count else []


def _has_sent_request(name: str, runs: Sequence[RunResult]) -> bool:
    """Return whether the step or its lookup has. The lookup alone would not do, because some checks never call it."""
    return any(name in run.injector.http.lookup_senders | run.injector.http.senders for run in runs)
