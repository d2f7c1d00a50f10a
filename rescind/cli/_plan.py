"""The `plan` command, which validates, previews and runs a plan."""

import asyncio
import json
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer
from pydantic import JsonValue
from rich.console import Console, Group, RenderableType
from rich.padding import Padding

from rescind import plans
from rescind._core.protocol._formatting import escape_control_characters, table_row
from rescind._operator._connection import ServerConnector
from rescind._operator._errors import ExitCode, Stopped
from rescind.cli._input import format_input_path, parse_input_file, short_name
from rescind.cli._options import HelpPanel, PreApproveOption
from rescind.cli._rerun_guard import Again
from rescind.cli._start import StartOptions, start
from rescind.cli._terminal import Text
from rescind.cli._tools import ToolLoader, resolve_tool_names
from rescind.plans._preview import format_step_preview

_MAX_ROWS_PRINTED = 50


def plan_command(
    app: typer.Typer,
    connect: ServerConnector,
    tools: ToolLoader,
    *,
    command: str,
    grade_of: plans.GradeOf = plans.unverified,
) -> None:
    """Add the `plan` command to an application's command line.

    Args:
        app: The Typer application.
        connect: Connects to Temporal.
        tools: Returns the application's tools.
        command: How users invoke the program, for printed hints.
        grade_of: Returns a tool's restoration grade from its conformance report.
    """

    @app.command(name="plan", rich_help_panel=HelpPanel.RUN)
    def run_plan(
        file: Annotated[Path, typer.Argument(description="The plan, as JSON or YAML; - is standard input.")],
        *,
        dry_run: Annotated[
            bool, typer.Option("--dry-run", description="Preview the steps; run nothing.")
        ] = False,
        as_json: Annotated[
            bool, typer.Option("--json", description="Print the preview or errors as JSON.")
        ] = False,
        pre_approve: PreApproveOption = None,
        workflow_id: Annotated[
            str | None, typer.Option(description="Workflow ID. Default: plan-FILENAME.")
        ] = None,
        task_queue: Annotated[
            str, typer.Option(description="The task queue that the workers poll.")
        ] = "rescind",
        parallel_undo: Annotated[
            bool, typer.Option("--parallel-undo", description="Undo independent steps concurrently.")
        ] = False,
        again: Again = False,
    ) -> None:
        """Validate a plan file and run it as a saga.

        Exit codes: 0 done; 1 undone; 2 invalid plan or usage (nothing was started); 3 needs an operator;
        4 server or worker unreachable; 130 interrupted (the plan keeps running).
        """
        catalogue = list(tools())
        approved = resolve_tool_names(catalogue, pre_approve or ())
        check_result = plans.check(parse_input_file(file), catalogue)
        plan = _require_valid_plan(check_result, file, as_json=as_json)
        if dry_run:
            steps = plans.preview(check_result, catalogue, pre_approved=approved, grade_of=grade_of)
            _print_dry_run(plan, steps, check_result.warnings, as_json=as_json)
            return
        options = StartOptions(
            plans.ExecutePlan.run,
            plans.ExecutePlanInput(plan=plan, pre_approved=approved, parallel_undo=parallel_undo),
            workflow_id or f"plan-{short_name(file)}",
            task_queue,
            summary=(plan.goal or f"The plan {format_input_path(file)}")[:200],
            details=format_plan_markdown(check_result, plan),
            again=again,
        )
        raise typer.Exit(asyncio.run(_run_and_watch_plan(connect, options, check_result.warnings, command)))


async def _run_and_watch_plan(
    connect: ServerConnector, options: StartOptions, warnings: Sequence[plans.Problem], command: str
) -> ExitCode:
    console = Console()
    for warning in warnings[:_MAX_ROWS_PRINTED]:
        console.print(Text(f"Note: {warning}", "yellow"), soft_wrap=True)
    return await start(await connect(), options, console, command=command)


def _require_valid_plan(check_result: plans.Checked, file: Path, *, as_json: bool) -> plans.Plan:
    if check_result.plan is not None and not check_result.problems:
        return check_result.plan
    if as_json:
        typer.echo(json.dumps(_problems_to_json(check_result.problems), indent=2))
    listed = "\n".join(f"  - {problem}" for problem in check_result.problems[:_MAX_ROWS_PRINTED])
    more = len(check_result.problems) - _MAX_ROWS_PRINTED
    rest = f"\n  … and {more} more; --json prints them all" if more > 0 else ""
    message = f"{format_input_path(file)} is invalid:\n{listed}{rest}\nNothing was started."
    raise Stopped(message, ExitCode.BAD_INPUT)


def _print_dry_run(
    plan: plans.Plan, steps: Sequence[plans.StepPreview], warnings: Sequence[plans.Problem], *, as_json: bool
) -> None:
    if as_json:
        previews: JsonValue = [step.model_dump(mode="json") for step in steps]
        document = {"goal": plan.goal, "steps": previews, "warnings": _problems_to_json(warnings)}
        typer.echo(json.dumps(document, indent=2))
        return
    rendered = render_plan_preview(plan, steps, warnings)
    Console().print(Group(rendered, Text("\nDry run: nothing was started.")))


def render_plan_preview(
    plan: plans.Plan, steps: Sequence[plans.StepPreview], warnings: Sequence[plans.Problem]
) -> RenderableType:
    """Render a plan's preview, grouped by stage."""
    parts: list[RenderableType] = [Text(escape_control_characters(plan.goal), "bold")] if plan.goal else []
    stage = 0
    for step in steps:
        if step.stage != stage:
            stage = step.stage
            parts.append(Text(f"\nStage {stage}", "bold"))
        details = Text("\n".join(format_step_preview(step)), "dim")
        parts += [_render_step_heading(step), Padding(details, (0, 0, 0, 4))]
    parts += [Text(f"\nNote: {warning}", "yellow") for warning in warnings]
    return Group(*parts)


def _render_step_heading(step: plans.StepPreview) -> Text:
    text = Text(f"  {step.step}: {step.tool} ")
    return text.append(escape_control_characters(step.arguments), "dim")


def _problems_to_json(problems: Sequence[plans.Problem]) -> list[JsonValue]:
    return [problem.model_dump(mode="json") for problem in problems]


def format_plan_markdown(check_result: plans.Checked, plan: plans.Plan) -> str:
    """Format the plan's first steps, in execution order, as a Markdown table for the Web UI."""
    tools = {step.id: step.tool for step in plan.steps}
    rows = [
        table_row((str(stage), name, tools[name]))
        for stage, names in enumerate(check_result.stages, 1)
        for name in names
    ]
    listed = rows[:_MAX_ROWS_PRINTED]
    more = [f"\n{len(rows)} steps in total."] if len(rows) > _MAX_ROWS_PRINTED else []
    return "\n".join(["| stage | step | tool |", "|---|---|---|", *listed, *more])
