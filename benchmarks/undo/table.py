"""Formats the results as Markdown tables."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

from benchmarks.undo.faults import Fault
from benchmarks.undo.runner import RunResult
from benchmarks.undo.scoring import Verdict

INCORRECT_VERDICTS = (
    Verdict.HALF_DONE,
    Verdict.FALSELY_CLEAN,
    Verdict.DUPLICATED,
    Verdict.LOST_UPDATE,
    Verdict.HANGING,
)
"""Verdicts for a final state that is wrong or contradicts the report."""

Results = Mapping[str, Sequence[RunResult]]


def format_verdict_table(by_contestant: Results) -> str:
    """Tabulate the verdict counts per contestant."""
    lines = [["", *Verdict], ["---", *["---:"] * len(Verdict)]]
    for title, results in by_contestant.items():
        counts = Counter(result.judgement.verdict for result in results)
        lines.append([title, *(str(counts[verdict]) for verdict in Verdict)])
    return _format_rows(lines)


def format_fault_table(by_contestant: Results) -> str:
    """Tabulate the incorrect runs per fault."""
    lines = [["incorrect runs by fault", *by_contestant], ["---", *["---:"] * len(by_contestant)]]
    for fault in Fault:
        wrong = [
            sum(
                result.judgement.verdict in INCORRECT_VERDICTS
                for result in results
                if result.run.fault is fault
            )
            for results in by_contestant.values()
        ]
        lines.append([fault, *map(str, wrong)])
    return _format_rows(lines)


def format_bad_runs(by_contestant: Results) -> str:
    """Return a line per incorrect or needlessly escalated run."""
    return "\n".join(
        f"{title}: {result.run.task.name}: {result.run.fault} (step {result.run.fault_step + 1}): "
        f"{result.judgement.verdict}: {result.judgement.reason}"
        for title, results in by_contestant.items()
        for result in results
        if result.judgement.verdict in (*INCORRECT_VERDICTS, Verdict.ESCALATED_NEEDLESSLY)
    )


def _format_rows(lines: list[list[str]]) -> str:
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)
