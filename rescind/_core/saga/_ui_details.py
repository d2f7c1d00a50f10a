"""The table of steps that the Temporal Web UI shows as the workflow's details, in Markdown.

Rendering issues no command, so the wording can change without a `Patch`. The exception is the line that `append_grades`
adds: it is stored in histories, and `read_grades` must still parse it.
"""

import contextvars
from collections.abc import Callable, Collection, Sequence

from pydantic_core import to_json
from temporalio.api.sdk.v1 import WorkflowMetadata

from rescind._core.contract._errors import truncate_text
from rescind._core.contract._models import Grade
from rescind._core.contract._sensitive import mask_fields
from rescind._core.contract._sentences import GRADES_PREFIX
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.protocol._formatting import (
    escape_markdown,
    fits_in_table_cell,
    format_approver_count,
    format_code_block,
    format_command,
    format_untracked_calls,
    table_row,
)
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._payloads import add_approval_reason
from rescind._core.protocol._pivot_advice import format_past_pivot
from rescind._core.protocol._report import (
    PendingApproval,
    Record,
    SagaReport,
    StepCounts,
    format_undone_result,
    has_no_outstanding_effect,
    to_step_report,
)
from rescind._core.protocol._states import RecordState
from rescind._core.protocol._status import HISTORICAL_NOTE, SagaStatus

_MAX_TABLE_ROWS = 30

_STATUSES_BY_LABEL = {status.label: status for status in SagaStatus}

_STATE_SYMBOLS = {
    RecordState.INTENDED: "…",
    RecordState.APPLIED: "✓",
    RecordState.ABSENT: "·",
    RecordState.IN_DOUBT: "?",
    RecordState.UNDOING: "↶",
    RecordState.UNDONE: "↶",
    RecordState.STUCK: "✗",
    RecordState.RESOLVED: "✓",
}


def needs_operator(record: Record, pivot: str | None) -> bool:
    """Return whether a step has failed and waits for a decision, or is unresolved or pending past the `pivot`.

    This is not only for the table: `SagaContext.build_report` derives the report's status from it.
    """
    awaits_confirmation = record.is_pending and record.stands
    if pivot and (record.state.is_unresolved or awaits_confirmation):
        return True
    return record.waits is not None and record.settled


def render_step_table(
    headline: str,
    records: Sequence[Record],
    unlisted: StepCounts,
    *,
    key: str = "",
    grades: Collection[Grade] = (),
    pivot: str | None = None,
    saga: str = "",
) -> list[str]:
    """Render a headline and the newest steps as Markdown lines. Other steps are only counted.

    Args:
        headline: What the saga is doing. It is replaced if a listed step waits for approval or needs an operator.
        records: This run's steps, oldest first.
        unlisted: The counts of the steps that have no record in this run.
        key: The saga's key, if it has one.
        grades: The grades that qualify the headline, if that is the label of a status.
        pivot: The pivot step, if the saga is past it.
        saga: The saga's ID, for the command that the table suggests.
    """
    listed = records[-_MAX_TABLE_ROWS:]
    # A step waits for approval before it begins. One that waits although it is settled has failed.
    waiting = [record.step for record in listed if record.waits and not record.settled]
    undecided = [record for record in listed if needs_operator(record, pivot)]
    if undecided:
        headline = f"{SagaStatus.NEEDS_A_PERSON.label}: {', '.join(record.step for record in undecided)}"
    elif waiting:
        headline = f"{SagaStatus.WAITS_FOR_APPROVAL.describe(grades)}: {', '.join(waiting)}"
    elif status := _STATUSES_BY_LABEL.get(headline):
        headline = status.describe(grades)
    is_stalled = headline.startswith(SagaStatus.STALLED.label)
    if pivot:
        headline += f", {format_past_pivot(pivot)}"
    if key:
        headline = f"saga {key}: {headline}"
    lines = [f"**{escape_markdown(headline)}**", ""]
    steps = unlisted.steps + len(records)
    if steps > len(listed):
        outstanding = unlisted.standing + sum(not has_no_outstanding_effect(record) for record in records)
        lines += [f"{steps} steps, {outstanding} in effect; the newest {len(listed)}:", ""]
    lines += ["| step | state | details |", "|---|---|---|"]
    lines += [_render_step_row(record) for record in listed]
    for record in listed:
        if record.waits and not record.settled:
            qualified_step = f"{key}~{record.step}" if key else record.step
            lines += _render_approval_request(record, record.waits, qualified_step)
    if undecided or (pivot and is_stalled):
        lead = "Nothing is undone automatically" if pivot else "The saga waits before it rolls back"
        lines += ["", f"{lead}. This command lists each way to proceed:"]
        lines += format_code_block(format_command("rescind", "show", saga))
    return lines


def append_untracked_calls(table: list[str], calls: Sequence[str]) -> list[str]:
    """Add a line for the calls that have no undo, which the table of steps does not show."""
    return [*table, "", escape_markdown(format_untracked_calls(calls))] if calls else table


def append_deferred_calls(table: list[str], calls: Sequence[str]) -> list[str]:
    """Add a line for the calls that wait for the commit, which are not steps yet."""
    line = truncate_text(f"Queued for the commit ({len(calls)}): {'; '.join(calls)}", 1_000)
    return [*table, "", escape_markdown(line)] if calls else table


def append_grades(table: list[str], grades: Collection[Grade]) -> list[str]:
    """Add a last line to a seal's table, which is all that the history keeps of a local seal."""
    return [*table, "", GRADES_PREFIX + ", ".join(grades)] if grades else table


def render_ended_sagas(reports: Sequence[SagaReport], total: int) -> str:
    """Render one row for each of a run's last keyed sagas, newest first."""
    lines = [
        f"**ended sagas: the last {len(reports)} of {total}**",
        "",
        "| saga | status | details |",
        "|---|---|---|",
    ]
    for report in reversed(reports):
        details = report.error or f"{report.tally.steps} steps"
        details += "".join(
            f". {step.step}: {format_undone_result(step.undone_by)}"
            for step in report.steps
            if step.undone_by
        )
        if report.beside:
            details += f". {format_untracked_calls(report.beside)}"
        status = report.status.describe(report.grades)
        lines.append(table_row((parse_saga_id(report.saga).key, status, details)))
    return "\n".join(lines)


def _render_approval_request(record: Record, pending: PendingApproval, step: str) -> list[str]:
    shown = add_approval_reason(record.request, record.approval_reason)
    request = mask_fields(shown, record.reversal.sensitive if record.reversal else ())
    fields = request.items() if isinstance(request, dict) else [("request", request)]
    values = [
        (name, value if isinstance(value, str) else to_json(value).decode())
        for name, value in list(fields)[:_MAX_TABLE_ROWS]
    ]
    undo = "can be undone" if record.reversal and record.reversal.compensate else "can't be undone"
    approved_by = f"{'; '.join(pending.given) or 'none yet'}; needs {format_approver_count(pending.people)}"
    facts = [
        ("tool", f"{format_tool_name(record.tool)} (risk {pending.risk}, {undo})"),
        *((name, text) for name, text in values if fits_in_table_cell(text)),
        ("approved by", approved_by),
        ("until", f"{pending.until:%Y-%m-%d %H:%M:%S} UTC"),
        ("digest", pending.digest),
    ]
    example = to_json({"step": step, "who": "your name", "note": "why"}).decode()
    lines = ["", f"**{escape_markdown(record.step)} waits for approval**", "", "| | |", "|---|---|"]
    lines += [table_row(fact) for fact in facts]
    for name, text in values:
        if not fits_in_table_cell(text):  # approvers must see all of it
            lines += ["", f"{escape_markdown(name)}:", *format_code_block(text)]
    return [
        *lines,
        "",
        f"Send the Update `approve` or `reject` with `{example}`, if the workflow is still running.",
    ]


def _render_step_row(record: Record) -> str:
    state = record.state.describe(record.restoration.grade if record.restoration else None)
    note = _format_step_note(record)
    details = f"{record.summary}; {note}" if note else record.summary
    return table_row((f"{_STATE_SYMBOLS[record.state]} {record.step}", state, details))


def _format_step_note(record: Record) -> str:
    """Return the most important remark about a step, or an empty string."""
    if record.waits:
        return f"waits for an operator: {record.error}" if record.settled else "waits for approval"
    step = to_step_report(record, unwound=False)
    detail = record.restoration.detail if record.restoration else None
    # Once a step is settled, what its undo has reported takes precedence over an earlier error.
    has_final_detail = bool(detail) and record.settled
    has_failed = record.state is not RecordState.APPLIED and not has_final_detail
    if step.error and (has_failed or step.has_possible_duplicate):
        return step.error
    if detail:
        return detail
    if not record.changed and not record.is_saga:
        return "changed nothing"
    return "recovered by lookup" if record.recovered else format_undone_result(record.undone_by)


class LazyStepTable:
    """Renders the step table on demand for the Web UI's query. `render` is None until there is a table."""

    def __init__(self) -> None:
        self.render: Callable[[], str] | None = None

    def add_to(self, metadata: WorkflowMetadata, keyed_sagas: str) -> None:
        """Append the table and the rendered keyed sagas to the details that the workflow has set itself."""
        table = self.render() if self.render else ""
        note = HISTORICAL_NOTE if table or keyed_sagas else ""
        sections = (metadata.current_details, table, keyed_sagas, note)
        metadata.current_details = "\n\n".join(filter(None, sections))


current_live_details: contextvars.ContextVar[LazyStepTable | None] = contextvars.ContextVar(
    "rescind_live_details", default=None
)
"""Set by the interceptor for the run method and for signal and Update handlers."""
