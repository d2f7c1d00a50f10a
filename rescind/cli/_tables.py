"""A saga's report as a person reads it in a terminal."""

from collections.abc import Mapping, Sequence

from rich.box import SIMPLE_HEAD
from rich.console import Group, RenderableType
from rich.table import Table

from rescind.cli._ledger import needs_person
from rescind.cli._terminal import Text
from rescind.ledger import SagaSummary
from rescind.protocol._report import Outcome, SagaReport, StepReport
from rescind.protocol._search_attributes import Shown
from rescind.protocol._states import RecordState, SagaState
from rescind.protocol._system_workflows import why_undone
from rescind.recovery._claim_activity import in_time
from rescind.recovery._preview_workflow import Preview, UndoPreview

_STYLES = {"high": "yellow", "critical": "bold red"}


def foreseen(preview: Preview, *, part: bool) -> RenderableType:
    """The steps in the order in which they would be undone, and what would be left.

    Args:
        preview: What was foreseen.
        part: Whether only a part of the saga would be undone.
    """
    undone, of_all = len([step for step in preview.steps if not step.left]), len(preview.steps)
    count = "1 step" if undone == of_all == 1 else f"{undone} steps"
    count = count if undone == of_all else f"{undone} of {of_all} steps"
    table = Table(box=SIMPLE_HEAD, padding=(0, 1), show_edge=False)
    for name in ("step", "state", "risk", "can be undone"):
        table.add_column(name, no_wrap=True)
    table.add_column("what", overflow="fold")
    for step in preview.steps:
        table.add_row(
            Text(step.step),
            step.state.value.replace("_", " "),
            Text(step.risk or "?", _STYLES.get(step.risk or "", "")),
            _window(step),
            _what(step),
        )
    parts: list[RenderableType] = [Text(f"Its undo takes back {count}, in this order:", "bold"), table]
    if part and preview.untouched:
        parts.append(Text(f"Left alone: {', '.join(preview.untouched)}.", "dim"))
    if preview.takes_agreement:
        parts.append(
            Text("It waits until a second person agrees: what is critical is undone by nobody alone.", "bold")
        )
    left = [step for step in preview.steps if step.left]
    if left:
        parts += [Text(""), Text("Would be left in the world:", "bold red")]
        parts += [Text(f"  {step.step}: {step.left}") for step in left]
    return Group(*parts)


def already_undone(report: SagaReport, step: str | None) -> RenderableType:
    """That there is nothing to do, and what became of the saga."""
    if step is not None:
        return Text(
            f"Nothing of {step} stands: it is undone already, or took no effect. Nothing was touched."
        )
    words = "Nothing of it stands: it is undone already, or changed nothing. Nothing was touched."
    if report.outcome is Outcome.LEFT:
        words = "It is closed already, with something left standing by a person's word. Nothing was touched."
    return Group(Text(words), Text(""), ending(report))


def _window(step: UndoPreview) -> Text:
    if step.left and not step.undo:
        return Text("never", "red")
    if step.window_left is None:
        return Text("at any time", "dim")
    if step.window_left < 0:
        return Text(f"no more, for {in_time(-step.window_left)}", "red")
    return Text(f"for {in_time(step.window_left)} more")


def _what(step: UndoPreview) -> Text:
    text = Text(step.summary)
    if step.undo:
        text.append(f"\n{step.undo}", "dim")
    if step.found:
        text.append(f"\nnow: {step.found}", "red" if step.conflict else "dim")
    return text


_MARKS: Mapping[RecordState, tuple[str, str]] = {
    RecordState.INTENDED: ("…", "yellow"),
    RecordState.APPLIED: ("✓", "green"),
    RecordState.ABSENT: ("·", "dim"),
    RecordState.IN_DOUBT: ("?", "red"),
    RecordState.UNDOING: ("↶", "yellow"),
    RecordState.UNDONE: ("↶", "cyan"),
    RecordState.STUCK: ("✗", "red"),
    RecordState.RESOLVED: ("✓", "cyan"),
}


HEADLINES: Mapping[Outcome, tuple[str, str]] = {
    Outcome.RUNNING: ("running", "yellow"),
    Outcome.COMPLETED: ("done: every step stands", "green"),
    Outcome.UNDONE: ("undone: every step that took effect was taken back", "cyan"),
    Outcome.CANCELED: ("cancelled: every step that took effect was taken back", "cyan"),
    Outcome.INCOMPLETE: ("NOT CLEAN: something needs a person", "bold red"),
    Outcome.LEFT: ("NOT CLEAN: closed, and something was left standing by a person's word", "bold red"),
}


def steps_table(report: SagaReport, remarks: Mapping[str, str] | None = None) -> RenderableType:
    """One row for each step, with what went wrong or was restored below what it does.

    Args:
        report: The report.
        remarks: More about a step that is under way, by its name.
    """
    table = Table(box=SIMPLE_HEAD, padding=(0, 1), show_edge=False)
    table.add_column("")
    table.add_column("step", no_wrap=True)
    table.add_column("state", no_wrap=True)
    table.add_column("what", overflow="fold")
    for step in report.steps:
        mark, style = _MARKS[step.state]
        table.add_row(
            Text(mark, style),
            Text(step.step),
            Text(state(step), style),
            _what_tables(step, (remarks or {}).get(step.step)),
        )
    if report.counts is None:
        return table if report.steps else Text("  no step has begun", "dim")
    counts = report.counts
    words = f"  {counts.steps} steps, {counts.standing} standing, {counts.undone} undone; {len(report.steps)} of them:"
    return Group(Text(words, "dim"), table)


def state(step: StepReport) -> str:
    """A step's state, and how well it was restored."""
    name = step.state.value.replace("_", " ")
    return f"{name}: {step.restoration.grade.value}" if step.restoration else name


def note(step: StepReport) -> str:
    """What there is to say about a step beside its state; mostly nothing."""
    if step.waits:
        given, people = len(step.waits.given), step.waits.people
        how_many = f" by {people} people ({given} have)" if people > 1 else ""
        return f"waits for approval{how_many} until {step.waits.until.astimezone():%Y-%m-%d %H:%M}"
    if step.state is RecordState.RESOLVED and step.restoration and step.restoration.detail:
        return step.restoration.detail
    if step.error and step.state is not RecordState.APPLIED:
        return step.error
    if step.restoration and step.restoration.detail:
        return step.restoration.detail
    if not step.changed:
        return "changed nothing"
    return "recovered by lookup" if step.recovered_by_lookup else ""


def line(step: StepReport, remark: str | None = None) -> str:
    """A step in one line, for output that is no terminal."""
    words = f"{_MARKS[step.state][0]} {step.step:<20} {state(step):<16} {step.summary}"
    more = remark or note(step)
    return f"{words} ({more})" if more else words


def ending(report: SagaReport) -> RenderableType:
    """The whole report: the headline, the first error, every step, and what is left."""
    words, style = HEADLINES[report.outcome]
    if report.outcome is Outcome.COMPLETED and any(step.state is RecordState.UNDONE for step in report.steps):
        words = "done, and partly undone since: the other steps stand"
    parts: list[RenderableType] = [Text(words, style)]
    if report.error and report.outcome is not Outcome.CANCELED:
        parts.append(Text(why_undone(report.failed_at, report.error)))
    parts += [Text(""), steps_table(report)]
    if report.left:
        parts += [Text(""), Text("Left in the world, or nobody knows:", "bold red")]
        parts += [
            Text(f"  {step.step}: {step.summary} is {state(step)}: {note(step) or 'no reason known'}")
            for step in report.left
        ]
    if report.beside and report.outcome in _UNDOING:
        parts += [
            Text(""),
            Text("Ran in the saga's block, and has no undo here:", "yellow"),
            Text(f"  {', '.join(report.beside)}"),
        ]
    return Group(*parts)


_UNDOING = frozenset({Outcome.UNDONE, Outcome.CANCELED, Outcome.INCOMPLETE, Outcome.LEFT})


def sagas_table(sagas: Sequence[tuple[str, str, SagaSummary]]) -> RenderableType:
    """Sagas by what names them and what they are, newest first.

    No column is cut to the terminal's width: ids are last and whole, to be copied.
    """
    rows = [
        (
            f"{saga.started.astimezone():%Y-%m-%d %H:%M:%S}",
            is_now,
            str(saga.effects),
            str(saga.standing),
            named,
        )
        for named, is_now, saga in sagas
    ]
    widths = [max(map(len, column)) for column in zip(_COLUMNS, *rows, strict=True)]
    lines = (Text(_in_columns(row, widths), "red" if row[1] in _WRONG else "") for row in rows)
    return Group(Text(_in_columns(_COLUMNS, widths), "bold"), *lines)


_COLUMNS = ("started", "state", "steps", "standing", "saga")


def _in_columns(row: Sequence[str], widths: Sequence[int]) -> str:
    started, state, steps, standing, _ = widths
    return f"{row[0]:{started}}  {row[1]:{state}}  {row[2]:>{steps}}  {row[3]:>{standing}}  {row[4]}"


_IN_WORDS: Mapping[SagaState, str] = {
    SagaState.OPEN: "running",
    SagaState.SEALED: "done",
    SagaState.COMMITTED: "done",
    SagaState.UNWINDING: "being undone",
    SagaState.CLOSED: Shown.UNDONE,
}


_CLOSED_UNCLEAN = "closed, not clean"


_WRONG = (Shown.NEEDS_PERSON, _CLOSED_UNCLEAN)


def in_words(saga: SagaSummary) -> str:
    """What a saga is, in the words of the report and of the Web UI's list; `--json` has the ledger's."""
    if needs_person(saga):
        return Shown.NEEDS_PERSON
    return _CLOSED_UNCLEAN if saga.left_standing else _IN_WORDS[saga.state]


def _what_tables(step: StepReport, remark: str | None) -> Text:
    text = Text(step.summary)
    if more := remark or note(step):
        text.append(f"\n{more}", "red" if step.error and not step.restoration else "dim")
    return text
