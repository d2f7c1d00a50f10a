"""Runs a plan's steps in a saga, concurrently if possible, and applies their fallbacks."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta

from pydantic import BaseModel, JsonValue, ValidationError
from pydantic_core import to_json
from temporalio import workflow
from temporalio.exceptions import ActivityError, is_cancelled_exception

from rescind.contract._catalogue import AnyTool, Catalogue
from rescind.contract._errors import StepFailed, deepest
from rescind.plans._expressions import Unresolvable, needed, resolve
from rescind.plans._messages import Became, Executed, Failure, PlanProgress, StepDone, shortened, told_error
from rescind.plans._plan import Arguments, Frame, Plan, Step
from rescind.saga._saga import Saga


class PlanRun:
    """Executes one plan stage by stage. `done` holds the step outcomes in completion order."""

    def __init__(self, saga: Saga, plan: Plan, catalogue: Catalogue) -> None:
        self._saga, self._plan, self._catalogue = saga, plan, catalogue
        self._steps = {step.id: step for step in plan.steps}
        self._results: dict[str, JsonValue] = {}
        self._running: dict[asyncio.Task[None], str] = {}
        self.done: dict[str, StepDone] = {}

    async def stages(self, stages: Iterable[Iterable[str]]) -> None:
        """Run the stages in order, until every step is done or skipped.

        Raises:
            StepFailed: A step has no fallback left. Other steps may still be running; the saga waits for them on exit.
        """
        for stage in stages:
            await self._stage([self._steps[step_id] for step_id in stage])

    async def failures(self) -> dict[str, StepFailed]:
        """Wait for the running steps and return the failures by step ID. Takeover and cancellation propagate."""
        await workflow.wait(self._running)
        finished, self._running = self._running, {}
        failed: dict[str, StepFailed] = {}
        for task, step in finished.items():
            try:
                task.result()
            except StepFailed as error:
                failed[step] = error
        return failed

    def stand(self, failed: Mapping[str, StepFailed]) -> PlanProgress:
        """Return the plan's progress. No step may be running."""
        results = shortened([outcome.result for outcome in self.done.values()])
        completed = zip(self.done.items(), results, strict=True)
        return PlanProgress(
            frame=Frame(**{name: getattr(self._plan, name) for name in Frame.model_fields}),
            executed=[self._executed(self._steps[name], done, result) for (name, done), result in completed],
            failed=[
                Failure(step=self._steps[name], error=told_error(deepest(error)))
                for name, error in failed.items()
            ],
            not_begun=[
                step for name, step in self._steps.items() if name not in self.done and name not in failed
            ],
        )

    def add(self, steps: Iterable[Step]) -> None:
        """Replace the unfinished steps with new ones, which may reuse their IDs."""
        self._steps = {name: self._steps[name] for name in self.done} | {step.id: step for step in steps}

    @staticmethod
    def _executed(step: Step, done: StepDone, result: JsonValue) -> Executed:
        if done.became is Became.SKIPPED:
            return Executed(step=step, skipped=True)
        _, tool, arguments = list(step.tries())[done.tries - 1]
        executed = step.model_copy(update={"tool": tool, "arguments": arguments, "on_failure": []})
        return Executed(step=executed, result=result)

    async def _stage(self, steps: Sequence[Step]) -> None:
        waiting = _Waiting(steps)
        while waiting.ready or self._running:
            while waiting.ready and len(self._running) < self._plan.parallel:
                step = waiting.ready.popleft()
                task = asyncio.create_task(self._do(step))
                task.add_done_callback(_looked_at)
                self._running[task] = step.id
            finished, _ = await workflow.wait(self._running, return_when=asyncio.FIRST_COMPLETED)
            for task in finished:
                task.result()
                waiting.over(self._running.pop(task))

    async def _do(self, step: Step) -> None:
        """Run a step, trying its fallbacks in order until one succeeds."""
        failed: StepFailed | None = None
        tool, attempts = step.tool, 0
        for _, tool, arguments in step.tries():
            attempts += 1
            try:
                result = await self._try(step, self._catalogue[tool], arguments)
            except StepFailed as error:
                if not error.absent:
                    raise
                failed = error
            else:
                self._results[step.id] = result
                previous_error = deepest(failed) if failed else None
                self.done[step.id] = StepDone(
                    became=Became.DONE, tool=tool, tries=attempts, result=result, error=previous_error
                )
                return
        assert failed is not None  # noqa: S101  (there was at least one attempt, and none succeeded)
        if not step.can_be_skipped:
            raise failed
        self.done[step.id] = StepDone(became=Became.SKIPPED, tool=tool, tries=attempts, error=deepest(failed))

    async def _try(self, step: Step, tool: AnyTool, arguments: Arguments) -> JsonValue:
        request = self._request(step, tool, arguments)
        if step.timeout is not None:
            tool = tool.model_copy(update={"timeout": timedelta(seconds=step.timeout)})
        try:
            result: BaseModel = await self._saga.step(tool, request, name=step.id)
        except ActivityError as error:
            if is_cancelled_exception(error):
                raise
            message = f"Read-only step {step.id} failed: {deepest(error)}"
            raise StepFailed(message, step=step.id, absent=True) from error
        data: JsonValue = result.model_dump(mode="json")
        return data

    def _request(self, step: Step, tool: AnyTool, arguments: Arguments) -> BaseModel:
        """Resolve references and build the request. Invalid arguments fail the step before it starts."""
        try:
            data = resolve(arguments, self._results)
            request: BaseModel = tool.request_type.model_validate_json(to_json(data))
        except (Unresolvable, ValidationError) as error:
            # Do not reword: this becomes `ReplanRequest.error`, whose approval digest is recomputed on replay.
            message = f"{step.id} was not begun, since {tool.name} does not take its arguments: {error}"
            raise StepFailed(message, step=step.id, absent=True) from None
        return request


class _Waiting:
    """The unstarted steps of a stage, in plan order, with their unfinished dependencies."""

    def __init__(self, steps: Sequence[Step]) -> None:
        self._steps = {step.id: step for step in steps}
        self._for = {
            step.id: {step_id for step_id in needed(step) if step_id in self._steps} for step in steps
        }
        self._behind: dict[str, list[str]] = {step_id: [] for step_id in self._steps}
        for step_id, needs in self._for.items():
            for dependency in sorted(needs):
                self._behind[dependency].append(step_id)
        self.ready = deque(step for step in self._steps.values() if not self._for[step.id])

    def over(self, finished: str) -> None:
        """Mark a step as finished, and enqueue the steps that it unblocks."""
        for step_id in self._behind[finished]:
            self._for[step_id].discard(finished)
            if not self._for[step_id]:
                self.ready.append(self._steps[step_id])


def _looked_at(task: asyncio.Task[None]) -> None:
    """Retrieve the task's exception, because nothing awaits it once another step has failed the plan."""
    if not task.cancelled():
        task.exception()
