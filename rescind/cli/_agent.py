"""The `agent` command: an LLM proposes a plan, which runs once the user confirms it."""

import asyncio
import getpass
import json
import os
import uuid
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console
from temporalio.service import RPCError

from rescind import plans
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._formatting import escape_control_characters, format_command
from rescind._operator._connection import ServerConnector
from rescind._operator._errors import ExitCode, Stopped
from rescind.cli._agent_loop import run_agent_loop
from rescind.cli._confirmation import require_confirmation, require_terminal
from rescind.cli._options import HelpPanel, PreApproveOption
from rescind.cli._plan import format_plan_markdown, render_plan_preview
from rescind.cli._start import StartOptions, require_worker, start_with_memo
from rescind.cli._terminal import Text
from rescind.cli._tools import ToolLoader, resolve_tool_names, select_tools
from rescind.plans._payloads import PROPOSED_BY_MEMO

_NO_MODEL_MESSAGE = """\
No model is configured. Nothing was started. Pass --model, or set:
  RESCIND_MODEL=provider:name, such as anthropic:claude-sonnet-5-5 or openai:gpt-5.2
  and the provider's API key, such as ANTHROPIC_API_KEY or OPENAI_API_KEY.
For any OpenAI-compatible endpoint: RESCIND_MODEL=openai-chat:NAME, OPENAI_BASE_URL=http://host/v1, OPENAI_API_KEY."""
_NO_PLANNER_MESSAGE = (
    "The planner is missing. Nothing was started. Run `pip install '.[planner]'` in Rescind's clone."
)


@dataclass(frozen=True, slots=True)
class _AgentOptions:
    yes: bool
    dry_run: bool
    save: Path | None
    continuations: int
    workflow_id: str
    task_queue: str
    command: str


def agent_command(
    app: typer.Typer,
    connect: ServerConnector,
    tools: ToolLoader,
    *,
    command: str,
    grade_of: plans.GradeOf = plans.unverified,
) -> None:
    """Add the `agent` command to an application's command line.

    Args:
        app: The Typer application.
        connect: Connects to Temporal.
        tools: Returns the application's tools.
        command: How users invoke the program, for printed hints.
        grade_of: Returns a tool's restoration grade from its conformance report.
    """

    @app.command(name="agent", rich_help_panel=HelpPanel.RUN)
    def agent(
        goal: Annotated[str, typer.Argument(description="The goal, in natural language.")],
        *,
        model: Annotated[
            str, typer.Option(envvar="RESCIND_MODEL", description="The model, as provider:name.")
        ] = "",
        only: Annotated[
            list[str] | None,
            typer.Option("--tools", description="Comma-separated tools to allow. Default: all."),
        ] = None,
        pre_approve: PreApproveOption = None,
        steps: Annotated[
            bool,
            typer.Option(
                "--steps",
                description="Skip planning: the model calls tools one at a time, sees each result and can roll back "
                "to a savepoint. Use this when the next step depends on the previous result.",
            ),
        ] = False,
        yes: Annotated[
            bool,
            typer.Option(
                "--yes", description="Run plans and replans without confirming. This approves no step."
            ),
        ] = False,
        dry_run: Annotated[
            bool, typer.Option("--dry-run", description="Show the plan without running it.")
        ] = False,
        save: Annotated[
            Path | None, typer.Option(description="Write the plan to this new file, as JSON.")
        ] = None,
        continuations: Annotated[
            int,
            typer.Option(
                ge=0,
                le=10,
                description="Maximum replans after a failed step, which send step results to the model. "
                "0 rolls back instead.",
            ),
        ] = 0,
        patience: Annotated[
            float, typer.Option(ge=1, le=3600, description="Timeout of each model request, in seconds.")
        ] = 120.0,
        workflow_id: Annotated[
            str | None, typer.Option(description="Workflow ID. Default: generated.")
        ] = None,
        task_queue: Annotated[
            str, typer.Option(description="The task queue that the workers poll.")
        ] = "rescind",
    ) -> None:
        """Have an LLM plan a goal, then review the plan and run it as a saga.

        An irreversible step waits up to a day for `approve` or `reject` from another terminal, unless --pre-approve
        names its tool. With --steps, the saga rolls back unless the model reports success.

        Exit codes: 0 done or dry run; 1 undone; 2 invalid input, no valid plan or declined (nothing was started);
        3 needs an operator; 4 model, server or worker unreachable; 130 interrupted.
        """
        if steps and (dry_run or save or continuations):
            raise Stopped(
                "--steps creates no plan, so it cannot be combined with --dry-run, --save or --continuations. Nothing "
                "was started. Remove those options, or remove --steps to review a plan first.",
                ExitCode.BAD_INPUT,
            )
        _validate_agent_options(model, yes=yes or steps, dry_run=dry_run, save=save)
        catalogue = list(tools())
        request = _build_plan_request(
            goal,
            model=model,
            catalogue=catalogue,
            only=only or [],
            approved=pre_approve or [],
            timeout=patience,
        )
        workflow_id = workflow_id or f"agent-{uuid.uuid4().hex[:8]}"
        options = _AgentOptions(yes, dry_run, save, continuations, workflow_id, task_queue, command)
        if steps:
            agent_run = run_agent_loop(
                connect, request, catalogue, workflow_id=workflow_id, task_queue=task_queue, command=command
            )
            raise typer.Exit(asyncio.run(agent_run))
        queue = None if dry_run else task_queue
        with _exit_on_ctrl_c():
            proposing = _request_llm_plan(
                connect, request, catalogue, workflow_id=options.workflow_id, task_queue=queue
            )
            proposed = asyncio.run(proposing)
        plan = _require_proposed_plan(proposed)
        allowed = [tool for tool in catalogue if tool.name in request.tools]
        check_result = plans.check(plan, allowed)
        previews = plans.preview(check_result, allowed, pre_approved=request.pre_approved, grade_of=grade_of)
        _print_proposed_plan(plan, previews, [*check_result.warnings, *proposed.warnings])
        if not dry_run:
            _announce_approvals(previews, options)
        with _exit_on_ctrl_c():
            agreed = _save_and_confirm_plan(plan, options)
        if agreed:
            build_start = partial(_build_start_options, request, proposed, check_result, options)
            code = asyncio.run(_run_proposed_plan(connect, build_start, catalogue, request, options))
            raise typer.Exit(code)


async def _run_proposed_plan(
    connect: ServerConnector,
    build_start: Callable[[plans.ReplanOptions | None], StartOptions],
    catalogue: Sequence[AnyTool],
    request: plans.PlanRequest,
    options: _AgentOptions,
) -> ExitCode:
    """Run and follow the plan, serving its replanning requests for as long as this process runs."""
    server = await connect()
    console = Console()
    start = partial(start_with_memo, command=options.command, memo={PROPOSED_BY_MEMO: request.model})
    if not options.continuations:
        return await start(server, build_start(None), console)
    from rescind.planner import planner_worker  # noqa: PLC0415  (optional extra)

    async with planner_worker(server.client, catalogue) as queue:
        continuing = plans.ReplanOptions(
            ask=request, task_queue=queue, times=options.continuations, approved=options.yes
        )
        code = await start(server, build_start(continuing), console)
    if code is ExitCode.INTERRUPTED:
        typer.echo(
            "Replanning ran in this process, which is exiting. If a step fails now, the saga rolls back."
        )
    return code


def _validate_agent_options(model: str, *, yes: bool, dry_run: bool, save: Path | None) -> None:
    """Reject unusable options before the model is called."""
    if not model:
        raise Stopped(_NO_MODEL_MESSAGE, ExitCode.BAD_INPUT)
    if not (yes or dry_run):
        require_terminal()
    if save and (save.exists() or not save.parent.is_dir()):
        problem = "already exists" if save.exists() else "is in a directory that does not exist"
        raise Stopped(f"{save} {problem}. Nothing was started. Use another --save path.", ExitCode.BAD_INPUT)


@contextmanager
def _exit_on_ctrl_c() -> Generator[None]:
    """Convert Ctrl-C, or end of input at the confirmation prompt, to `Stopped`."""
    try:
        yield
    except KeyboardInterrupt, typer.Abort:
        raise Stopped("\nInterrupted. Nothing was run.", ExitCode.INTERRUPTED) from None


def _print_proposed_plan(
    plan: plans.Plan, steps: Sequence[plans.StepPreview], warnings: Sequence[plans.Problem]
) -> None:
    """Print the full plan before its preview, which truncates arguments that the user needs to review."""
    console = Console()
    console.print(Text("Proposed plan:", "bold"))
    console.print(Text(escape_control_characters(_format_plan_json(plan))), soft_wrap=True)
    console.print(Text("\nPreview:\n", "bold"))
    console.print(render_plan_preview(plan, steps, warnings))


def _announce_approvals(steps: Sequence[plans.StepPreview], options: _AgentOptions) -> None:
    for step in steps:
        if step.approvals and not step.pre_approved:
            typer.echo(
                f"\nThe run will stop before the step {step.step} ({step.tool}), and wait up to a day for approval. "
                f"To see and decide the request then, run `{options.command} approvals` in another terminal."
            )


def _format_plan_json(plan: plans.Plan) -> str:
    return json.dumps(plan.model_dump(mode="json", exclude_defaults=True), indent=2, ensure_ascii=False)


def _save_and_confirm_plan(plan: plans.Plan, options: _AgentOptions) -> bool:
    """Save the plan if requested and return whether to run it. Raise `Stopped` if the user declines."""
    if options.save:
        options.save.write_text(_format_plan_json(plan) + "\n", encoding="utf-8")
        typer.echo(
            f"Written to {options.save}; to run it later: {format_command(options.command, 'plan', str(options.save))}"
        )
    if options.dry_run:
        typer.echo("\nDry run: nothing was started.")
        return False
    if not options.yes:
        require_confirmation("\nRun this plan?", refusal="Plan declined. Nothing was run.")
    return True


def _build_start_options(
    request: plans.PlanRequest,
    proposed: plans.Proposal,
    check_result: plans.Checked,
    options: _AgentOptions,
    continuing: plans.ReplanOptions | None,
) -> StartOptions:
    plan = _require_proposed_plan(proposed)
    user = _get_username_or_uid()
    review = f"not reviewed (--yes, by {user})" if options.yes else f"confirmed by {user}"
    origin = f"Proposed by `{request.model}` on attempt {proposed.answers}; {review}."
    return StartOptions(
        plans.ExecutePlan.run,
        plans.ExecutePlanInput(plan=plan, pre_approved=request.pre_approved, continuing=continuing),
        options.workflow_id,
        options.task_queue,
        summary=plan.goal[:200],
        details=f"{origin}\n\n{format_plan_markdown(check_result, plan)}",
    )


def _get_username_or_uid() -> str:
    try:
        return getpass.getuser()
    except KeyError, OSError:
        return f"user {os.getuid()}"


def _build_plan_request(
    goal: str,
    *,
    model: str,
    catalogue: Sequence[AnyTool],
    only: Sequence[str],
    approved: list[str],
    timeout: float,
) -> plans.PlanRequest:
    """Build the model request. Raise `Stopped` if the planner, the model, its API key or a tool is missing."""
    try:
        from rescind.planner import NotReady, require_ready  # noqa: PLC0415  (optional extra)
    except ImportError:
        raise Stopped(_NO_PLANNER_MESSAGE, ExitCode.BAD_INPUT) from None
    if not goal.strip() or len(goal) > 2_000:
        message = f"The goal must have 1 to 2000 characters, not {len(goal.strip())}. Nothing was started."
        raise Stopped(message, ExitCode.BAD_INPUT)
    names = [name.strip() for option in only for name in option.split(",") if name.strip()]
    allowed = [entry.name for entry in select_tools(plans.entries(catalogue), names)]
    approved = resolve_tool_names(catalogue, approved)
    try:
        require_ready(model)
    except NotReady as error:
        raise Stopped(f"{error}\nNothing was started.", ExitCode.BAD_INPUT) from None
    return plans.PlanRequest(
        goal=goal.strip(), model=model, tools=allowed, pre_approved=approved, patience=timeout
    )


async def _request_llm_plan(
    connect: ServerConnector,
    request: plans.PlanRequest,
    catalogue: Sequence[AnyTool],
    *,
    workflow_id: str,
    task_queue: str | None,
) -> plans.Proposal:
    """Request a plan from the model, or raise `Stopped`.

    `task_queue` is checked for workers first, to avoid a wasted model call. It is None for a dry run.
    """
    from rescind.planner import ModelFailed, NotReady, propose  # noqa: PLC0415  (optional extra)

    server = await connect()
    if task_queue is not None:
        await require_worker(server, task_queue)
    typer.echo(f"Asking {request.model} for a plan with {len(request.tools)} tools.", err=True)
    name = f"{workflow_id}-proposal-{uuid.uuid4().hex[:8]}"
    try:
        return await propose(server.client, request, catalogue, workflow_id=name)
    except NotReady as error:
        raise Stopped(
            f"{escape_control_characters(str(error))}.\nNothing was run.", ExitCode.BAD_INPUT
        ) from None
    except ModelFailed as error:
        message = (
            f"Planning failed: {escape_control_characters(str(error))}.\nNothing was run. Retry, or use another "
            "--model."
        )
        raise Stopped(message, ExitCode.UNREACHABLE) from None
    except RPCError as error:
        message = f"The request to Temporal at {server.where} failed: {error.message}. Nothing was run."
        raise Stopped(message, ExitCode.UNREACHABLE) from None


def _require_proposed_plan(proposal: plans.Proposal) -> plans.Plan:
    """Return the proposed plan, or raise `Stopped` with the reason that there is none."""
    if proposal.plan is not None:
        return proposal.plan
    if proposal.declined is not None:
        reason = escape_control_characters(proposal.declined)
        message = f"The model declined to plan this goal: {reason}\nNothing was run."
        raise Stopped(message, ExitCode.BAD_INPUT)
    problems = "\n".join(f"  - {escape_control_characters(str(problem))}" for problem in proposal.problems)
    raise Stopped(
        f"The model produced no valid plan in {proposal.answers} attempts. Problems in the last one:\n{problems}\n"
        "Nothing was run. Make the goal more specific, allow the tools that it needs, or try another --model.",
        ExitCode.BAD_INPUT,
    )
