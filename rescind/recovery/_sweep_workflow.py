"""The sweep workflow, its settings and its payloads."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from pydantic import Field, SerializerFunctionWrapHandler, model_serializer
from temporalio import workflow
from temporalio.common import RetryPolicy

from rescind.contract._models import FrozenModel
from rescind.protocol._activity_spec import ActivitySpec
from rescind.recovery._sweep_alerts import SweepAlertInput, SweepAlertState, start_sweep_alert
from rescind.saga._start_activity import start_internal_activity
from rescind.worker._recovery_request import DEFAULT_GRACE

_DEFAULT_NO_PROGRESS_AFTER = timedelta(minutes=5)


class Sweeping(FrozenModel, extra="forbid"):
    """Sweeper settings.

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
        no_progress_after: How long an undo may make no progress, or a saga may wait for a worker or an unreported
            attempt, before it is reported. A lock with waiters is reported after half this time. Workers of 0.2.0 and
            earlier reject any value but the default.
    """

    every: timedelta = Field(default=timedelta(minutes=1), ge=timedelta(seconds=1))
    limit: int = Field(default=500, ge=1, le=5000)
    grace: timedelta = DEFAULT_GRACE
    many_gone: int = Field(default=10, ge=0)
    stalled_after: int = Field(default=5, ge=1)
    no_progress_after: timedelta = Field(default=_DEFAULT_NO_PROGRESS_AFTER, gt=timedelta(0))

    @model_serializer(mode="wrap")
    def _omit_new_default(self, serialize: SerializerFunctionWrapHandler) -> dict[str, Any]:
        """Keep the default settings readable for earlier releases, which reject unknown fields."""
        fields: dict[str, Any] = serialize(self)
        if self.no_progress_after == _DEFAULT_NO_PROGRESS_AFTER:
            fields.pop("no_progress_after", None)
        return fields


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
        asking: The alert state from the previous sweep.
        quiet: The previous sweep, if it was idle and should be deleted.
    """

    sweeping: Sweeping
    after: str
    looks: int | None = None
    asking: SweepAlertState = SweepAlertState()
    quiet: IdleSweepRef | None = None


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
        asking: The alert state for the next sweep.
        ask: The alert that is due now, if any.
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
    quiet: IdleSweepRef | None = None

    @property
    def is_idle(self) -> bool:
        """Whether the sweep started no recovery and has nothing to report."""
        return not (self.undoing or self.reconciling or self.stalled or self.questions or self.ask)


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

SWEEP_WORKFLOW = "rescind.Sweep"


@workflow.defn(name=SWEEP_WORKFLOW)
class SweepWorkflow:
    """Sweeps the unfinished sagas, alerts on findings and passes its cursor to the schedule's next run."""

    @workflow.run
    async def run(self, sweeping: Sweeping) -> SweepResult:
        """Run one sweep."""
        last = workflow.get_last_completion_result(SweepResult) or SweepResult()
        params = SweepInput(
            sweeping=sweeping,
            after=last.next_after,
            looks=last.looks or None,
            asking=last.asking,
            quiet=last.quiet,
        )
        summary = "check the workflow of each unfinished saga"
        result = await start_internal_activity(SWEEP_ACTIVITY, params, "sweep", summary)
        if result.ask is None or not result.ask.channels or await start_sweep_alert(result.ask):
            return result
        return result.model_copy(update={"asking": result.asking.mark_undelivered(last.asking)})
