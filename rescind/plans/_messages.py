"""Inputs and results of the plan workflows and their activities. Field names are stored in histories."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import timedelta
from enum import StrEnum
from typing import Any

from pydantic import BaseModel, ConfigDict, Field, JsonValue
from pydantic_core import to_json
from temporalio.common import RetryPolicy

from rescind.plans._plan import Frame, Plan, Problem, Step
from rescind.protocol._activity_spec import Errand

ASK_MODEL = "rescind.ask_model"
"""Name of the activity that requests a plan from the model."""


ANSWERS = 4
"""Maximum number of model responses per plan: the first draft and three corrections."""


PATIENCE = 120.0
"""Large models can take over a minute to respond."""


class Ask(BaseModel):
    """A request for a model to write a plan.

    Attributes:
        goal: The goal in natural language. Copied to the plan.
        model: A pydantic-ai model name, `provider:name`.
        tools: Names of the tools that the plan may use. The model sees no others.
        pre_approved: Irreversible tools that may run without further approval.
        patience: Timeout for one model response, in seconds.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    goal: str = Field(min_length=1, max_length=2_000)
    model: str = Field(min_length=1, max_length=200)
    tools: list[str] = Field(min_length=1)
    pre_approved: list[str] = []
    patience: float = Field(default=PATIENCE, gt=0, le=3_600)


class _Told(BaseModel):
    model_config = ConfigDict(frozen=True)


class Executed(_Told):
    """A completed or skipped step.

    Attributes:
        step: The step, with the tool and arguments of the alternative that succeeded.
        result: The result, truncated if long.
    """

    step: Step
    skipped: bool = False
    result: JsonValue = None


class Failure(_Told):
    """A step that failed with no effect, and the provider's error message."""

    step: Step
    error: str


class PlanProgress(_Told):
    """The state of a plan after a failure.

    Attributes:
        frame: The plan-level options.
        executed: Finished steps in completion order. Their effects are kept.
        not_begun: Steps that have not started and will not run.
    """

    frame: Frame
    executed: list[Executed]
    failed: list[Failure]
    not_begun: list[Step]


class Question(BaseModel):
    """The input of one model request.

    Attributes:
        ask: The goal, model and allowed tools.
        stand: Progress so far, when replanning.
        last: The previous draft. None on the first request, or if the response was not a plan or too large.
        problems: Validation errors in the previous draft.
    """

    model_config = ConfigDict(frozen=True)

    ask: Ask
    stand: PlanProgress | None = None
    last: JsonValue = None
    problems: list[Problem] = []


class ModelAnswer(BaseModel):
    """The validated result of one model request.

    Attributes:
        plan: The plan, or only the new steps when replanning. None if invalid or declined.
        declined: The model's reason for proposing no plan. Untrusted and only displayed.
        draft: The rejected draft, if it is small enough to send back.
        problems: The first validation errors.
    """

    model_config = ConfigDict(frozen=True)

    plan: Plan | None = None
    declined: str | None = None
    draft: JsonValue = None
    problems: list[Problem] = []


class Proposal(BaseModel):
    """The outcome of planning: a valid plan, the model's reason for declining, or validation errors.

    Attributes:
        plan: The plan, or only the new steps when replanning.
        declined: The model's reason for proposing no plan.
        problems: Validation errors in the last draft.
        answers: Number of model responses used.
    """

    model_config = ConfigDict(frozen=True)

    plan: Plan | None = None
    declined: str | None = None
    problems: list[Problem] = []
    answers: int


EXECUTE = "rescind.ExecutePlan"
PLAN_REFUSED = "PlanRefused"
"""Failure type for an invalid plan. The failure's details are the problems."""

TOLD = 100


class Continuing(BaseModel):
    """Replanning options: after a step fails, continue with steps that a model proposes.

    Attributes:
        ask: The model, its allowed tools and the pre-approved tools.
        task_queue: Task queue of the worker that has the model's API key. If no worker polls it, the saga is undone.
        times: Maximum number of replans. The next failure undoes the saga.
        approved: Whether replans are pre-approved. If not, each waits for an `approve` or `reject` Update.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    ask: Ask
    task_queue: str = Field(min_length=1)
    times: int = Field(default=1, ge=1, le=10)
    approved: bool = False


class PlanOrder(BaseModel):
    """The input of `ExecutePlan`.

    Attributes:
        plan: The plan to run.
        pre_approved: Irreversible tools that may run without further approval. Kept outside the plan so that a
            plan cannot approve itself.
        approval_within: Timeout for each approval request.
        continuing: Replanning options. If None, a failure undoes the saga.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    plan: Plan
    pre_approved: list[str] = []
    approval_within: timedelta = timedelta(days=1)
    continuing: Continuing | None = None


class RestOrder(BaseModel):
    """The new steps to validate (`plan`) and the progress so far (`stand`)."""

    model_config = ConfigDict(frozen=True)

    plan: Plan
    stand: PlanProgress
    ask: Ask


class PlanVerdict(BaseModel):
    """The first validation errors and their total count (`found`), or the stages of a valid plan.

    `dry_run` describes the steps for approvers. It is set only when replanning.
    """

    model_config = ConfigDict(frozen=True)

    problems: list[Problem]
    found: int
    stages: list[list[str]]
    dry_run: str = ""


class Became(StrEnum):
    """A step's final status in a completed plan."""

    DONE = "done"
    SKIPPED = "skipped"


class StepDone(BaseModel):
    """The outcome of one step.

    Attributes:
        became: Whether the step was done or skipped.
        tool: The last tool tried.
        tries: Number of alternatives tried, including the original.
        result: The tool's result. None if the step was skipped or the combined results are too large to return.
        error: The error of the last alternative that failed.
    """

    model_config = ConfigDict(frozen=True)

    became: Became
    tool: str
    tries: int = 1
    result: JsonValue = None
    error: str | None = None


class PlanDone(BaseModel):
    """The result of `ExecutePlan`. Every step was applied, or skipped as the plan allowed."""

    model_config = ConfigDict(frozen=True)

    steps: dict[str, StepDone]


_HERE: dict[str, Any] = {
    "within": timedelta(seconds=20),
    "tries": RetryPolicy(maximum_attempts=5),
    "is_waited_for": False,
}

CHECK = Errand("rescind.check_plan", PlanOrder, PlanVerdict, **_HERE)
CHECK_REST = Errand("rescind.check_rest", RestOrder, PlanVerdict, **_HERE)
CLEAN_STAND = Errand("rescind.clean_stand", PlanProgress, PlanProgress, **_HERE)
"""Redacts the worker's secrets before progress is sent to a model."""

_TOLD = 100_000
_LONGEST = 4_000
"""Limit for one result (bytes) or error message (characters) that is sent to a model."""


def shortened(results: Sequence[JsonValue]) -> list[JsonValue]:
    """Truncate results so that together they fit in one payload."""
    limit = min(_LONGEST, _TOLD // max(len(results), 1))
    return [cut(item, limit) for item in results]


def told_error(message: str, limit: int = _LONGEST) -> str:
    """Truncate an error message. Keep the output stable: it is hashed into replan approval digests."""
    return message if len(message) <= limit else message[: limit - 1] + "…"


def cleaned(progress: PlanProgress, redact: Callable[[JsonValue], JsonValue]) -> PlanProgress:
    """Apply `redact` to all arguments, results and errors."""
    return PlanProgress(
        frame=progress.frame,
        executed=[
            Executed(step=_cleaned(item.step, redact), skipped=item.skipped, result=redact(item.result))
            for item in progress.executed
        ],
        failed=[
            Failure(step=_cleaned(item.step, redact), error=str(redact(item.error)))
            for item in progress.failed
        ],
        not_begun=[_cleaned(item, redact) for item in progress.not_begun],
    )


def _cleaned(step: Step, redact: Callable[[JsonValue], JsonValue]) -> Step:
    return step.model_copy(update={"arguments": redact(step.arguments)})


def cut(result: JsonValue, limit: int) -> JsonValue:
    """Return the result, or the first `limit` bytes of its JSON if it is larger."""
    text = to_json(result)
    return result if len(text) <= limit else {"shortened": text[:limit].decode(errors="ignore")}
