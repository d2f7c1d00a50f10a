"""Formats the results as Markdown tables."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence

from benchmarks.undo.faults import Fault
from benchmarks.undo.runner import Result
from benchmarks.undo.scoring import Verdict

WRONG = (Verdict.HALF, Verdict.FALSELY, Verdict.TWICE, Verdict.LOST, Verdict.HANGING)
"""Verdicts for a final state that is wrong or contradicts the report."""

Results = Mapping[str, Sequence[Result]]


def table(by_contestant: Results) -> str:
    """Tabulate the verdict counts per contestant."""
    lines = [["", *Verdict], ["---", *["---:"] * len(Verdict)]]
    for title, results in by_contestant.items():
        counts = Counter(result.judgement.verdict for result in results)
        lines.append([title, *(str(counts[verdict]) for verdict in Verdict)])
    return _lines(lines)


def by_fault(by_contestant: Results) -> str:
    """Tabulate the incorrect runs per fault."""
    lines = [["incorrect runs by fault", *by_contestant], ["---", *["---:"] * len(by_contestant)]]
    for fault in Fault:
        wrong = [
            sum(result.judgement.verdict in WRONG for result in results if result.run.fault is fault)
            for results in by_contestant.values()
        ]
        lines.append([fault, *map(str, wrong)])
    return _lines(lines)


def told(by_contestant: Results) -> str:
    """Return a line per incorrect or needlessly escalated run."""
    return "\n".join(
        f"{title}: {result.run.task.name}: {result.run.fault} (step {result.run.at + 1}): {result.judgement.verdict}: "
        f"{result.judgement.why}"
        for title, results in by_contestant.items()
        for result in results
        if result.judgement.verdict in (*WRONG, Verdict.NEEDLESSLY)
    )


def _lines(lines: list[list[str]]) -> str:
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)
