"""Runs a plan's steps in a saga, concurrently if possible, and applies their fallbacks."""

import asyncio
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta

from pydantic import BaseModel, JsonValue, ValidationError
from pydantic_core import to_json
from temporalio import workflow
from temporalio.exceptions import ActivityError, is_cancelled_exception

from rescind._core.contract._catalogue import Catalogue
from rescind._core.contract._errors import StepFailed, get_cause_message
from rescind._core.contract._sensitive import find_secrets, find_sensitive_names, mask_fields
from rescind._core.contract._sentences import PLAN_ARGUMENTS_REJECTED
from rescind._core.contract._tool import AnyTool
from rescind._core.saga._saga import Saga, get_saga_context
from rescind.plans._activity_calls import check_resolved_arguments
from rescind.plans._expressions import (
    UnresolvedReferenceError,
    apply_used_defaults,
    get_dependencies,
    resolve_expressions,
    unwrap_literals,
)
from rescind.plans._payloads import (
    PROPOSED_BY_MEMO,
    ExecutedStep,
    FailedStep,
    PlanProgress,
    StepDone,
    StepStatus,
    truncate_error,
    truncate_results,
)
from rescind.plans._permanent_steps import run_model_step
from rescind.plans._plan import Arguments, Plan, PlanOptions, Step


class PlanExecutor:
    """Executes one plan stage by stage. `done` holds the step outcomes in completion order."""

    def __init__(self, saga: Saga, plan: Plan, catalogue: Catalogue) -> None:
        get_saga_context(saga).reject_pivot_for("a plan")
        self._saga = saga
        self._plan = plan
        self._catalogue = catalogue
        self._steps = {step.id: step for step in plan.steps}
        self._results: dict[str, JsonValue] = {}
        self._running: dict[asyncio.Task[None], str] = {}
        self.done: dict[str, StepDone] = {}

    async def run_stages(self, stages: Iterable[Iterable[str]]) -> None:
        """Run the stages in order, until every step is done or skipped.

        Raises:
            StepFailed: A step has no fallback left. Other steps may still be running; the saga waits for them on exit.
        """
        for stage in stages:
            await self._run_stage([self._steps[step_id] for step_id in stage])

    async def collect_failures(self) -> dict[str, StepFailed]:
        """Wait for the running steps and return the failures by step ID. Takeover and cancellation propagate."""
        await workflow.wait(self._running)
        finished = self._running
        self._running = {}
        failed: dict[str, StepFailed] = {}
        for task, step in finished.items():
            try:
                task.result()
            except StepFailed as error:
                failed[step] = error
        return failed

    def get_progress(self, failed: Mapping[str, StepFailed]) -> PlanProgress:
        """Return the plan's progress. No step may be running."""
        sensitive = self._find_sensitive_names()
        secrets = self._find_secrets()
        results = truncate_results(
            [mask_fields(outcome.result, sensitive, secrets) for outcome in self.done.values()]
        )
        completed = zip(self.done.items(), results, strict=True)
        return PlanProgress(
            sensitive=sensitive,
            frame=PlanOptions(**{name: getattr(self._plan, name) for name in PlanOptions.model_fields}),
            executed=[
                self._to_executed_step(self._steps[name], done, result) for (name, done), result in completed
            ],
            failed=[
                FailedStep(step=self._steps[name], error=truncate_error(get_cause_message(error)))
                for name, error in failed.items()
            ],
            not_begun=[
                step for name, step in self._steps.items() if name not in self.done and name not in failed
            ],
        )

    def replace_pending_steps(self, steps: Iterable[Step]) -> None:
        """Replace the unfinished steps with new ones, which may reuse their IDs."""
        self._steps = {name: self._steps[name] for name in self.done} | {step.id: step for step in steps}

    @staticmethod
    def _to_executed_step(step: Step, done: StepDone, result: JsonValue) -> ExecutedStep:
        if done.became is StepStatus.SKIPPED:
            return ExecutedStep(step=step, skipped=True)
        _, tool, arguments = list(step.tries())[done.tries - 1]
        executed = step.model_copy(update={"tool": tool, "arguments": arguments, "on_failure": []})
        return ExecutedStep(step=executed, result=result)

    async def _run_stage(self, steps: Sequence[Step]) -> None:
        waiting = _PendingSteps(steps)
        while waiting.ready or self._running:
            while waiting.ready and len(self._running) < self._plan.parallel:
                step = waiting.ready.popleft()
                task = asyncio.create_task(self._run_step(step))
                task.add_done_callback(_silence_task_error)
                self._running[task] = step.id
            finished, _ = await workflow.wait(self._running, return_when=asyncio.FIRST_COMPLETED)
            for task in finished:
                task.result()
                waiting.mark_finished(self._running.pop(task))

    async def _run_step(self, step: Step) -> None:
        """Run a step, trying its fallbacks in order until one succeeds."""
        failed: StepFailed | None = None
        tool = step.tool
        attempts = 0
        for _, tool, arguments in step.tries():
            attempts += 1
            try:
                result = await self._run_alternative(step, self._catalogue[tool], arguments)
            except StepFailed as error:
                if not error.absent:
                    raise
                failed = error
            else:
                self._results[step.id] = result
                previous_error = get_cause_message(failed) if failed else None
                self.done[step.id] = StepDone(
                    became=StepStatus.DONE, tool=tool, tries=attempts, result=result, error=previous_error
                )
                return
        assert failed is not None  # noqa: S101  (there was at least one attempt, and none succeeded)
        if not step.can_be_skipped:
            raise failed
        self.done[step.id] = StepDone(
            became=StepStatus.SKIPPED, tool=tool, tries=attempts, error=get_cause_message(failed)
        )

    async def _run_alternative(self, step: Step, tool: AnyTool, arguments: Arguments) -> JsonValue:
        request = self._build_request(step, tool, arguments)
        if step.timeout is not None:
            tool = tool.model_copy(update={"timeout": timedelta(seconds=step.timeout)})
        try:
            # A model's plan in an old history has only the memo, and no `by_model`.
            if step.by_model or PROPOSED_BY_MEMO in workflow.info().raw_memo:
                result = await run_model_step(self._saga, tool, request, step.id)
            else:
                result = await self._saga.step(tool, request, name=step.id)
        except ActivityError as error:
            if is_cancelled_exception(error):
                raise
            message = f"Read-only step {step.id} failed: {get_cause_message(error)}"
            raise StepFailed(message, step=step.id, absent=True) from error
        data: JsonValue = result.model_dump(mode="json")
        return data

    def _find_sensitive_names(self) -> tuple[str, ...]:
        names = sorted({name for step in self._steps.values() for _, name, _ in step.tries()})
        tools = [tool for name in names if (tool := self._catalogue.get(name))]
        return find_sensitive_names(
            *(model for tool in tools for model in (tool.request_type, tool.result_type))
        )

    def _find_secrets(self) -> set[str]:
        """Return the values of the sensitive fields in the plan's arguments and in its results so far."""
        if not (names := self._find_sensitive_names()):
            return set()
        arguments = (dict(arguments) for step in self._steps.values() for _, _, arguments in step.tries())
        return set(find_secrets([*arguments, *self._results.values()], names))

    def _build_request(self, step: Step, tool: AnyTool, arguments: Arguments) -> BaseModel:
        """Resolve references and build the request. Invalid arguments fail the step before it starts."""
        try:
            data = resolve_expressions(arguments, self._results)
            request: BaseModel = tool.request_type.model_validate_json(to_json(data))
            with_defaults = unwrap_literals(apply_used_defaults(arguments, self._results))
            check_resolved_arguments(tool.request_type, data, unwrap_literals(arguments), with_defaults)
        except (UnresolvedReferenceError, ValidationError) as error:
            message = PLAN_ARGUMENTS_REJECTED.format(step=step.id, tool=tool.name, error=error)
            masked = str(mask_fields(message, (), self._find_secrets()))
            raise StepFailed(masked, step=step.id, absent=True) from None
        return request


class _PendingSteps:
    """The unstarted steps of a stage, in plan order, with their unfinished dependencies."""

    def __init__(self, steps: Sequence[Step]) -> None:
        self._steps = {step.id: step for step in steps}
        self._dependencies = {
            step.id: {step_id for step_id in get_dependencies(step) if step_id in self._steps}
            for step in steps
        }
        self._dependents: dict[str, list[str]] = {step_id: [] for step_id in self._steps}
        for step_id, needs in self._dependencies.items():
            for dependency in sorted(needs):
                self._dependents[dependency].append(step_id)
        self.ready = deque(step for step in self._steps.values() if not self._dependencies[step.id])

    def mark_finished(self, finished: str) -> None:
        """Mark a step as finished, and enqueue the steps that it unblocks."""
        for step_id in self._dependents[finished]:
            self._dependencies[step_id].discard(finished)
            if not self._dependencies[step_id]:
                self.ready.append(self._steps[step_id])


def _silence_task_error(task: asyncio.Task[None]) -> None:
    """Retrieve the task's exception, because nothing awaits it once another step has failed the plan."""
    if not task.cancelled():
        task.exception()
