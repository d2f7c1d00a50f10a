"""The results of `check_saga`."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Self

from rescind._core.contract._errors import RescindError
from rescind._core.protocol._formatting import escape_markdown
from rescind.testing.saga._faults import Fault
from rescind.testing.saga._names import UNDO_PREFIX
from rescind.testing.saga._snapshot_diff import merge_replacements


class RunVerdict(StrEnum):
    """The verdict for one run. `DONE`, `CLEAN`, `TOLD` and `LISTED` pass."""

    DONE = "all of it is done"
    CLEAN = "nothing is left"
    TOLD = "people are told"
    SILENT = "nobody says so"
    DIFFERENT = "it has completed, and not all is as without trouble"
    RUNNING = "the workflow does not end"
    UNREACHED = "the trouble was never reached: nothing is shown"
    OTHER = "another step has failed by itself: nothing is shown"
    LISTED = "the test lists it as a leftover"
    LOST_WORK = "it has undone what an earlier run committed"
    WRONG_RESULT = "a lookup or a retry gives a wrong result"

    @property
    def label(self) -> str:
        """The description shown in reports."""
        return _VERDICT_LABELS[self]


_VERDICT_LABELS = {
    RunVerdict.DONE: "all effects applied",
    RunVerdict.CLEAN: "no effects remain",
    RunVerdict.TOLD: "reported",
    RunVerdict.LISTED: "listed by the test",
    RunVerdict.SILENT: "not reported",
    RunVerdict.DIFFERENT: "completed, but differs from the baseline",
    RunVerdict.RUNNING: "the workflow did not finish",
    RunVerdict.UNREACHED: "inconclusive, the fault was never triggered",
    RunVerdict.OTHER: "inconclusive, another step failed",
    RunVerdict.LOST_WORK: "committed work was undone",
    RunVerdict.WRONG_RESULT: "wrong result",
}
_MARKDOWN_MARKS = {"ok": "", "WARN": "**warning**", "BAD": "**failed**", "TIME": "**timed out**"}
TIMEOUT_ADVICE = (
    "The check timed out. Look for an endless wait or retry. "
    "On a slow machine, lower `at_a_time` or raise `patience`"
)
_MAX_STATUS_CHARS = 100
PASSING_VERDICTS = frozenset({RunVerdict.DONE, RunVerdict.CLEAN, RunVerdict.TOLD, RunVerdict.LISTED})


@dataclass(frozen=True, slots=True)
class RemainingChange:
    """A change in external state that remains after a run.

    Attributes:
        what: The item that was added or removed.
        whose: The step after which the change appeared, or several if they ran concurrently.
    """

    what: str
    whose: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{self.what} ({' or '.join(self.whose)})" if self.whose else self.what


def format_changes(changes: Sequence[RemainingChange]) -> str:
    """List the changes with their steps."""
    merged = merge_replacements([change.what for change in changes])
    return ", ".join(str(replace(changes[position], what=what)) for position, what in merged.items())


@dataclass(frozen=True, slots=True)
class Point:
    """The result of one run with one injected fault.

    Attributes:
        step: The step that received the fault. Empty if the fault applies to the whole saga.
        fault: The injected fault.
        after: If `step` is a compensation or a fallback, the step whose failure triggered it.
        ended: The workflow's final status and error message.
        left: The remaining changes in external state.
        seconds: Duration of the run.
        found: The verdict.
        why: Details of the verdict. May be empty.
        advice: Which statement of a step's declaration is false or missing, and what to change. May be empty.
    """

    step: str
    fault: Fault
    after: str
    ended: str
    left: tuple[RemainingChange, ...]
    seconds: float = field(compare=False)
    found: RunVerdict = RunVerdict.CLEAN
    why: str = ""
    advice: str = ""

    @property
    def is_right(self) -> bool:
        """Whether the run passed: all effects are applied, none remain, or the rest raise an alert or are listed."""
        return self.found in PASSING_VERDICTS

    @property
    def trouble(self) -> str:
        """A description of the fault and its location."""
        if not self.step:
            return self.fault.label
        return f"{self.step}: {self.fault.label}{f', after {self.after} failed' if self.after else ''}"

    @property
    def stands(self) -> str:
        """A description of the final external state."""
        summary = self.found.label
        if self.left and self.found not in (RunVerdict.DONE, RunVerdict.CLEAN):
            summary = f"{format_changes(self.left)}: {summary}"
        summary = f"{summary} ({self.why})" if self.why else summary
        return f"{summary}. {self.advice}" if self.advice else summary

    @property
    def in_words(self) -> tuple[str, str, str]:
        """The fault, final state and truncated workflow status, as table cells."""
        ended = self.ended if len(self.ended) <= _MAX_STATUS_CHARS else f"{self.ended[:_MAX_STATUS_CHARS]}..."
        return self.trouble, self.stands, ended


@dataclass(frozen=True, slots=True)
class SagaCheck:
    """The results of all fault injection runs. `str()` formats them as a table.

    Attributes:
        workflow: The workflow type.
        steps: The baseline run's steps, in order.
        made: The baseline run's effects.
        points: The result of each faulted run. A run with `Fault.HTTP_ERROR` or `Fault.LOOKUP_CONTRACT`, an undo
            after a recovery, and the undo of the first of two runs are listed only if they failed.
        seconds: Total duration.
        varying: The effects that differ between runs, with `*` for each part that was not compared.
        without_faults: The Nexus operations. Their effects are compared, but no fault is injected into them.
    """

    workflow: str
    steps: tuple[str, ...]
    made: tuple[RemainingChange, ...]
    points: tuple[Point, ...]
    seconds: float = field(compare=False)
    varying: tuple[str, ...] = ()
    without_faults: tuple[str, ...] = ()
    _passed_with_operator: int = field(default=0, repr=False, compare=False)
    _warnings: tuple[str, ...] = field(default=(), repr=False, compare=False)
    _notes: tuple[str, ...] = field(default=(), repr=False, compare=False)

    @property
    def wrong(self) -> tuple[Point, ...]:
        """The runs that failed or were inconclusive."""
        return tuple(point for point in self.points if not point.is_right)

    def require(self) -> Self:
        """Return this result, or raise `SagaNotWhole` if any run failed or was inconclusive."""
        __tracebackhide__ = True  # makes pytest point at the calling test
        if self.wrong:
            raise SagaNotWhole(self)
        return self

    def __str__(self) -> str:
        warnings = (f"WARN {warning}" for warning in self._warnings)
        return "\n".join([*format_result_rows(self.points), *warnings, self._summary])

    def as_markdown(self) -> str:
        """Return the results as a Markdown table."""
        rows = [
            " | ".join(
                ["", _MARKDOWN_MARKS[_choose_mark(point)], *map(escape_markdown, point.in_words), ""]
            ).strip()
            for point in self.points
        ]
        head = ["| | Fault | External state | Workflow status |", "|---|---|---|---|"]
        warnings = (f"\n{_MARKDOWN_MARKS['WARN']}: {escape_markdown(warning)}" for warning in self._warnings)
        return "\n".join([*head, *rows, *warnings, "", self._summary, ""])

    @property
    def _summary(self) -> str:
        passed = len(self.points) - len(self.wrong)
        summary = (
            f"{self.workflow}: {passed} of {len(self.points)} fault points passed in {self.seconds:.0f} s"
        )
        if self._passed_with_operator:
            summary += f"; {self._passed_with_operator} of them needed an operator"
        warned = [point.after or point.step for point in self.points if _choose_mark(point) == "WARN"]
        limits = {
            "an operator is alerted after a failure of": tuple(dict.fromkeys(warned)),
            "compared in part": tuple(merge_replacements(self.varying).values()),
            "no faults injected into": self.without_faults,
        }
        lists = (f"{label}: {', '.join(items)}" for label, items in limits.items() if items)
        return "; ".join([summary, *lists, *self._notes])


def _choose_mark(point: Point) -> str:
    """A run in which a business failure alerted an operator passes, because nothing was hidden, but it is not ok."""
    if not point.is_right:
        return "TIME" if point.advice == TIMEOUT_ADVICE else "BAD"
    is_in_rollback = point.fault is Fault.FAILS or point.after or point.step.startswith(UNDO_PREFIX)
    return "WARN" if point.advice and is_in_rollback else "ok"


def format_result_rows(points: Sequence[Point]) -> list[str]:
    """Format one line per run."""
    width = max((len(point.trouble) for point in points), default=0)
    mark_width = max([3, *(len(_choose_mark(point)) for point in points)])
    return [
        f"{_choose_mark(point):{mark_width}} {fault:{width}} {point.seconds:5.1f} s  {state}  [{status}]"
        for point in points
        for fault, state, status in [point.in_words]
    ]


class SagaNotWhole(RescindError, AssertionError):
    """At least one fault injection run failed or timed out. `check` holds all results."""

    def __init__(self, check: SagaCheck) -> None:
        rows = "\n".join(format_result_rows(check.wrong))
        marks = Counter(map(_choose_mark, check.wrong))
        findings = {
            "BAD": f"failed at {marks['BAD']} of {len(check.points)} fault points",
            "TIME": f"has no verdict at {marks['TIME']} of {len(check.points)} fault points, which timed out",
        }
        super().__init__(
            f"{check.workflow} {', and '.join(findings[mark] for mark in sorted(marks))}:\n{rows}\n"
            "The effects of these runs remain in the test system"
        )
        self.check = check


class SagaNotTried(RescindError):
    """The baseline run failed, had no observable effect or bypassed the check, so no faults were injected."""
