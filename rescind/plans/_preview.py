"""Dry runs: each step's action and undo, and the consequences of its failure."""

import json
from collections.abc import Collection, Iterable, Sequence
from datetime import timedelta
from typing import cast

from pydantic import JsonValue
from pydantic_core import to_json

from rescind._core.contract._errors import truncate_text
from rescind._core.contract._models import CertifiedGrade, FrozenModel
from rescind._core.contract._sensitive import find_sensitive_names, mask_fields
from rescind._core.contract._tool import AnyTool, get_activity_names
from rescind._core.protocol._formatting import escape_control_characters
from rescind.plans._catalogue_entry import GradeOf, ToolClass, class_of, is_irreversible, unverified
from rescind.plans._expressions import get_dependencies
from rescind.plans._graph import from_bitset, to_bitset
from rescind.plans._payloads import PlanProgress
from rescind.plans._permanent_steps import count_step_approvers
from rescind.plans._plan import Arguments, Retry, Skip, Step
from rescind.plans._repeats import check_repeats
from rescind.plans._validate import Checked, check

_CAN_LEAVE_RESIDUE = (
    "can leave residue"  # a conformance grade is the worst of all cases, not this step's result
)


class Left(FrozenModel):
    """A step whose effect would fully or partly remain after a failure, and the reason."""

    step: str
    why: str


class StepPreview(FrozenModel):
    """The dry run of one step.

    Attributes:
        step: Step ID.
        stage: Stage number, starting at 1.
        tool: Tool name.
        tool_class: The tool's role in a saga.
        does: The tool's description.
        arguments: A truncated summary of the arguments.
        needs: Steps that must finish first.
        undo: Name of the compensation activity. None if the step is read-only or irreversible.
        grade: The undo grade from the tool's conformance report.
        undo_within: How long after completion undo remains possible. None if unlimited.
        approvals: Number of approvers required.
        pre_approved: Whether the tool is pre-approved.
        is_checked: Whether a precondition check runs just before the call.
        otherwise: Descriptions of the fallbacks.
        undone: Up to 30 steps that a failure would undo, in undo order. Some may not have started by then.
        undone_count: Total number of such steps.
        left: Effects that would remain after a failure.
    """

    step: str
    stage: int
    tool: str
    tool_class: ToolClass
    does: str
    arguments: str
    needs: list[str]
    undo: str | None
    grade: CertifiedGrade | None
    undo_within: timedelta | None
    approvals: int
    pre_approved: bool
    is_checked: bool
    otherwise: list[str]
    undone: list[str]
    undone_count: int
    left: list[Left]


def format_step_preview(step: StepPreview) -> list[str]:
    """Format a step's dry run as lines of text."""
    output = [step.does, f"undo: {_format_undo(step)}"]
    if step.approvals:
        required = "two approvers required" if step.approvals > 1 else "required"
        output.append(f"approval: {'pre-approved' if step.pre_approved else required}")
    if step.is_checked:
        output.append("check: preconditions are verified just before the call")
    if step.needs:
        output.append(f"needs: {', '.join(step.needs)}")
    output += [f"on failure: {escape_control_characters(fallback)}" for fallback in step.otherwise]
    output.append(f"if it fails: {_format_steps_to_undo(step)}")
    for effect in step.left:
        remains = "may partly remain" if effect.why.endswith(_CAN_LEAVE_RESIDUE) else "remains"
        output.append(f"   and {effect.step} {remains}: {effect.why}")
    return output


def _format_undo(step: StepPreview) -> str:
    if step.tool_class is ToolClass.READ:
        return "not needed (read-only)"
    if step.undo is None or step.grade is None:
        return "none (irreversible)"
    window = f", within {step.undo_within}" if step.undo_within else ""
    return f"{step.undo} ({step.grade.value}{window})"


def _format_steps_to_undo(step: StepPreview) -> str:
    if not step.undone:
        return "nothing to undo"
    more = step.undone_count - len(step.undone)
    return f"undo {', '.join(step.undone)}{f' and {more} more' if more else ''}"


MAX_LISTED_UNDO_STEPS = 30
_MAX_ARGUMENT_SUMMARY_CHARS = 160


def preview(
    checked: Checked,
    tools: Iterable[AnyTool],
    *,
    pre_approved: Collection[str] = (),
    grade_of: GradeOf = unverified,
    done: Sequence[Step] = (),
) -> list[StepPreview]:
    """Describe a plan's steps in execution order, without running them or contacting external systems.

    Args:
        checked: The result of `check`.
        tools: The tool catalogue.
        pre_approved: Irreversible tools that may run without further approval.
        grade_of: Looks up a tool's undo grade.
        done: Steps already applied, when replanning.

    Raises:
        ValueError: The plan is invalid.
    """
    if checked.plan is None or checked.problems:
        raise ValueError("Cannot preview an invalid plan. Fix the errors in `checked.problems` first")
    dry_run = _PreviewBuilder([*done, *checked.plan.steps], checked.stages, tools, pre_approved, grade_of)
    return dry_run.preview_steps()


class _PreviewBuilder:
    def __init__(
        self,
        steps: Sequence[Step],
        stages: Sequence[Sequence[str]],
        tools: Iterable[AnyTool],
        pre_approved: Collection[str],
        grade_of: GradeOf,
    ) -> None:
        self._stages = stages
        self._tools = {tool.name: tool for tool in tools}
        self._pre_approved = pre_approved
        self._grade_of = grade_of
        self._by_id = {step.id: step for step in steps}
        self._needs = {step.id: get_dependencies(step) for step in steps}
        planned = [name for stage in stages for name in stage]
        done = self._by_id.keys() - set(planned)
        # Sets of steps are bitsets over this order, so that no step has to visit all the others.
        self._order = [*(name for name in self._by_id if name in done), *planned]
        self._positions = {name: position for position, name in enumerate(self._order)}
        self._undoable = to_bitset(self._positions[name] for name in self._order if self._can_undo(name))
        self._remaining_effects = {
            self._positions[name]: effect
            for name in self._order
            for effect in self._find_remaining_effects(name)
        }
        self._with_remaining_effect = to_bitset(self._remaining_effects)

    def preview_steps(self) -> list[StepPreview]:
        previews: list[StepPreview] = []
        blocked = self._find_blocked_steps()
        for number, stage in enumerate(self._stages, 1):
            for name in stage:
                reached = (2 << self._positions[stage[-1]]) - 1
                previews.append(self._preview_step(self._by_id[name], number, reached & ~blocked[name]))
        return previews

    def _find_blocked_steps(self) -> dict[str, int]:
        """Return each step with its transitive dependents. All other steps of its stage may finish before it fails."""
        blocked = {name: 1 << position for name, position in self._positions.items()}
        for name in reversed(self._order):
            for need in self._needs[name]:
                if need in blocked:
                    blocked[need] |= blocked[name]
        return blocked

    def _list_newest(self, steps: int) -> list[str]:
        names: list[str] = []
        while steps and len(names) < MAX_LISTED_UNDO_STEPS:
            position = steps.bit_length() - 1
            names.append(self._order[position])
            steps ^= 1 << position
        return names

    def _preview_step(self, step: Step, stage: int, started: int) -> StepPreview:
        tool = self._tools[step.tool]
        sensitive = find_sensitive_names(*(self._tools[name].request_type for _, name, _ in step.tries()))
        undone = started & self._undoable
        return StepPreview(
            step=step.id,
            stage=stage,
            tool=tool.name,
            tool_class=class_of(tool),
            does=tool.description,
            arguments=_summarize_arguments(step.arguments, sensitive),
            needs=self._needs[step.id],
            undo=get_activity_names(tool).get("compensate") if self._can_undo(step.id) else None,
            grade=self._grade_of(tool.name) if self._can_undo(step.id) else None,
            undo_within=tool.undo_within,
            approvals=count_step_approvers(step, tool, step.arguments),
            pre_approved=tool.name in self._pre_approved,
            is_checked=tool.check is not None,
            otherwise=[_format_fallback(fallback, sensitive) for fallback in step.on_failure],
            undone=self._list_newest(undone),
            undone_count=undone.bit_count(),
            left=[
                self._remaining_effects[position]
                for position in from_bitset(started & self._with_remaining_effect)
            ],
        )

    def _can_undo(self, name: str) -> bool:
        step = self._by_id[name]
        tool = self._tools[step.tool]
        return tool.is_reversible and not tool.stands(step.arguments)

    def _find_remaining_effects(self, name: str) -> Iterable[Left]:
        step = self._by_id[name]
        tool = self._tools[step.tool]
        if tool.stands(step.arguments):
            reason = f"{tool.name} is not undone with these arguments; an operator is notified"
            yield Left(step=name, why=reason)
        elif tool.loses(step.arguments):
            yield Left(step=name, why=f"{tool.name} permanently destroys data with these arguments")
        elif is_irreversible(tool):
            yield Left(step=name, why=f"{tool.name} cannot be undone; an operator must resolve it")
        elif tool.is_reversible and self._grade_of(tool.name) is CertifiedGrade.RESIDUE:
            yield Left(step=name, why=f"the undo of {tool.name} {_CAN_LEAVE_RESIDUE}")


def _format_fallback(alternative: object, sensitive: Collection[str]) -> str:
    if isinstance(alternative, Skip):
        return "skip the step"
    if isinstance(alternative, Retry):
        return f"retry with {_summarize_arguments(alternative.arguments, sensitive)}"
    tool = getattr(alternative, "tool", "?")
    arguments = getattr(alternative, "arguments", {})
    return f"use {tool} with {_summarize_arguments(arguments, sensitive)}"


def _summarize_arguments(arguments: Arguments, sensitive: Collection[str]) -> str:
    arguments = cast("Arguments", mask_fields(dict(arguments), sensitive))
    summary = ", ".join(f"{name}={_format_argument(value)}" for name, value in arguments.items())
    return truncate_text(summary, _MAX_ARGUMENT_SUMMARY_CHARS)


def _format_argument(value: object) -> str:
    if isinstance(value, str):
        return " ".join(value.split())
    return to_json(value).decode()


def validate_replan(
    steps: JsonValue, progress: PlanProgress, tools: Iterable[AnyTool], *, pre_approved: Collection[str]
) -> Checked:
    """Validate a replan's steps against the original plan's options and finished steps."""
    data: JsonValue = {**progress.frame.model_dump(mode="json"), "steps": steps}
    done = [executed.step for executed in progress.executed]
    tools = list(tools)
    checked = check(
        data, tools, pre_approved=None if progress.waits_for_approval else pre_approved, done=done
    )
    return check_repeats(checked, progress, tools)


def format_replan(
    checked: Checked, progress: PlanProgress, tools: Iterable[AnyTool], *, pre_approved: Collection[str]
) -> str:
    """Describe a valid replan for approvers: each step's full arguments and undo, then any warnings."""
    assert checked.plan is not None  # noqa: S101  (the caller validated the plan)
    arguments = {step.id: step.model_dump(mode="json", exclude_defaults=True) for step in checked.plan.steps}
    done = [executed.step for executed in progress.executed if not executed.skipped]
    output: list[str] = []
    for step in preview(checked, tools, pre_approved=pre_approved, done=done):
        output.append(f"{step.step}: {step.tool}")
        output += [f"  {line}" for line in _format_step_json(arguments[step.step])]
        output += [f"  {line}" for line in format_step_preview(step)]
    # The workflow adds the planner's warnings, which include the repeats.
    output += [f"Note: {warning}" for warning in checked.warnings if warning not in progress.told_repeats]
    return escape_control_characters("\n".join(output))


def _format_step_json(step: JsonValue) -> list[str]:
    """Format a step as JSON lines, omitting the ID and tool that its heading shows."""
    fields = step
    if isinstance(step, dict):
        fields = {name: value for name, value in step.items() if name not in ("id", "tool")}
    return json.dumps(fields, indent=2, ensure_ascii=False).splitlines()
