"""The activity that requests one plan from the model and validates it. It runs no steps."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any

from pydantic import JsonValue
from pydantic_core import to_json
from temporalio import activity

from rescind._core.contract._tool import Tool
from rescind._core.worker.runtime._attempt import auto_heartbeat
from rescind.agents._payloads import MODEL_TURN_ACTIVITY, ModelTurnInput, ModelTurnResult
from rescind.planner._agent_turn import request_model_turn
from rescind.planner._llm import InvalidModelResponseError, request_draft
from rescind.planner._prompts import build_response_schema, build_system_prompt, build_user_prompt
from rescind.plans import Checked, Problem, ProblemCode, check
from rescind.plans._model_retries import PLAN_ATTEMPTS, TURN_ATTEMPTS, limit_retries
from rescind.plans._payloads import ASK_MODEL, PlanDraftResult, Question, list_unfinished_steps
from rescind.plans._permanent_steps import mark_model_steps
from rescind.plans._preview import validate_replan
from rescind.plans._repeats import list_equal_steps, list_repeats


def planner_activities(tools: Iterable[Tool[Any, Any]]) -> list[Callable[..., Any]]:
    """Return the activities that call a model for plans and agent turns. They read API keys from the environment.

    Args:
        tools: The tool catalogue. The model sees only the tools that a request allows: their metadata from
            `tools --json`, and the aliases that this process has for them.
    """
    catalogue = list(tools)

    @activity.defn(name=ASK_MODEL)
    async def draft_plan(params: Question) -> PlanDraftResult:
        allowed = [tool for tool in catalogue if tool.name in params.ask.tools]
        with limit_retries(PLAN_ATTEMPTS), auto_heartbeat():
            prefix, prompt = await asyncio.to_thread(build_user_prompt, params, allowed)
            try:
                draft = await request_draft(
                    params.ask.model,
                    instructions=build_system_prompt(params),
                    prefix=prefix,
                    prompt=prompt,
                    schema=build_response_schema(tool.name for tool in allowed),
                    timeout_seconds=params.ask.patience,
                )
            except InvalidModelResponseError as error:
                return make_no_plan_result(str(error))
            return validate_draft(draft, params, allowed)

    @activity.defn(name=MODEL_TURN_ACTIVITY)
    async def take_turn(params: ModelTurnInput) -> ModelTurnResult:
        with limit_retries(TURN_ATTEMPTS), auto_heartbeat():
            return await request_model_turn(params, catalogue)

    return [draft_plan, take_turn]


MAX_DRAFT_BYTES = 64_000
MAX_DRAFT_STEPS = 50
"""An approver could not review a plan that exceeds these two limits."""

MAX_DRAFT_PROBLEMS = 20
_MAX_DECLINE_REASON_CHARS = 2_000


def validate_draft(
    draft: Mapping[str, JsonValue], params: Question, allowed: Collection[Tool[Any, Any]]
) -> PlanDraftResult:
    """Validate the model's draft. The model can set only the steps; the goal comes from the user."""
    if violations := list(_check_draft_limits(draft)):
        return PlanDraftResult(problems=violations)
    reason = draft.get("declined")
    if isinstance(reason, str) and reason.strip() and not draft.get("steps"):
        return PlanDraftResult(declined=reason.strip()[:_MAX_DECLINE_REASON_CHARS])
    problems = list(_check_extra_fields(draft))
    checked = _validate_draft_steps(draft.get("steps"), params, allowed)
    respellings = [each for each in checked.warnings if each.fault is ProblemCode.WRONG_TYPE]
    kept_repeats = list_repeats(checked.warnings)
    if checked.plan and not checked.problems:
        # A replan's pre-approved step needs no mark. A plan's does, because it may be run later without that approval.
        unapproved = (tool for tool in allowed if not (params.stand and tool.name in params.ask.pre_approved))
        pending = list_unfinished_steps(params.stand) if params.stand else ()
        marked = mark_model_steps(checked.plan, unapproved, pending)
        if marked.steps != checked.plan.steps:  # a replan may be unable to get the approval
            checked = _validate_draft_steps(marked.model_dump(mode="json")["steps"], params, allowed)
    problems += checked.problems
    questions = list_equal_steps(checked.plan.steps if checked.plan else [], params.stand, allowed)
    repeated = {each.place for each in [*problems, *kept_repeats] if each.fault is ProblemCode.SAME_STEP}
    questions = [each for each in questions if each.place not in repeated]
    is_answered = {each.message for each in questions} <= {each.message for each in params.problems}
    if problems or checked.plan is None or not is_answered:
        # A request has only the last problems, so answered questions stay among them.
        return PlanDraftResult(
            draft=dict(draft), problems=[*problems[:MAX_DRAFT_PROBLEMS], *questions], warnings=kept_repeats
        )
    return PlanDraftResult(plan=checked.plan, warnings=[*kept_repeats, *respellings[:MAX_DRAFT_PROBLEMS]])


def _validate_draft_steps(steps: JsonValue, params: Question, allowed: Iterable[Tool[Any, Any]]) -> Checked:
    request = params.ask
    if params.stand is not None:
        return validate_replan(steps, params.stand, allowed, pre_approved=request.pre_approved)
    return check({"goal": request.goal, "steps": steps}, allowed)


def make_no_plan_result(message: str) -> PlanDraftResult:
    """Return the result for a response that contains no plan."""
    remedy = "Call the tool propose_plan once, with steps, or with your question in `declined`"
    problem = _make_draft_problem(
        ProblemCode.NOT_A_PLAN, "", f"the response is not a plan: {message}", remedy
    )
    return PlanDraftResult(problems=[problem])


def _check_draft_limits(draft: Mapping[str, JsonValue]) -> Iterator[Problem]:
    steps = draft.get("steps")
    if isinstance(steps, list) and len(steps) > MAX_DRAFT_STEPS:
        message = f"the plan has {len(steps)} steps; the limit is {MAX_DRAFT_STEPS}"
        yield _make_draft_problem(ProblemCode.TOO_LARGE, "/steps", message, "Propose fewer steps")
    try:
        size = len(to_json(draft))
    except ValueError:
        remedy = "Use valid Unicode and less nesting"
        yield _make_draft_problem(ProblemCode.NOT_A_PLAN, "", "the plan is not JSON-serializable", remedy)
        return
    if size > MAX_DRAFT_BYTES:
        message = f"the plan has {size} bytes of JSON; the limit is {MAX_DRAFT_BYTES}"
        yield _make_draft_problem(ProblemCode.TOO_LARGE, "", message, "Make it shorter")


def _check_extra_fields(draft: Mapping[str, JsonValue]) -> Iterator[Problem]:
    for name in draft:
        if name not in ("steps", "declined"):
            message = f"a model cannot set {name[:80]!r}"
            remedy = "Return only the steps"
            yield _make_draft_problem(ProblemCode.NOT_A_PLAN, f"/{name[:80]}", message, remedy)


def _make_draft_problem(fault: ProblemCode, pointer: str, message: str, remedy: str) -> Problem:
    return Problem(fault=fault, place=pointer, message=message, remedy=remedy)
