"""Notices a failover or a restore in each worker, and repairs the ledger in one of them while sagas are paused.

Each worker checks the timeline every two seconds. After a change it restores its unfinished attempts, with their
before-images, and reports which of them made no call. One worker then reads the histories of the workflows that are
open or have closed since shortly before the last surviving write. If it dies, another takes over and skips the
histories that had nothing to restore. The pause is 30 seconds longer if no running worker has the tool of a restored
step.

Restored steps get the tool version that their history records, the argument defaults of the running release, and the
journal event `repair`.

Sagas are paused for about 7 seconds, plus the time that it takes to read the histories. Schedule-To-Close, lock and
approval timeouts keep running during the pause. The repair reads every open or recently closed workflow on the task
queues whose workers have the plugin, even workflows without a saga. An application can therefore shorten the pause by
giving its sagas a task queue of their own.

Every promotion of a standby pauses the sagas, because the new primary cannot prove that it was the synchronous standby.
The histories are compared with the ledger unless an operator declares the switchover lossless.

`FailoverWatcher` is a worker's part, and `repair_ledger` is the repair itself. `check_and_repair` and
`reconcile_restored_ledger` start the same rebuild for an operator.
"""

import asyncio
import logging
import uuid
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta

from pydantic import JsonValue
from temporalio.client import Client

from rescind._core._timings import TIMINGS
from rescind._core.adapters._step_kind import can_duplicate, choose_repeat
from rescind._core.contract._catalogue import Catalogue
from rescind._core.contract._tool import AnyTool
from rescind._core.failover._history_scan import HistoryScan
from rescind._core.failover._ledger_rebuild import LedgerRebuilder
from rescind._core.failover._loss_notice import report_loss
from rescind._core.failover._restore_check import check_for_restore
from rescind._core.failover._unseen_calls import report_unseen_calls
from rescind._core.ledger._client import Ledger
from rescind._core.ledger._errors import LedgerUnavailable
from rescind._core.ledger._restore_calls import REPAIR_EPOCH, IncompleteEffect
from rescind._core.ledger._results import EffectAddress
from rescind._core.protocol._payloads import build_undo_spec
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUES
from rescind._core.recovery._task_queues import confirm_task_queues, record_quick_steps, record_task_queue
from rescind._core.worker.coordination._isolation import build_step_isolation
from rescind._core.worker.coordination._start_recovery import request_recovery
from rescind._core.worker.coordination._wakeups import keep_waking
from rescind._core.worker.lookup._fingerprints import compute_fingerprint
from rescind._core.worker.runtime._background import repeat_in_background, run_in_background
from rescind._core.worker.runtime._ledger import AttemptMemory, WorkerLedger
from rescind._core.worker.runtime._runtime import WorkerRuntime
from rescind._core.worker.runtime._tool_values import LOST_VERSION, StoredStep, read_receipt

_LOG = logging.getLogger(__name__)

_MAX_CLOCK_SKEW = timedelta(minutes=1)
"""The assumed upper bound on the skew between Temporal's clock and the database's, after a failover."""

_RESTORE_MARGIN = timedelta(minutes=10)
"""The assumed upper bound on the skew between Temporal's clock and that of a restored ledger."""


class _PauseEnded(Exception):
    """An operator or another repair has resumed the sagas, or the database has failed over again."""


async def repair_ledger(
    client: Client,
    ledger: Ledger,
    namespace_id: str,
    who: str,
    *,
    forced: timedelta | None = None,
    skip_unreadable: bool = False,
    rebuilder: LedgerRebuilder | None = None,
    has_workers: bool = True,
) -> set[str]:
    """Restore the lost writes of a paused ledger and resume its sagas. Return the IDs of the repaired sagas.

    If this raises, paused sagas stay paused and the call can be repeated.

    Args:
        client: A client with the application's data converter.
        ledger: The ledger to repair.
        namespace_id: The namespace whose sagas are repaired.
        who: The caller's name. It also identifies the holder of the repair's lease.
        forced: If given, first pause the sagas as if the writes of this period before now were lost.
        skip_unreadable: Ignore the histories for which the client lacks a codec or key.
        rebuilder: Collects the details, for a caller that needs more than the sagas' IDs.
        has_workers: Whether to wait for the workers to add their tools' settings to the restored steps. Otherwise the
            steps get those settings when the workers start.
    """
    if forced:
        # Fail for a missing codec before anything is paused.
        await HistoryScan(client, datetime.now(UTC) - forced, skip_unreadable=skip_unreadable).run()
        await ledger.force_repair(namespace_id, forced, who)
    rebuilder = rebuilder or LedgerRebuilder(ledger, namespace_id)
    async with run_in_background(_renew_lease(ledger, namespace_id, who)):
        # After another failover, `finish_repair` leaves the sagas paused, and the repair starts again.
        while True:
            status = await ledger.watch_timeline(namespace_id, who)
            if not status.is_paused:
                break
            # Give the workers time to restore their unfinished attempts.
            await asyncio.sleep(TIMINGS.failover_report_seconds)
            try:
                await _rebuild_paused_sagas(
                    client, ledger, namespace_id, rebuilder, skip_unreadable=skip_unreadable
                )
            except _PauseEnded:
                continue
            if has_workers:
                await _wait_for_tool_settings(ledger, namespace_id)
            await check_for_restore(client, ledger, namespace_id)
            if rebuilder.restored or (await ledger.watch_timeline(namespace_id)).has_lost_writes:
                await report_loss(client, rebuilder, status.complete_at)
            await ledger.finish_repair(namespace_id, status.timeline, who)
    return rebuilder.restored


async def _measure_backup_age(ledger: Ledger, namespace_id: str) -> timedelta:
    """Return for how long a restored ledger may lack writes.

    `complete_at` alone is not enough, because workers that ran on the restored ledger have renewed it. So the period
    begins no later than the newest saga that the ledger has.
    """
    newest = await ledger.sagas(f"{namespace_id}/", limit=1)
    status = await ledger.watch_timeline(namespace_id)
    started = newest[0].started - _RESTORE_MARGIN if newest else datetime.fromtimestamp(0, UTC)
    return datetime.now(UTC) - min(started, status.complete_at)


async def check_and_repair(
    client: Client,
    ledger: Ledger,
    namespace_id: str,
    who: str,
    forced: timedelta | None,
    *,
    skip_unreadable: bool,
) -> LedgerRebuilder:
    """Finish a failover's repair if sagas are paused. Otherwise repair the ledger as a restored backup.

    A backup can look complete, so the second case always pauses the sagas and reads the histories since the backup.
    `forced` is a period that is read in either case.
    """
    rebuilder = LedgerRebuilder(ledger, namespace_id)
    is_paused = (await ledger.watch_timeline(namespace_id)).is_paused
    period = forced
    if not is_paused:
        backup_age = await _measure_backup_age(ledger, namespace_id)
        period = max(forced or timedelta(), backup_age)
    await repair_ledger(
        client,
        ledger,
        namespace_id,
        who,
        forced=period,
        skip_unreadable=skip_unreadable,
        rebuilder=rebuilder,
        has_workers=bool(forced or is_paused),  # for a plain restore, operators are told to stop the workers
    )
    return rebuilder


async def reconcile_restored_ledger(
    client: Client, ledger: Ledger, namespace_id: str, *, skip_unreadable: bool = False
) -> dict[str, RecordState]:
    """Restore the writes that a backup lacks from Temporal's histories, as after a failover. Safe to run repeatedly.

    A ledger that is known to be behind stays blocked until `rescind restored` has run. Any other is paused during the
    call. The client needs the application's data converter.

    Returns:
        By effect key, the steps that are not restored in full. `in_doubt` and `stuck` need an operator, and `intended`
        is settled like a lost response.

    Raises:
        RescindError: A history cannot be decoded and `skip_unreadable` is not set. Nothing was changed.
        temporalio.service.RPCError: The server is unavailable. Sagas stay blocked until the call is repeated.
        rescind.ledger.LedgerError: The ledger is unavailable, with the same result.
    """
    if (await ledger.read_sweeps(namespace_id)).behind is None:
        repaired = await check_and_repair(
            client, ledger, namespace_id, who="a restore", forced=None, skip_unreadable=skip_unreadable
        )
        return repaired.open_steps
    # A ledger that is behind already rejects all attempts, so it needs no pause.
    since = datetime.now(UTC) - await _measure_backup_age(ledger, namespace_id)
    rebuilder = LedgerRebuilder(ledger, namespace_id)
    scan = HistoryScan(client, since, skip_unreadable=skip_unreadable)
    await rebuilder.apply(await scan.run())
    if scan.interrupted:
        await report_unseen_calls(
            client, scan.interrupted, (await ledger.plan_scan(namespace_id)).recorded_queues
        )
    return rebuilder.open_steps


async def _rebuild_paused_sagas(
    client: Client, ledger: Ledger, namespace_id: str, rebuilder: LedgerRebuilder, *, skip_unreadable: bool
) -> None:
    """Restore the writes that the histories show. The scan continues where an earlier one of this pause stopped."""
    plan = await ledger.plan_scan(namespace_id)

    async def save(run_ids: Sequence[str]) -> None:
        if not await ledger.record_scanned_runs(namespace_id, plan.repair, run_ids):
            raise _PauseEnded

    async def require_same_pause() -> None:
        """Raise `_PauseEnded` once this pause is over, because what the scan has read is then out of date."""
        await save(())

    await require_same_pause()
    since = plan.complete_at - _MAX_CLOCK_SKEW
    queues = None if plan.task_queues is None else await confirm_task_queues(client, plan.task_queues, since)
    if queues is None:
        _LOG.warning(
            "The repair reads every workflow of the namespace, because any task queue may have sagas."
        )
    scan = HistoryScan(
        client, since, skip_unreadable=skip_unreadable, task_queues=queues, scanned=plan.scanned, save=save
    )
    activities = await scan.run()
    await require_same_pause()
    # Give the workers time to report the attempts that the scan has counted.
    await asyncio.sleep(TIMINGS.failover_report_seconds)
    await rebuilder.apply(activities, check=require_same_pause)
    rebuilder.skipped_workflows |= scan.skipped
    rebuilder.unseen_workflows |= await report_unseen_calls(client, scan.interrupted, plan.recorded_queues)


async def _wait_for_tool_settings(ledger: Ledger, namespace_id: str) -> None:
    """Wait for the workers that have the tools, since only they know the locks of unfinished steps."""
    for _ in range(int(TIMINGS.tool_settings_seconds / TIMINGS.failover_paused_poll_seconds)):
        if not (await ledger.watch_timeline(namespace_id)).has_incomplete:
            return
        await asyncio.sleep(TIMINGS.failover_paused_poll_seconds)


async def _renew_lease(ledger: Ledger, namespace_id: str, who: str) -> None:
    """Keep the repair's lease. While sagas are paused, a `watch_timeline` with a name takes or renews it."""
    while True:
        await asyncio.sleep(TIMINGS.failover_poll_seconds)
        with suppress(LedgerUnavailable):
            await ledger.watch_timeline(namespace_id, who)


class FailoverWatcher(AttemptMemory):
    """One worker's part in a repair. Add it to the worker's interceptors.

    `_check` polls the ledger. The repair runs in a separate task, so that the polls go on during it.
    The base class remembers this worker's attempts, which its `report` restores during a pause.

    Attributes:
        _is_repairer: Set when a poll finds that this worker holds the repair's lease. It wakes `_repair`.
        _has_due_waiters: Set when a poll finds a workflow to wake, which is no part of a repair. See `keep_waking`.
        _is_backing_off: Whether this worker's repair has just failed. Its polls then leave the lease to other workers.
        _workflow_queue: The worker's task queue, once the ledger has recorded that it can have sagas.
        _complete_at: `complete_at` of the last poll outside a pause. A ledger with an older one has lost writes.
    """

    def __init__(self, runtime: WorkerRuntime, *, has_quick_steps: bool = False) -> None:
        super().__init__()
        self._has_quick_steps = has_quick_steps
        self._runtime = runtime
        self._name = f"worker {uuid.uuid4()}"
        self._is_repairer = asyncio.Event()
        self._has_due_waiters = asyncio.Event()
        self._is_backing_off = False
        self._workflow_queue: str | None = None
        self._complete_at: datetime | None = None

    @asynccontextmanager
    async def watch(self, client: Client, task_queue: str, *, has_workflows: bool) -> AsyncGenerator[None]:
        """Watch the ledger during the block. The same check tells the worker when to wake waiting workflows."""
        can_have_sagas = has_workflows and task_queue not in OPERATIONS_QUEUES
        async with (
            repeat_in_background(lambda: self._check(client, task_queue, can_have_sagas=can_have_sagas)),
            run_in_background(self._repair(client)),
            run_in_background(keep_waking(client, self._runtime, self._has_due_waiters)),
        ):
            yield

    async def _check(self, client: Client, task_queue: str, *, can_have_sagas: bool) -> float:
        """Contribute to a repair if there is one, and return the seconds until the next check."""
        ledger = self._runtime.ledger
        namespace_id = self._runtime.namespace_id
        try:
            if can_have_sagas and self._workflow_queue is None:
                await record_task_queue(client, ledger, namespace_id, task_queue)
                if self._has_quick_steps:
                    await record_quick_steps(client, ledger, namespace_id, task_queue)
                self._workflow_queue = task_queue
            status = await ledger.watch_timeline(
                namespace_id,
                None if self._is_backing_off else self._name,
                task_queue=self._workflow_queue,
                seen=self._complete_at,
            )
            if status.is_repairer:
                self._is_repairer.set()
            if status.is_paused:
                await self.report(ledger, namespace_id, (status.timeline, status.complete_at))
            else:
                self._complete_at = status.complete_at
                self.forget_old_attempts()
            if status.has_due_waiters and not (status.is_paused or ledger.hold):
                self._has_due_waiters.set()
            if status.has_incomplete:
                await complete_effects(ledger, namespace_id, self._runtime.catalogue, task_queue)
        except LedgerUnavailable:
            return TIMINGS.failover_paused_poll_seconds
        except Exception:  # noqa: BLE001  (no failure here may end the watch)
            _LOG.exception("Could not check the ledger for a failover. The check is repeated.")
            return TIMINGS.failover_retry_seconds
        return TIMINGS.failover_paused_poll_seconds if status.is_paused else TIMINGS.failover_poll_seconds

    async def _repair(self, client: Client) -> None:
        """Repair the ledger whenever this worker gets the lease, until the task is cancelled."""
        runtime = self._runtime
        while True:
            await self._is_repairer.wait()
            _LOG.warning(
                "The ledger's database has failed over or was restored. Sagas are paused for its repair."
            )
            try:
                restored = await repair_ledger(client, runtime.ledger, runtime.namespace_id, self._name)
                _LOG.warning(
                    "Sagas have resumed. Lost writes of %d sagas were restored from history.", len(restored)
                )
                for saga in restored:
                    await request_recovery(client, runtime, saga)
            except Exception:  # noqa: BLE001  (every failure is retried)
                _LOG.exception(
                    "The repair of the ledger failed. Sagas stay paused, and the repair is repeated."
                )
                self._is_backing_off = True
                await asyncio.sleep(TIMINGS.failover_retry_seconds)
                self._is_backing_off = False
            self._is_repairer.clear()


async def complete_effects(
    ledger: WorkerLedger, namespace_id: str, catalogue: Catalogue, task_queue: str
) -> None:
    """Add what only a worker with the tool knows to the effects that were rebuilt."""
    while effects := await ledger.list_incomplete(
        namespace_id, task_queue, [tool.name for tool in catalogue]
    ):
        for effect in effects:
            tool = catalogue[effect.tool]
            address = EffectAddress(effect.saga, REPAIR_EPOCH, effect.key, ())
            if not effect.has_locks:
                await ledger.restore_locks(address, build_step_isolation(tool, effect.request))
            settings = _describe_tool(tool, task_queue) | {
                "version": _choose_version(tool, effect),
                "fingerprint": _compute_declared_id(ledger, tool, effect),
                "has_result": effect.has_result,
            }
            await ledger.complete_effect(effect, settings)


def _choose_version(tool: AnyTool, effect: IncompleteEffect) -> int:
    """Return a rebuilt step's version. Without a recorded one, it is known only if the tool has never had another."""
    if effect.version:
        return effect.version
    return 1 if tool.version == 1 else LOST_VERSION


def _compute_declared_id(ledger: WorkerLedger, tool: AnyTool, effect: IncompleteEffect) -> str | None:
    """Return the fingerprint of an `effect_id`. No other is inferred, because no history shows if a key was sent."""
    # An ID can only prevent an undo, so a step without a recorded version may be read as today's.
    stored = StoredStep(
        key=effect.key, version=effect.version or tool.version, request=effect.request, result=effect.result
    )
    with suppress(Exception):  # the step may be unreadable, and the author's function may raise anything
        lacks_system = tool.system and not effect.system
        if tool.effect_id and not lacks_system:
            receipt = read_receipt(tool, stored)
            found = compute_fingerprint(
                tool, receipt.call.request, receipt.result, system=effect.system, is_keyless=False
            )
            return found and ledger.key_fingerprint(found)
    return None


def _describe_tool(tool: AnyTool, task_queue: str) -> dict[str, JsonValue]:
    """Return the tool's settings under the names that the SQL function `complete_effect` reads."""
    repeat = choose_repeat(tool)
    return {
        "version": tool.version,
        "repeat": repeat.value,
        "late": tool.late_for.total_seconds(),
        "origin": {
            "undo": build_undo_spec(tool).model_dump(mode="json") | {"queue": task_queue},
            "may_duplicate": can_duplicate(tool, repeat),
            "risk": tool.risk.value,
            "undo_within": tool.undo_within.total_seconds() if tool.undo_within else None,
        },
    }
