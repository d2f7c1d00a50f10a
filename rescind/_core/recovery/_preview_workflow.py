"""The workflow that previews an undo without changing anything.

`preview_undo` also runs inside other workflows, whose histories must replay. A change to its commands therefore needs a
new member of `Patch`, and a new field of these models needs a default.
"""

import asyncio
from datetime import timedelta

from pydantic import Field
from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError

from rescind._core._timings import TIMINGS
from rescind._core.contract._errors import get_cause_message
from rescind._core.contract._models import FrozenModel
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._keys import split_version_queue
from rescind._core.protocol._payloads import StepRef
from rescind._core.protocol._report import SagaReport
from rescind._core.protocol._states import RecordState, SagaState
from rescind._core.saga._patches import Patch
from rescind._core.saga._scheduling import (
    is_schedule_to_start_timeout,
    start_internal_activity,
)

PREVIEW_UNDO_WORKFLOW = "rescind.PreviewUndo"

_PREVIEW_TIMEOUT = timedelta(minutes=2)

MAX_CONCURRENT_CHECKS = 5


class PreviewUndoInput(FrozenModel):
    """Selects what to preview: a whole saga, or one step and the steps that depend on it."""

    saga: str
    step: str | None = None
    task_queue: str | None = None


class StepUndoPreview(FrozenModel):
    """One step that would be undone.

    Attributes:
        step: The step ID.
        tool: The tool's name.
        summary: A one-line description of the step.
        state: The step's current state.
        risk: The tool's risk, or None if the tool is not registered.
        undo: The tool's description, if the step can be undone.
        window_left: Seconds left in the undo window, or None if unlimited.
        found: The conflict with another saga, or else the lookup's finding, if there is either.
        conflict: Whether another saga has used the resource since, or the lookup found that it has changed.
        left: Why the step would not be undone, or None if it would.
        stays: Whether the step is applied and meant to remain, as an irreversible one is. The undo that follows the
            preview waives these steps. Any other that is `left` needs an operator.
        conflict_saga: The saga that has used the resource since, if the ledger knows of one.
        is_superseded: Whether a later step of the same saga may be what changed the resource.
        is_checked: Whether a lookup has reported the effect's current state.
        is_held: Whether an operator holds the step, which `left` then says.
    """

    step: str
    tool: str
    summary: str
    state: RecordState
    risk: str | None = None
    undo: str = ""
    window_left: float | None = None
    found: str | None = None
    conflict: bool = False
    left: str | None = None
    stays: bool = False
    conflict_saga: str | None = None
    is_superseded: bool = False
    is_checked: bool = False
    is_held: bool = False


class StepCheck(FrozenModel):
    """A check of the step at `index` in the preview, which must run on that step's own task queue."""

    index: int
    seq: tuple[int, ...]
    task_queue: str
    run_lookup: bool


class PreviewStepInput(StepRef):
    """A step's preview from the ledger alone, to be completed by a worker that has the tool."""

    preview: StepUndoPreview
    run_lookup: bool


class SagaUndoPreview(FrozenModel):
    """The dry run of an undo.

    Attributes:
        state: The saga's state.
        refused: Why the undo would be rejected, or None.
        steps: The steps that would be undone, in undo order.
        untouched: Outstanding steps that a partial undo would keep.
        already: The saga's report, if none of the requested steps is outstanding.
        checks: The checks that the workflow has yet to run.
        untracked_calls: The saga's calls without an undo, whose effects would remain.
        warning: Set if steps before the saga's pivot would be undone while the pivot stays.
        needs_approval: Whether the undo would wait for a second approver.
    """

    state: SagaState
    refused: str | None = None
    steps: list[StepUndoPreview] = Field(default=[])
    untouched: list[str] = Field(default=[])
    already: SagaReport | None = None
    checks: list[StepCheck] = Field(default=[])
    untracked_calls: list[str] = Field(default=[])
    warning: str | None = None
    needs_approval: bool = False

    @property
    def would_be_clean(self) -> bool:
        """Whether every selected step is expected to be undone."""
        return not any(step.left or step.conflict for step in self.steps)


PREVIEW_UNDO_ACTIVITY = ActivitySpec(
    "rescind.preview_undo",
    PreviewUndoInput,
    SagaUndoPreview,
    start_to_close=_PREVIEW_TIMEOUT,
    retry_policy=RetryPolicy(),
    wait_for_cancellation=False,
)

PREVIEW_STEP_ACTIVITY = ActivitySpec(
    "rescind.preview_step",
    PreviewStepInput,
    StepUndoPreview,
    start_to_close=timedelta(seconds=30),
    wait_for_cancellation=False,
)


@workflow.defn(name=PREVIEW_UNDO_WORKFLOW)
class PreviewUndoWorkflow:
    """Previews an undo by reading the ledger, Temporal and the tools' lookups."""

    @workflow.run
    async def run(self, params: PreviewUndoInput) -> SagaUndoPreview:
        """Return the preview."""
        return await preview_undo(params, activity_id="preview")


async def preview_undo(params: PreviewUndoInput, *, activity_id: str | None) -> SagaUndoPreview:
    """Preview an undo from any workflow."""
    preview = await start_internal_activity(
        PREVIEW_UNDO_ACTIVITY,
        params,
        activity_id,
        "preview the undo",
        queue=params.task_queue,
        schedule_to_close_timeout=_PREVIEW_TIMEOUT,
    )
    if not preview.checks or not Patch.STEP_ORIGINS.is_active():
        return preview
    checker = _StepChecker(params.saga, list(preview.steps))
    await asyncio.gather(*map(checker.check, preview.checks))
    return preview.model_copy(update={"steps": checker.steps, "checks": []})


class _StepChecker:
    """Completes step previews on their own task queues. A queue that fails once is not tried again."""

    def __init__(self, saga: str, steps: list[StepUndoPreview]) -> None:
        self._saga = saga
        self.steps = steps
        self._slots = asyncio.Semaphore(MAX_CONCURRENT_CHECKS)
        self._problems: dict[str, str] = {}  # why a queue has failed, by queue
        self._unpolled = set[str]()  # the failed queues that have no workers

    async def check(self, check: StepCheck) -> None:
        """Replace a step's preview with the completed one, or note in it why the check failed."""
        step = self.steps[check.index]
        queue = check.task_queue
        params = PreviewStepInput(
            saga=self._saga,
            epoch=0,
            step=step.step,
            seq=check.seq,
            tool=step.tool,
            preview=step,
            run_lookup=check.run_lookup,
        )
        async with self._slots:
            checked = await self._run_activity(params, queue)
            own_queue, version = split_version_queue(queue)
            if version and queue in self._unpolled:  # the current version would undo the step
                queue = own_queue
                checked = await self._run_activity(params, queue)
        if checked is None:
            checked = step.model_copy(update={"left": step.left or self._problems[queue]})
        self.steps[check.index] = checked

    async def _run_activity(self, params: PreviewStepInput, queue: str) -> StepUndoPreview | None:
        """Return the completed preview, or None if the queue has failed. `_problems` then has the reason."""
        if queue in self._problems:
            return None
        try:
            return await start_internal_activity(
                PREVIEW_STEP_ACTIVITY,
                params,
                None,
                f"preview {params.step}",
                queue=queue,
                schedule_to_start_timeout=TIMINGS.preview_worker_wait,
                schedule_to_close_timeout=_PREVIEW_TIMEOUT / 2,
            )
        except ActivityError as error:
            cause = get_cause_message(error)
            if is_schedule_to_start_timeout(error):
                cause = "no worker polls it"
                self._unpolled.add(queue)
            self._problems[queue] = f"it cannot be checked on its task queue {queue!r}: {cause}"[:300]
            return None
