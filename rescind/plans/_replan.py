"""Goes on after a failure with what a model proposes, what the check lets pass, and what people have approved."""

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
from rescind.plans._replan_tool import GO_ON, GoOn
from rescind.protocol._activity_spec import heartbeat_timeout
from rescind.protocol._formatting import visible
from rescind.saga._saga import Saga
from rescind.saga._start_activity import start_errand

TAKEN_UP = timedelta(seconds=20)
"""Until then somebody has to take a question up; whoever has the key polls all the time that it may be asked."""


_RETRIES = RetryPolicy(initial_interval=timedelta(seconds=1), maximum_attempts=3)
"""For an endpoint that is away or busy for a moment; a person waits for the answer."""


_MORE = 10.0
"""Seconds beside the model's own patience: to load its client, and to check what it wrote."""


async def proposed(question: Question, *, name: str = "answer", queue: str | None = None) -> Proposal:
    """What the model comes to; nothing of it is run.

    Args:
        question: The first question.
        name: How the activities are called, which are numbered.
        queue: Where the worker polls that has the provider's key; None for the workflow's own queue.

    Raises:
        ActivityError: The model could not be asked, or nobody has taken the question up; or it was cancelled.
    """
    answer = ModelAnswer()
    for number in range(1, ANSWERS + 1):
        answer = await _answer(question, f"{name}-{number}", number, queue)
        if answer.plan or answer.declined:
            return Proposal(plan=answer.plan, declined=answer.declined, answers=number)
        question = question.model_copy(update={"last": answer.draft, "problems": answer.problems})
    return Proposal(problems=answer.problems, answers=ANSWERS)


async def _answer(question: Question, activity_id: str, number: int, queue: str | None) -> ModelAnswer:
    limit = timedelta(seconds=question.ask.patience + _MORE)
    what = "a plan" if question.stand is None else "how to go on"
    answer: ModelAnswer = await workflow.execute_activity(
        ASK_MODEL,
        question,
        result_type=ModelAnswer,
        activity_id=activity_id,
        task_queue=queue,
        summary=f"ask {question.ask.model} for {what}, question {number} of at most {ANSWERS}",
        start_to_close_timeout=limit,
        schedule_to_start_timeout=TAKEN_UP if queue else None,
        heartbeat_timeout=heartbeat_timeout(limit),
        retry_policy=_RETRIES,
    )
    return answer


_NAMED = 3
"""Problems that are named where no continuation was sound."""


@dataclass(frozen=True, slots=True)
class _Rest:
    """What the plan goes on with: the steps in words, or why there are none."""

    words: str
    steps: list[Step]
    stages: list[list[str]]
    shown: str = ""


class GoingOn:
    """What becomes of a plan of which a step has failed: it goes on, as often as its order allows, or is undone.

    Args:
        saga: The saga.
        order: The order, which says whether and how often.
        run: The run of the plan.
    """

    def __init__(self, saga: Saga, order: PlanOrder, run: PlanRun) -> None:
        self._saga, self._continuing, self._run = saga, order.continuing, run
        self._times = 0
        self._first: StepFailed | None = None

    async def after(self, failed: StepFailed) -> list[list[str]]:
        """The stages of the steps that the plan goes on with; what it has done is kept.

        Raises:
            StepFailed: It does not go on. This is the first failure, whichever the last one was.
            SagaTakenOver: The saga belongs to somebody else now.
            asyncio.CancelledError: The workflow was asked to cancel.
        """
        self._first = self._first or failed
        stages = await self._stages(failed)
        if not stages:
            raise self._first
        return stages

    async def _stages(self, failed: StepFailed) -> list[list[str]]:
        continuing = self._continuing
        if continuing is None or self._times >= continuing.times or not _may_go_on(failed):
            return []
        failures = await self._run.failures()
        if not all(map(_may_go_on, failures.values())):
            return []
        self._times += 1
        rest = await self._rest(continuing, self._run.stand(failures))
        return await self._agreed(rest, failures, ask=not continuing.approved)

    async def _rest(self, continuing: Continuing, stand: PlanProgress) -> _Rest:
        try:
            words = "take secrets out of what a model is told"
            told = await start_errand(CLEAN_STAND, stand, f"go-on-{self._times}/clean_stand", words)
            question = Question(ask=continuing.ask, stand=told)
            name = f"go-on-{self._times}/answer"
            proposal = await proposed(question, name=name, queue=continuing.task_queue)
            if proposal.plan is None:
                return _none(_why_none(proposal))
            order = RestOrder(plan=proposal.plan, stand=stand, ask=continuing.ask)
            words = "check how the plan would go on"
            verdict = await start_errand(CHECK_REST, order, f"go-on-{self._times}/check_rest", words)
        except ActivityError as error:
            if is_cancelled_exception(error):
                raise
            return _none(_not_asked(error))
        if verdict.found:
            return _none(f"this worker refuses how it would go on: {_listed(verdict.problems)}")
        steps = proposal.plan.steps
        return _Rest(", ".join(step.id for step in steps), steps, verdict.stages, verdict.dry_run)

    async def _agreed(self, rest: _Rest, failures: Mapping[str, StepFailed], *, ask: bool) -> list[list[str]]:
        """Put it on record that the saga goes on, or why it does not; empty also where people don't want it to."""
        first = next(iter(failures.values()))
        going = GoOn(
            after=", ".join(failures),
            error=told_error(deepest(first)),
            then=rest.words,
            plan=rest.shown,
            steps=rest.steps,
        )
        try:
            await self._saga.step(GO_ON, going, name="go_on", ask=ask and bool(rest.steps))
        except StepFailed:
            return []
        self._run.add(rest.steps)
        return rest.stages


def _may_go_on(failed: StepFailed) -> bool:
    """Whether it has done nothing, and not by a person's word, which nobody is to work around."""
    return failed.absent and not is_denied(failed)


def _none(why: str) -> _Rest:
    return _Rest(why, [], [])


def _why_none(proposal: Proposal) -> str:
    if proposal.declined is not None:
        return f"the model sees no way to go on: {visible(proposal.declined)}"
    return f"the model gave nothing sound to go on with in {proposal.answers} answers: {_listed(proposal.problems)}"


def _listed(problems: Sequence[Problem]) -> str:
    return visible("; ".join(map(str, problems[:_NAMED])))


def _not_asked(error: ActivityError) -> str:
    cause = error.cause
    if isinstance(cause, TimeoutError) and cause.type is TimeoutType.SCHEDULE_TO_START:
        seconds = TAKEN_UP.total_seconds()
        return f"nobody was there to ask the model within {seconds:.0f} seconds; the command that would has ended"
    return f"the model could not be asked how to go on: {visible(deepest(error))}"
