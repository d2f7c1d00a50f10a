"""What travels between the workflow that runs a plan, its check, and whoever started it."""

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
"""The name of the activity that asks the model once."""


ANSWERS = 4
"""Answers of the model at most: the first, and three after it was told what is wrong with the one before."""


PATIENCE = 120.0
"""Seconds that one answer may take, unless the asker says otherwise; large models think for a minute or more."""


class Ask(BaseModel):
    """Asks a model for a plan.

    Attributes:
        goal: What is to be done, in a person's words; it becomes the plan's goal.
        model: The model as pydantic-ai names it, `provider:name`.
        tools: Names of the tools that the plan may use; every other one is unknown to it.
        pre_approved: Those of them that can't be undone and may run without asking anybody.
        patience: Seconds that one answer may take.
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
    """A step that is over.

    Attributes:
        step: The step as it was done: with the tool and the arguments of the alternative that succeeded.
        skipped: Whether it was skipped, so that it did nothing.
        result: Its result, shortened where it is long.
    """

    step: Step
    skipped: bool = False
    result: JsonValue = None


class Failure(_Told):
    """A step that has failed and is proven to have done nothing, and the error in the provider's own words."""

    step: Step
    error: str


class PlanProgress(_Told):
    """Where a plan stands.

    Attributes:
        frame: What the plan says beside its steps.
        executed: The steps that are over, in the order in which they ended; what they did is kept.
        failed: The steps that have failed.
        not_begun: The steps that have not begun; none of them will.
    """

    frame: Frame
    executed: list[Executed]
    failed: list[Failure]
    not_begun: list[Step]


class Question(BaseModel):
    """One question to the model.

    Attributes:
        ask: What is wanted.
        stand: Where the plan stands whose rest is wanted; None where a whole plan is.
        last: Its answer before this question; None for the first, and for one that was no plan or too large.
        problems: What is wrong with that answer.
    """

    model_config = ConfigDict(frozen=True)

    ask: Ask
    stand: PlanProgress | None = None
    last: JsonValue = None
    problems: list[Problem] = []


class ModelAnswer(BaseModel):
    """What came of one question.

    Attributes:
        plan: The plan, or the steps that it goes on with; None where the check refuses it.
        declined: Why the model sees no way to the goal, in its own words; it is shown, and believed by nobody.
        draft: What the model wrote, where it was refused and is small enough to be sent back.
        problems: What it was refused for, the first of them.
    """

    model_config = ConfigDict(frozen=True)

    plan: Plan | None = None
    declined: str | None = None
    draft: JsonValue = None
    problems: list[Problem] = []


class Proposal(BaseModel):
    """What the model has come to: a plan that holds by the check, a refusal of its own, or what was wrong at last.

    Attributes:
        plan: The plan, or the steps that it goes on with.
        declined: Why the model sees no way to the goal.
        problems: What is wrong with its last answer.
        answers: How many answers it took.
    """

    model_config = ConfigDict(frozen=True)

    plan: Plan | None = None
    declined: str | None = None
    problems: list[Problem] = []
    answers: int


EXECUTE = "rescind.ExecutePlan"
"""The name of the workflow that runs a plan."""


PLAN_REFUSED = "PlanRefused"
"""The type of the failure of a plan that was refused; its details are the problems."""


TOLD = 100
"""Problems that a refusal carries at most."""


class Continuing(BaseModel):
    """Lets a plan go on after a failure with steps that a model proposes; without it all is undone.

    Attributes:
        ask: The model, the tools that it may use, and which of them are pre-approved.
        task_queue: Where the worker polls that asks it, and has the provider's key. Nobody there, and all is undone.
        times: How often the plan may go on; after that all is undone.
        approved: Whether it may go on without asking people. Otherwise each time waits for one of them, by the
            Updates `approve` and `reject`.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    ask: Ask
    task_queue: str = Field(min_length=1)
    times: int = Field(default=1, ge=1, le=10)
    approved: bool = False


class PlanOrder(BaseModel):
    """Asks for a plan to be run.

    Attributes:
        plan: The plan.
        pre_approved: Names of tools that can't be undone and may run without asking anybody. A plan can't approve
            itself, so this stands beside it.
        approval_within: How long people may take, each time that they are asked.
        continuing: How it may go on after a failure; None undoes it.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

    plan: Plan
    pre_approved: list[str] = []
    approval_within: timedelta = timedelta(days=1)
    continuing: Continuing | None = None


class RestOrder(BaseModel):
    """Asks for the check of the steps that a plan would go on with from where it stands."""

    model_config = ConfigDict(frozen=True)

    plan: Plan
    stand: PlanProgress
    ask: Ask


class PlanVerdict(BaseModel):
    """What the check says to the workflow: the first problems and their number, else the order of the steps.

    `dry_run` is what the steps would do, in words; only for those that a plan goes on with.
    """

    model_config = ConfigDict(frozen=True)

    problems: list[Problem]
    found: int
    stages: list[list[str]]
    dry_run: str = ""


class Became(StrEnum):
    """What became of a step of a plan that is done."""

    DONE = "done"
    SKIPPED = "skipped"


class StepDone(BaseModel):
    """What became of one step.

    Attributes:
        became: Whether it is done or was skipped.
        tool: The tool that did it at last, or was tried last.
        tries: How many of the step's alternatives were tried, the first included.
        result: The tool's result; None for a skipped step and for results that together are too large to return.
        error: Why the last try before it failed, or why it was skipped.
    """

    model_config = ConfigDict(frozen=True)

    became: Became
    tool: str
    tries: int = 1
    result: JsonValue = None
    error: str | None = None


class PlanDone(BaseModel):
    """A plan that is done: every step of it stands, apart from those that it allowed to be skipped."""

    model_config = ConfigDict(frozen=True)

    steps: dict[str, StepDone]


_HERE: dict[str, Any] = {
    "within": timedelta(seconds=20),
    "tries": RetryPolicy(maximum_attempts=5),
    "is_waited_for": False,
}
"""For what a worker only computes."""


CHECK = Errand("rescind.check_plan", PlanOrder, PlanVerdict, **_HERE)


CHECK_REST = Errand("rescind.check_rest", RestOrder, PlanVerdict, **_HERE)


CLEAN_STAND = Errand("rescind.clean_stand", PlanProgress, PlanProgress, **_HERE)
"""Takes the worker's secrets out of what a model is told."""


_TOLD = 100_000
"""Bytes of JSON of all results together that are told, at most."""


_LONGEST = 4_000
"""Bytes of one result, and characters of one error, that are told."""


def shortened(results: Sequence[JsonValue]) -> list[JsonValue]:
    """Results as they are told: each one's beginning as text where it is long, so that together they can travel."""
    longest = min(_LONGEST, _TOLD // max(len(results), 1))
    return [cut(each, longest) for each in results]


def told_error(words: str, longest: int = _LONGEST) -> str:
    """An error as it is told."""
    return words if len(words) <= longest else words[: longest - 1] + "…"


def cleaned(stand: PlanProgress, clean: Callable[[JsonValue], JsonValue]) -> PlanProgress:
    """The stand with everything cleaned that is not the plan's own form: arguments, results and errors."""
    return PlanProgress(
        frame=stand.frame,
        executed=[
            Executed(step=_cleaned(each.step, clean), skipped=each.skipped, result=clean(each.result))
            for each in stand.executed
        ],
        failed=[
            Failure(step=_cleaned(each.step, clean), error=str(clean(each.error))) for each in stand.failed
        ],
        not_begun=[_cleaned(each, clean) for each in stand.not_begun],
    )


def _cleaned(step: Step, clean: Callable[[JsonValue], JsonValue]) -> Step:
    return step.model_copy(update={"arguments": clean(step.arguments)})


def cut(result: JsonValue, longest: int) -> JsonValue:
    """A result of so many bytes of JSON at most; of a longer one its beginning, as text."""
    text = to_json(result)
    return result if len(text) <= longest else {"shortened": text[:longest].decode(errors="ignore")}
