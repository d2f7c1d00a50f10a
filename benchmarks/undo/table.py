"""Formats the results as Markdown tables with one column per contestant."""

from collections.abc import Collection, Mapping, Sequence

from benchmarks.undo.line_count import LineCount
from benchmarks.undo.runner import RunResult
from benchmarks.undo.scenarios import TERMINATION_FAULTS, Fault
from benchmarks.undo.scoring import Verdict

Results = Mapping[str, Sequence[RunResult]]

AVOIDABLE_VERDICTS = (
    Verdict.UNVERIFIED_ALERTED,
    Verdict.RESIDUE_MISREPORTED,
    Verdict.UNDONE_NEEDLESSLY,
    Verdict.STOP_IGNORED,
    Verdict.ESCALATED_NEEDLESSLY,
)
"""Verdicts that are not wrong, but that a better system would avoid."""


def format_tables(results: Results, line_counts: Mapping[str, LineCount]) -> str:
    """Return the verdicts and the wrong runs per fault, and then the verdicts after termination."""
    faults = [fault for fault in Fault if fault not in TERMINATION_FAULTS]
    lines = ["lines of saga and recovery code", *(line_counts[title].saga for title in results)]
    termination: list[Sequence[object]] = [
        *(row for row in _count_verdicts(results, TERMINATION_FAULTS) if any(row[1:])),
        *_count_wrong_runs(results, TERMINATION_FAULTS, prefix="wrong when "),
        ["additional lines of code", *(line_counts[title].termination for title in results)],
    ]
    tables: dict[str, Sequence[Sequence[object]]] = {
        "Verdict": [*_count_verdicts(results, faults), lines],
        "Wrong runs when": _count_wrong_runs(results, faults),
        "After termination": termination,
    }
    return "\n\n".join(_format_table([corner, *results], rows) for corner, rows in tables.items())


def format_bad_runs(title: str, results: Sequence[RunResult]) -> str:
    """Return a line for each run whose verdict is wrong or avoidable."""
    return "\n".join(
        f"{title}: {result.run.task.name}: {result.run.fault} (step {result.run.fault_step + 1}): "
        f"{result.judgement.verdict}: {result.judgement.reason}"
        for result in results
        if result.judgement.verdict.is_wrong or result.judgement.verdict in AVOIDABLE_VERDICTS
    )


def _list_verdicts(results: Results, faults: Collection[Fault]) -> list[list[Verdict]]:
    return [[run.judgement.verdict for run in runs if run.run.fault in faults] for runs in results.values()]


def _count_verdicts(results: Results, faults: Collection[Fault]) -> list[list[str | int]]:
    columns = _list_verdicts(results, faults)
    return [[verdict, *(column.count(verdict) for column in columns)] for verdict in Verdict]


def _count_wrong_runs(results: Results, faults: Collection[Fault], prefix: str = "") -> list[list[str | int]]:
    rows = list[list[str | int]]()
    for fault in faults:
        columns = _list_verdicts(results, [fault])
        wrong = (sum(verdict.is_wrong for verdict in column) for column in columns)
        rows.append([f"{prefix}{fault} ({len(columns[0])} runs)", *wrong])
    return rows


def _format_table(header: Sequence[str], rows: Sequence[Sequence[object]]) -> str:
    rule = ["---", *["---:"] * (len(header) - 1)]
    return "\n".join(f"| {' | '.join(map(str, row))} |" for row in (header, rule, *rows))
