"""The sweep workflow with its settings and payloads, and the schedule that runs it.

A schedule starts `SweepWorkflow`, which runs the activity in `_activity.py` and then starts the alerts that are due.
Each sweep's result is the next sweep's only memory. During an upgrade, the workflow, its activity and the next sweep
can each run on another release, so a new field of the payloads needs a default that describes those without it.

The activity's function is `sweep` in `recovery/_activities.py`. Around `Sweeper.run`, it replaces unreadable settings,
deletes the idle sweep in `SweepInput.quiet`, and sets `SweepResult.quiet`.

The result also has the ledger's sweep count. The functions at the end read that count back from Temporal, because a
ledger with a lower one was restored from a backup.
"""

from contextlib import suppress
from datetime import timedelta

from pydantic import Field
from temporalio import workflow
from temporalio.api.common.v1 import Payloads
from temporalio.client import (
    Client,
    Schedule,
    ScheduleActionExecutionStartWorkflow,
    ScheduleActionStartWorkflow,
    ScheduleAlreadyRunningError,
    ScheduleIntervalSpec,
    ScheduleOverlapPolicy,
    SchedulePolicy,
    ScheduleSpec,
    ScheduleState,
    ScheduleUpdate,
    ScheduleUpdateInput,
)
from temporalio.common import RetryPolicy
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.alerts._dispatch import SweepAlertInput
from rescind._core.contract._models import FrozenModel
from rescind._core.contract._sentences import SCHEDULE_NOTE_PREFIX
from rescind._core.contract._stored_texts import read_schedule_settings
from rescind._core.encryption._config import get_workflow_converter, require_keys
from rescind._core.encryption._keys import EncryptionError, StrictKeyRing, make_missing_key_error
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE
from rescind._core.saga._scheduling import start_internal_activity
from rescind._core.sweeper._incidents import SweepAlertState, start_sweep_alert
from rescind._core.temporal_reads._run_history import read_run
from rescind._core.worker.coordination._start_recovery import DEFAULT_GRACE

SWEEP_WORKFLOW = "rescind.Sweep"

SWEEP_ID = "rescind-sweep"
"""The ID of the sweep schedule in each namespace, and the prefix of its workflow IDs, which `_codec.py` checks."""

_SWEEP_TIMEOUT = timedelta(minutes=20)
"""Longer than all attempts of the activity. A sweep that cannot continue would make the schedule skip all others."""


class Sweeping(FrozenModel, extra="forbid"):
    """Sweeper settings.

    A longer interval delays the undo of terminated workflows, sweep findings and the detection of a restored backup. It
    does not delay restarts, lock waiters, failover repair or alerts about stuck steps. A sweep queries the workflow of
    an open saga that has a key or quick steps, if the saga or the workflow has changed since it last answered.

    On two cores, the sweeper checks about 7,000 waiting sagas a minute. If a namespace has more, the sweeper can take
    longer than a minute to notice a terminated workflow and start undoing its saga.

    Attributes:
        every: The interval between sweeps. A sweep is skipped if the previous one is still running.
        limit: The number of sagas read per page. After four minutes a sweep starts no new page, and the next sweep
            resumes from its cursor.
        grace: How long a saga must be inactive, by the database's clock, before a workflow that is unknown to Temporal
            counts as gone.
        many_gone: If more than this many workflows, and more than half of a page, are gone, none of their sagas is
            undone. That pattern suggests a wiped or wrong Temporal server.
        stalled_after: The number of workflow task failures after which a workflow is reported as stalled. Five failures
            take about 15 seconds.
        no_progress_after: How long a step or an undo may make no progress, for any reason, before it is
            reported. A lock with waiters is reported after half this time.
    """

    every: timedelta = Field(default=timedelta(minutes=1), ge=timedelta(seconds=1))
    limit: int = Field(default=500, ge=1, le=5000)
    grace: timedelta = DEFAULT_GRACE
    many_gone: int = Field(default=10, ge=0)
    stalled_after: int = Field(default=5, ge=1)
    no_progress_after: timedelta = Field(default=timedelta(minutes=5), gt=timedelta(0))


class IdleSweepRef(FrozenModel):
    """A sweep that had nothing to report. The next sweep deletes it to keep the workflow list short."""

    workflow_id: str
    run_id: str


class SweepInput(FrozenModel):
    """Input of the sweep activity.

    Attributes:
        sweeping: The sweeper settings.
        after: The ID of the saga at which the previous sweep ran out of time.
        looks: The sweep count that Temporal recorded.
        asking: The state of the shared incident, from the previous sweep. See `_incidents.py`.
        incidents: The state of each kind's incident, or None if the previous sweep has not passed it on.
        can_alert_by_kind: Unused. Stored histories have it.
        quiet: The previous sweep, if it was idle and should be deleted.
        are_settings_unreadable: Whether another codec encoded the settings, so that `sweeping` is a placeholder.
        is_count_unreadable: Whether another codec encoded the previous sweep's result.
    """

    sweeping: Sweeping
    after: str
    looks: int | None = None
    asking: SweepAlertState = SweepAlertState()
    incidents: dict[str, SweepAlertState] | None = None
    can_alert_by_kind: bool = False
    quiet: IdleSweepRef | None = None
    are_settings_unreadable: bool = False
    is_count_unreadable: bool = False


class SweepResult(FrozenModel):
    """The result of one sweep. Lists hold at most 50 entries.

    Attributes:
        looks: The ledger's sweep count. A lower count at the next sweep reveals a restored backup.
        next_after: The cursor for the next sweep, empty after a full pass.
        looked_at: The number of sagas scanned.
        running: Sagas skipped because their workflow is running.
        promoted: Sealed sagas that were committed because their workflow completed.
        closed: Sagas closed because no step was outstanding.
        undoing: IDs of the sagas for which an undo was started.
        reconciling: IDs of the sagas for which a missing reconciliation was started.
        stalled: IDs of the sagas whose workflow task keeps failing.
        questions: The text of each finding that needs an operator.
        asking: The state of the shared incident, for the next sweep.
        ask: That incident's alert, if one is due.
        incidents: The state of each kind's open incident. If it is None, the next sweep recalls it.
        alerts: The alerts that are due, by kind. A history without this field starts none on replay.
        quiet: This sweep, if it was idle.
    """

    looks: int = 0
    next_after: str = ""
    looked_at: int = 0
    running: int = 0
    promoted: int = 0
    closed: int = 0
    undoing: list[str] = Field(default=[])
    reconciling: list[str] = Field(default=[])
    stalled: list[str] = Field(default=[])
    questions: list[str] = Field(default=[])
    asking: SweepAlertState = SweepAlertState()
    ask: SweepAlertInput | None = None
    incidents: dict[str, SweepAlertState] | None = None
    alerts: dict[str, SweepAlertInput] = Field(default={})
    quiet: IdleSweepRef | None = None

    @property
    def is_idle(self) -> bool:
        """Whether the sweep started no recovery and has nothing to report."""
        has_started_recovery = self.undoing or self.reconciling
        has_findings = self.stalled or self.questions
        has_alerts = self.ask or self.alerts
        return not (has_started_recovery or has_findings or has_alerts)


SWEEP_ACTIVITY = ActivitySpec(
    "rescind.sweep",
    SweepInput,
    SweepResult,
    start_to_close=timedelta(minutes=5),
    retry_policy=RetryPolicy(maximum_attempts=3),
    heartbeats=True,
    wait_for_cancellation=False,
)
"""After three failed attempts, the next scheduled sweep resumes from the last successful one."""


@workflow.defn(name=SWEEP_WORKFLOW)
class SweepWorkflow:
    """Sweeps the unfinished sagas, alerts on findings and passes its cursor to the schedule's next run."""

    @workflow.run
    async def run(self, sweeping: Sweeping | None) -> SweepResult:
        """Run one sweep. The settings and the last result are None if the worker's codec cannot decode them."""
        decoded = workflow.get_last_completion_result(SweepResult)
        last = decoded or SweepResult()
        params = SweepInput(
            sweeping=sweeping or Sweeping(),
            after=last.next_after,
            looks=last.looks or None,
            asking=last.asking,
            # None would make the activity recall the incidents from Temporal, which a first sweep does not need. An
            # undecodable result also gives `{}`, so the incidents that were open in it are forgotten.
            incidents=last.incidents if decoded else {},
            quiet=last.quiet,
            are_settings_unreadable=sweeping is None,
            is_count_unreadable=decoded is None and workflow.has_last_completion_result(),
        )
        summary = "check the workflow of each open saga"
        result = await start_internal_activity(SWEEP_ACTIVITY, params, "sweep", summary)
        # Histories record the alert workflows in this order: the shared incident's, and then the kinds by name.
        if result.ask and result.ask.channels and not await start_sweep_alert(result.ask):
            result = result.model_copy(update={"asking": result.asking.mark_undelivered(last.asking)})
        for kind, alert in sorted(result.alerts.items()):
            if alert.channels and not await start_sweep_alert(alert, kind):
                result = _mark_undelivered(result, last, kind)
        return result


def _mark_undelivered(result: SweepResult, last: SweepResult, kind: str) -> SweepResult:
    """Return a result that makes the next sweep send a kind's alert again.

    After an all-clear, only `last` still has the kind's state. If neither result has it, the activity had recalled it
    from Temporal, and `incidents=None` makes the next sweep recall it too.
    """
    state = (result.incidents or {}).get(kind) or (last.incidents or {}).get(kind)
    if state is None or result.incidents is None:
        return result.model_copy(update={"incidents": None})
    # After an all-clear, `state` already comes from `last`, so it is its own `previous` state.
    return result.model_copy(update={"incidents": result.incidents | {kind: state.mark_undelivered(state)}})


async def keep_sweeping(client: Client, sweeping: Sweeping) -> None:
    """Create or update the namespace's sweep schedule. Safe to call concurrently; a paused schedule stays paused.

    Raises:
        temporalio.service.RPCError: The server is unavailable or denies the request.
    """
    wanted = _build_schedule(sweeping)
    handle = client.get_schedule_handle(SWEEP_ID)
    try:
        existing = (await handle.describe()).schedule
    except RPCError as error:
        if error.status is not RPCStatusCode.NOT_FOUND:
            raise
        try:
            await client.create_schedule(SWEEP_ID, wanted)
        except ScheduleAlreadyRunningError:
            return  # another worker created it first
    else:
        # Only the note is compared, and it has only the settings. Another edit to `_build_schedule`, such as a new
        # timeout, does not automatically reach a schedule that exists.
        # With a codec, the stored input must be encoded again in case its key has been rotated.
        if existing.state.note != wanted.state.note or client.data_converter.payload_codec:
            await handle.update(lambda update: _build_schedule_update(update, wanted))


def _build_schedule_update(update: ScheduleUpdateInput, wanted: Schedule) -> ScheduleUpdate:
    wanted.state.paused = update.description.schedule.state.paused
    return ScheduleUpdate(wanted)


def _build_schedule(sweeping: Sweeping) -> Schedule:
    return Schedule(
        action=ScheduleActionStartWorkflow(
            SWEEP_WORKFLOW,
            sweeping,
            id=SWEEP_ID,
            task_queue=OPERATIONS_QUEUE,
            execution_timeout=_SWEEP_TIMEOUT,
            static_summary="find and undo sagas whose workflow closed without finishing them",
        ),
        spec=ScheduleSpec(intervals=[ScheduleIntervalSpec(every=sweeping.every)]),
        policy=SchedulePolicy(
            overlap=ScheduleOverlapPolicy.SKIP, catchup_window=max(sweeping.every, timedelta(seconds=10))
        ),
        state=ScheduleState(note=SCHEDULE_NOTE_PREFIX + sweeping.model_dump_json()),
    )


async def fetch_sweep_settings(client: Client) -> Sweeping:
    """Return the settings in the schedule's note, which no codec encodes. Raise `ValueError` if it has another text."""
    note = (await client.get_schedule_handle(SWEEP_ID).describe()).schedule.state.note or ""
    settings = read_schedule_settings(note)
    if settings is None:
        raise ValueError(
            "The sweeper's settings were encoded by another codec. Nothing was swept. Restart a worker that maintains "
            "the schedule."
        )
    return Sweeping.model_validate_json(settings)


async def fetch_sweep_count(client: Client) -> int | None:
    """Return the sweep count that Temporal recorded for the last successful sweep, or None if it has none to show.

    Raises:
        rescind.encryption.EncryptionError: The client's codec cannot decode the count.
        temporalio.service.RPCError: The server is unavailable.
    """
    try:
        return await read_sweep_count(client)
    except RPCError as error:
        if error.status is RPCStatusCode.PERMISSION_DENIED:
            return None
        raise


async def read_sweep_count(client: Client) -> int | None:
    """Like `fetch_sweep_count`, but also raise if the server denies the request."""
    try:
        recent = (await client.get_schedule_handle(SWEEP_ID).describe()).info.recent_actions
        if not recent or not isinstance(recent[-1].action, ScheduleActionExecutionStartWorkflow):
            return None
        return await read_count_of_sweep(client, recent[-1].action)
    except RPCError as error:
        if error.status in (RPCStatusCode.NOT_FOUND, RPCStatusCode.UNIMPLEMENTED):
            return None
        raise


async def read_count_of_sweep(client: Client, sweep_run: ScheduleActionExecutionStartWorkflow) -> int | None:
    """Return the newest count in a sweep's history.

    That is the count in the sweep's result or, until it has completed, in the result of the sweep before it. If its
    activity has completed and its workflow has not, the activity's count is included, since the workflow may yet
    report it.
    """
    newest = Payloads()
    is_unreported = False
    handle = client.get_workflow_handle(sweep_run.workflow_id, run_id=sweep_run.first_execution_run_id)
    async for event in handle.fetch_history_events():
        match event.WhichOneof("attributes"):
            case "workflow_execution_started_event_attributes":
                newest = event.workflow_execution_started_event_attributes.last_completion_result
            case "activity_task_completed_event_attributes":
                is_unreported = True
            case "workflow_execution_completed_event_attributes":
                newest = event.workflow_execution_completed_event_attributes.result
                is_unreported = False
            case _:
                continue
    count = await _decode_sweep_count(client, newest)
    if is_unreported:
        with suppress(EncryptionError):  # see `_decode_sweep_count`
            run = await read_run(client, sweep_run.workflow_id, sweep_run.first_execution_run_id)
            results = (call.read_result(SWEEP_ACTIVITY) for call in run.calls)
            return max([count or 0, *(result.looks for result in results if result)]) or None
    return count


async def _decode_sweep_count(client: Client, result: Payloads) -> int | None:
    """Return the count in a sweep's result, or None if it has none.

    An unreadable result raises `EncryptionError`, except with a `StrictKeyRing`, where it gives None.
    """
    if not result.payloads:
        return None
    converter = get_workflow_converter(client, SWEEP_ID)
    cause = None
    try:
        decoded: SweepResult | None = (await converter.decode(result.payloads, [SweepResult]))[0]
    except Exception as error:  # noqa: BLE001  (an application's codec can raise anything)
        decoded = None
        cause = error
    if decoded:
        return decoded.looks or None
    if isinstance(converter.payload_codec, StrictKeyRing):
        return None  # a client without the keys wrote it, so it is no evidence
    require_keys(converter.payload_codec, result.payloads)
    raise make_missing_key_error(result.payloads[0]) from cause
