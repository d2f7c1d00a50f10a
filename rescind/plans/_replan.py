"""Replanning after a failure: request new steps from a model, validate them and get approval."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta

from temporalio import workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import (
    ActivityError,
    TimeoutError,  # noqa: A004  (Temporal's own)
    TimeoutType,
    is_cancelled_exception,
)

from rescind.approvals import is_denied
from rescind.contract._errors import StepFailed, deepest
from rescind.plans._executor import PlanRun
from rescind.plans._messages import (
    ANSWERS,
    ASK_MODEL,
    CHECK_REST,
    CLEAN_STAND,
    Continuing,
    ModelAnswer,
    PlanOrder,
    PlanProgress,
    Proposal,
    Question,
    RestOrder,
    told_error,
)
from rescind.plans._plan import Problem, Step
from rescind.plans._redaction import may_be_redacted
from rescind.plans._replan_tool import GO_ON, GoOn
from rescind.protocol._activity_spec import heartbeat_timeout
from rescind.protocol._formatting import visible
from rescind.saga._saga import Saga
from rescind.saga._start_activity import start_errand

TAKEN_UP = timedelta(seconds=20)
"""The worker that has the API key polls continuously, so a longer wait means that it has exited."""


_RETRIES = RetryPolicy(initial_interval=timedelta(seconds=1), maximum_attempts=3)
"""Covers only brief outages and rate limits, because a user is waiting."""


_MORE = 10.0
"""Added to the model timeout for loading the client and validating the response."""


async def proposed(request: Question, *, name: str = "answer", queue: str | None = None) -> Proposal:
    """Request a plan from the model, sending validation errors back for correction.

    Args:
        request: The first request.
        name: Prefix of the activity IDs.
        queue: Task queue of the worker that has the API key. Defaults to the workflow's.

    Raises:
        ActivityError: The request failed, was cancelled, or was not picked up by a worker.
    """
    response = ModelAnswer()
    for number in range(1, ANSWERS + 1):
        response = await _answer(request, f"{name}-{number}", number, queue)
        if response.plan or response.declined:
            return Proposal(plan=response.plan, declined=response.declined, answers=number)
        request = request.model_copy(update={"last": response.draft, "problems": response.problems})
    return Proposal(problems=response.problems, answers=ANSWERS)


async def _answer(request: Question, activity_id: str, number: int, queue: str | None) -> ModelAnswer:
    timeout = timedelta(seconds=request.ask.patience + _MORE)
    subject = "a plan" if request.stand is None else "a new plan"
    response: ModelAnswer = await workflow.execute_activity(
        ASK_MODEL,
        request,
        result_type=ModelAnswer,
        activity_id=activity_id,
        task_queue=queue,
        summary=f"request {subject} from {request.ask.model}, attempt {number} of {ANSWERS}",
        start_to_close_timeout=timeout,
        schedule_to_start_timeout=TAKEN_UP if queue else None,
        heartbeat_timeout=heartbeat_timeout(timeout),
        retry_policy=_RETRIES,
    )
    return response


_NAMED = 3


@dataclass(frozen=True, slots=True)
class _Rest:
    """The new steps. `summary` lists their IDs, or explains why there are none."""

    words: str
    steps: list[Step]
    stages: list[list[str]]
    shown: str = ""
    recorded_error: str | None = None


class GoingOn:
    """Replans after a failed step, as often as the workflow input allows."""

    def __init__(self, saga: Saga, params: PlanOrder, executor: PlanRun) -> None:
        self._saga, self._continuing, self._run = saga, params.continuing, executor
        self._times = 0
        self._first: StepFailed | None = None

    async def after(self, failed: StepFailed) -> list[list[str]]:
        """Return the stages of the new steps. Completed steps are kept; takeover and cancellation propagate.

        Raises:
            StepFailed: The plan cannot continue. Always the plan's first failure, even after several replans.
        """
        self._first = self._first or failed
        stages = await self._stages(failed)
        if not stages:
            raise self._first
        return stages

    async def _stages(self, failed: StepFailed) -> list[list[str]]:
        options = self._continuing
        if options is None or self._times >= options.times or not _may_go_on(failed):
            return []
        failures = await self._run.failures()
        if not all(map(_may_go_on, failures.values())):
            return []
        self._times += 1
        replan = await self._rest(options, self._run.stand(failures))
        return await self._agreed(replan, failures, ask=not options.approved)

    async def _rest(self, options: Continuing, progress: PlanProgress) -> _Rest:
        try:
            summary = "redact secrets from model input"
            redacted = await start_errand(CLEAN_STAND, progress, f"go-on-{self._times}/clean_stand", summary)
            request = Question(ask=options.ask, stand=redacted)
            name = f"go-on-{self._times}/answer"
            proposal = await proposed(request, name=name, queue=options.task_queue)
            if proposal.plan is None:
                return _none(_why_none(proposal))
            params = RestOrder(plan=proposal.plan, stand=progress, ask=options.ask)
            summary = "validate the new plan"
            validation = await start_errand(CHECK_REST, params, f"go-on-{self._times}/check_rest", summary)
        except ActivityError as error:
            if is_cancelled_exception(error):
                raise
            return _none(_not_asked(error))
        if validation.found:
            return _none(f"the worker rejected the new plan: {_listed(validation.problems)}")
        steps = proposal.plan.steps
        # The error is hashed into the approval digest, and a deploy may reword it, so prefer the history's copy.
        # The digest covers the unredacted text, which a redacted copy cannot provide.
        recorded = None if may_be_redacted(redacted.failed[0].error) else redacted.failed[0].error
        step_ids = ", ".join(step.id for step in steps)
        return _Rest(step_ids, steps, validation.stages, validation.dry_run, recorded)

    async def _agreed(
        self, replan: _Rest, failures: Mapping[str, StepFailed], *, ask: bool
    ) -> list[list[str]]:
        """Record the replan, or why there is none, as a step. Return no stages if it is absent or not approved."""
        first = next(iter(failures.values()))
        # Replay recomputes this request's approval digest, so a request that has steps must not change format.
        request = GoOn(
            after=", ".join(failures),
            error=replan.recorded_error or told_error(deepest(first)),
            then=replan.words,
            plan=replan.shown,
            steps=replan.steps,
        )
        try:
            await self._saga.step(GO_ON, request, name="go_on", ask=ask and bool(replan.steps))
        except StepFailed:
            return []
        self._run.add(replan.steps)
        return replan.stages


def _may_go_on(failed: StepFailed) -> bool:
    """Return whether the step had no effect and was not denied approval. A replan must not bypass a denial."""
    return failed.absent and not is_denied(failed)


def _none(reason: str) -> _Rest:
    return _Rest(reason, [], [])


def _why_none(proposal: Proposal) -> str:
    if proposal.declined is not None:
        return f"the model declined to replan: {visible(proposal.declined)}"
    return f"the model produced no valid plan in {proposal.answers} attempts: {_listed(proposal.problems)}"


def _listed(problems: Sequence[Problem]) -> str:
    return visible("; ".join(map(str, problems[:_NAMED])))


def _not_asked(error: ActivityError) -> str:
    cause = error.cause
    if isinstance(cause, TimeoutError) and cause.type is TimeoutType.SCHEDULE_TO_START:
        seconds = TAKEN_UP.total_seconds()
        return f"no worker picked up the model request within {seconds:.0f} seconds; the command that ran it has exited"
    return f"the model request for a new plan failed: {visible(deepest(error))}"
