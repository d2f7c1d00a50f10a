"""Judges a run by the provider's books, the caller's outcome and the alerts. It reads no report and no ledger."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, get_args

from tests.system.applications.program import Books, Declarations, load_program

Verdict = Literal["right", "right, alerted", "wrong, alerted", "blind repeat", "wrong", "hangs"]


class Case(NamedTuple):
    """A story of a program in which one request meets a fault, or none does."""

    program: str
    story: str
    request: str | None = None
    fault: str | None = None


@dataclass
class Run:
    """What the provider, the caller and the operators saw of one workflow."""

    case: Case
    order: str
    outcome: str
    requests: Sequence[str]
    books: Books
    """As they were once the caller had its outcome and any late request had arrived."""
    has_later_writes: bool = False
    alerts: Sequence[str] = field(default_factory=list)

    @property
    def has_completed(self) -> bool:
        return self.outcome == "COMPLETED"

    @property
    def has_right_books(self) -> bool:
        program = load_program(self.case.program)
        may_complete = program.stories[self.case.story].completes
        return (may_complete or not self.has_completed) and program.is_right(self.books, self.has_completed)

    @property
    def counts(self) -> dict[str, int]:
        return {collection: len(entries) for collection, entries in self.books.items()}

    @property
    def has_blind_repeat(self) -> bool:
        """Whether the write that met the fault was booked twice, in a run that never read from the provider."""
        is_doubled = self.case.request is not None and self.counts.get(self.case.request.split()[1], 0) > 1
        return is_doubled and not any(name.startswith("GET") for name in self.requests)

    def __repr__(self) -> str:
        return f"{self.order} {self.outcome} {self.counts}, {len(self.alerts)} alerts"


@dataclass(frozen=True)
class Comparison:
    """One case on the three systems. A system that never makes the case's request has its fault-free run here."""

    case: Case
    declarations: Declarations
    by_hand: Run
    released: Run
    current: Run

    def judge(self, run: Run) -> Verdict:
        if run.alerts:
            return "right, alerted" if run.has_right_books else "wrong, alerted"
        if run.outcome == "RUNNING":
            return "hangs"
        if run.outcome == "UndoIncomplete" or run.has_later_writes:  # that error promises an alert
            return "wrong"
        if run.has_right_books:
            return "right"
        is_as_by_hand = run.has_blind_repeat and run.counts == self.by_hand.counts
        return "blind repeat" if is_as_by_hand and run is not self.current else "wrong"

    def __repr__(self) -> str:
        runs = {"by hand": self.by_hand, "released": self.released, "current": self.current}
        lines = [f"  {name}: {self.judge(run)}; {run}" for name, run in runs.items()]
        return "\n".join([f"{tuple(self.case)}, {self.declarations} declarations", *lines])


def format_table(comparisons: Sequence[Comparison], release: str) -> str:
    """Return the number of runs with each verdict, by program and system and then in total, as Markdown."""
    verdicts = {
        (each.case.program, system, run.order): each.judge(run)
        for each in comparisons
        for system, run in (
            ("By hand", each.by_hand),
            (f"{release}, {each.declarations}", each.released),
            (f"Current, {each.declarations}", each.current),
        )
    }
    counts: dict[tuple[str, str], Counter[Verdict]] = {}
    for (program, system, _), verdict in verdicts.items():
        for name in (f"`{program}`", "all"):
            counts.setdefault((name, system), Counter())[verdict] += 1
    columns = get_args(Verdict)
    rows = [["Program", "System", *map(str.capitalize, columns)], ["---", "---", *["---:"] * len(columns)]]
    rows += [
        [*key, *(str(counts[key][each]) for each in columns)]
        for key in sorted(counts, key=lambda key: key[0])
    ]
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)
