"""Renders saga reports, saga lists and undo previews for the terminal."""

from collections.abc import Mapping
from datetime import UTC

from rich.console import Group, RenderableType
from rich.segment import Segment, Segments

from rescind._core.contract._models import Grade
from rescind._core.contract._stored_texts import is_wait_message
from rescind._core.ledger._operator_calls import OpenEffect, OpenSaga
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._views import SagaView
from rescind._core.protocol._formatting import escape_control_characters, quote_text
from rescind._core.protocol._report import Outcome, SagaReport, StepReport
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._status import SagaStatus
from rescind._core.protocol._system_workflows import format_undo_reason
from rescind._core.reconciliation._advice import advise_on_step
from rescind._core.recovery._preview_workflow import SagaUndoPreview, StepUndoPreview
from rescind._operator._formatting import (
    UNDO_CAVEAT,
    format_headline,
    format_step_note,
    format_step_state,
    format_undo_heading,
    format_undo_window,
)
from rescind._operator._unresolved import get_step_name
from rescind.cli._terminal import DetailsTable, Facts, Text

_RISK_STYLES = {"high": "yellow", "critical": "bold red"}


def render_undo_preview(preview: SagaUndoPreview, *, is_partial: bool) -> RenderableType:
    """Render the steps in undo order, followed by the effects that would remain."""
    table = DetailsTable("step", "state", "risk", "can be undone", "details")
    for step in preview.steps:
        table.add_row(
            Text(step.step),
            # An undo includes a resolved step only if it is disputed.
            "disputed" if step.state is RecordState.RESOLVED else step.state.describe(),
            Text(step.risk or "?", _RISK_STYLES.get(step.risk or "", "")),
            _render_undo_window(step),
            _render_preview_details(step),
        )
    parts: list[RenderableType] = [Text(format_undo_heading(preview), "bold"), table, Text(UNDO_CAVEAT)]
    if is_partial and preview.untouched:
        parts.append(Text(f"Not affected: {', '.join(preview.untouched)}.", "dim"))
    if preview.untracked_calls:
        parts.append(
            Text(
                f"Undeclared calls, which would not be undone: {', '.join(preview.untracked_calls)}.",
                "yellow",
            )
        )
    if preview.warning:
        parts.append(Text(f"Warning: {preview.warning}.", "bold red"))
    if preview.needs_approval:
        parts.append(Text("Undoing a critical step requires approval from a second operator.", "bold"))
    left = [step for step in preview.steps if step.left]
    if left:
        parts += [Text(""), Text("Would remain applied:", "bold red")]
        parts += [Text(f"  {step.step}: {step.left}") for step in left]
    return Group(*parts)


def render_nothing_to_undo(report: SagaReport, step: str | None) -> RenderableType:
    """Render the message for a saga or step that has nothing left to undo."""
    message = f"Nothing to undo: {step or 'the saga'} is already undone or had no effect."
    if step is not None:
        return Text(message)
    if report.outcome is Outcome.LEFT:
        message = "Nothing to undo: the saga is closed, and its remaining effects were left in place."
    return Group(Text(message), Text(""), render_report(report))


def _render_undo_window(step: StepUndoPreview) -> Text:
    is_over = (step.left and not step.undo) or (step.window_left or 0) < 0
    if is_over:
        return Text(format_undo_window(step), "red")
    return Text(format_undo_window(step), "dim" if step.window_left is None else "")


def _render_preview_details(step: StepUndoPreview) -> Text:
    text = Text(step.summary)
    if step.undo:
        text.append(f"\n{step.undo}", "dim")
    if step.found:
        text.append(f"\nnow: {step.found}", "red" if step.conflict else "dim")
    elif not step.left:
        text.append("\nnow: not checked", "dim")
    return text


_STATE_SYMBOLS: Mapping[RecordState, tuple[str, str]] = {
    RecordState.INTENDED: ("…", "yellow"),
    RecordState.APPLIED: ("✓", "green"),
    RecordState.ABSENT: ("·", "dim"),
    RecordState.IN_DOUBT: ("?", "red"),
    RecordState.UNDOING: ("↶", "yellow"),
    RecordState.UNDONE: ("↶", "cyan"),
    RecordState.STUCK: ("✗", "red"),
    RecordState.RESOLVED: ("✓", "cyan"),
}


def _get_symbol(step: StepReport) -> tuple[str, str]:
    if step.is_disputed:
        return _STATE_SYMBOLS[RecordState.STUCK]
    if step.state is RecordState.RESOLVED and step.restoration and step.restoration.grade is Grade.RESIDUE:
        return "!", "yellow"
    return _STATE_SYMBOLS[step.state]


def render_steps(
    report: SagaReport, remarks: Mapping[str, str] | None = None, causes: Mapping[str, str] | None = None
) -> RenderableType:
    """Render one row per step. `remarks` maps the names of running steps to progress notes.

    `causes` replace the states of steps that have failed past the pivot, so that a pending payment is not ticked.
    """
    causes = causes or {}
    table = DetailsTable("", "step", "state", "details")
    for step in report.steps:
        mark, style = _STATE_SYMBOLS[RecordState.STUCK] if step.step in causes else _get_symbol(step)
        details = _render_step_details(step, (remarks or {}).get(step.step))
        table.add_row(
            Text(mark, style),
            Text(step.step),
            Text(causes.get(step.step) or format_step_state(step), style),
            details,
        )
    if report.counts is None:
        return table if report.steps else Text("  no steps have started", "dim")
    counts = report.counts
    totals = f"{counts.steps} steps, {counts.standing} in effect, {counts.undone} undone"
    return Group(Text(f"  {totals}; showing {len(report.steps)}:", "dim"), table)


def format_step_line(step: StepReport, remark: str | None = None) -> str:
    """Format a step as one line, for non-terminal output."""
    message = f"{_get_symbol(step)[0]} {step.step:<20} {format_step_state(step):<16} {step.summary}"
    detail = remark or format_step_note(step)
    return f"{message} ({detail})" if detail else message


def _get_status_style(status: SagaStatus) -> str:
    if status.is_alarming:
        return "bold red"
    if status.is_in_progress:
        return "yellow"
    return "green" if status is SagaStatus.DONE else "cyan"


def format_attempts_by_step(view: SagaView) -> dict[str, str]:
    """Return the number of attempts and the last error of each step whose call or undo is being retried."""
    remarks: dict[str, str] = {}
    for effect in view.effects:
        is_undo = effect.state is RecordState.UNDOING
        is_call = effect.state is RecordState.INTENDED and not effect.fenced
        count = effect.undo_try if is_undo else effect.attempt
        if not (is_undo or is_call):
            continue
        step = effect.key.removeprefix(f"{strip_namespace(view.id)}/")
        if is_wait_message(effect.error):
            remarks[step] = f"waiting: {effect.error}"
        elif effect.error or count > 1:
            attempts = f"{count} {'undo ' if is_undo else ''}attempt{'' if count == 1 else 's'} so far"
            remarks[step] = f"{attempts}; last error: {effect.error or 'none was reported'}"
    return remarks


def quote_report(report: SagaReport) -> SagaReport:
    """Return the report with its steps' arguments, errors and notes quoted for display."""

    def quote_step(step: StepReport) -> StepReport:
        undo = step.restoration
        undo = undo and undo.model_copy(update={"detail": undo.detail and quote_text(undo.detail)})
        error = step.error and quote_text(step.error)
        return step.model_copy(
            update={"summary": quote_text(step.summary), "error": error, "restoration": undo}
        )

    return report.model_copy(update={"steps": [*map(quote_step, report.steps)]})


def render_report(
    report: SagaReport,
    remarks: Mapping[str, str] | None = None,
    unresolved: OpenSaga | None = None,
    command: str = "rescind",
) -> RenderableType:
    """Render the headline, the error, the steps and the remaining effects. Print it with `crop=False`.

    See `render_steps` for `remarks`. With `unresolved`, such steps have the cause and action that their alert has.
    """
    report = quote_report(report)
    parts: list[RenderableType] = [Text(format_headline(report), _get_status_style(report.status))]
    if report.error and report.outcome is not Outcome.CANCELED:
        parts.append(Text(format_undo_reason(report.failed_at, report.error)))
    left = [] if report.status is SagaStatus.BEING_UNDONE else report.left
    effects = (
        {get_step_name(unresolved, effect): effect for effect in unresolved.effects} if unresolved else {}
    )
    left = [
        step
        for step in report.steps
        if step.state.is_unresolved or step.is_disputed or step in left or step.step in effects
    ]
    causes = {name: each.guidance.label for name, each in effects.items() if each.has_failed}
    parts += [
        Text(""),
        render_steps(report, {**(remarks or {}), **{step.step: "" for step in left}}, causes),
    ]
    if left:
        parts += [
            Text(""),
            Text(
                "Waiting for an operator:"
                if report.pivot or causes
                else "Still applied, or outcome unknown:",
                "bold red",
            ),
        ]
    for step in left:
        effect = effects.get(step.step)
        advice = advise_on_step(unresolved, effect) if unresolved and effect else None
        cause = advice.cause if advice else format_step_state(step)
        if effect and effect.waits_until:
            cause += f", expires {effect.waits_until.astimezone(UTC):%Y-%m-%d %H:%M} UTC"
        parts += [
            Text(f"- {step.step}: {cause}", "bold"),
            Facts(_list_remains(step, effect, advice.action if advice else None)),
        ]
        if unresolved and effect:
            parts.append(render_options(unresolved, effect, command))
    if report.beside and report.outcome in _ROLLBACK_OUTCOMES:
        untracked_heading = Text(
            "Undeclared calls:" if report.pivot else "Undeclared calls (not undone):", "yellow"
        )
        parts += [Text(""), untracked_heading, Text(f"  {', '.join(report.beside)}")]
        if not report.pivot:
            parts.append(Text("If one of them changed something, undo it by hand, and make it a step."))
    return Group(*parts)


def render_options(saga: OpenSaga, effect: OpenEffect, command: str) -> RenderableType:
    """Render the ways to proceed with a step that `has_options`. Print them with `crop=False`."""
    parts: list[RenderableType] = []
    for option in advise_on_step(saga, effect, command).options:
        parts += [
            Facts([(option.verb, f"{option.text}:")]),
            Segments([Segment(escape_control_characters(f"      {option.command}\n"))]),
        ]
    return Group(*parts)


def _list_remains(
    step: StepReport, unresolved: OpenEffect | None, action: str | None
) -> list[tuple[str, str]]:
    """A report from a workflow lacks `remains`, and does not say which of its results' fields are sensitive."""
    remains = step.remains or (unresolved.remains if unresolved else None)  # a failed step has left nothing
    facts = dict(remains.list_facts() if remains else ()) | {"call": step.summary}
    if "error" not in facts or step.state is RecordState.RESOLVED:
        facts.pop("error", None)
        facts["error" if step.error and not step.restoration else "note"] = format_step_note(step)
    if action:
        facts["action"] = action  # it names the holder
    elif step.hold:
        facts["hold"] = step.hold.text
    return [(label, text) for label, text in facts.items() if text]


_ROLLBACK_OUTCOMES = frozenset({Outcome.UNDONE, Outcome.CANCELED, Outcome.INCOMPLETE, Outcome.LEFT})


def _render_step_details(step: StepReport, remark: str | None) -> Text:
    text = Text(step.summary)
    if detail := format_step_note(step) if remark is None else remark:
        text.append(f"\n{detail}", "red" if step.error and not step.restoration else "dim")
    return text
