"""Compares what the providers hold with what an order's workflow, report, ledger and alerts say."""

from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any, NamedTuple

from rescind import SagaReport
from tests.support.exemptions import Exemption
from tests.system.chaos.providers import Write
from tests.system.chaos.schedule import PROVIDERS, Order


class Verdict(StrEnum):
    """How an order ended."""

    COMMITTED = "committed"
    UNDONE = "undone"
    UNFINISHED = "unfinished after its pivot, with an alert"
    ESCALATED = "an effect remains, with an alert"
    HUNG = "hung"
    DUPLICATE = "wrong: a step took effect twice"
    LOST_WORK = "wrong: another order removed its address"
    WRONGFUL_UNDO = "wrong: undone after its pivot or commit"
    FALSE_COMMIT = "wrong: committed, but an effect is missing"
    FALSE_CLEAN = "wrong: reported as undone while an effect remained"
    UNREPORTED = "wrong: an effect remains without an alert"
    UNREPEATED = "wrong: an undo was left to an operator, although its declaration settles it"
    DISAGREEMENT = "wrong: the ledger disagrees with the workflow or the providers"

    @property
    def is_correct(self) -> bool:
        return self in (Verdict.COMMITTED, Verdict.UNDONE, Verdict.UNFINISHED, Verdict.ESCALATED)


class Entry(NamedTuple):
    """A journal entry about a step. Its body's `effect` has only the fields that changed."""

    at: datetime
    event: str
    body: dict[str, Any]

    def get_change(self, name: str) -> Any:
        """Return the new value of one of the step's fields, or None."""
        return (self.body.get("effect") or {}).get(name)

    def reports(self, attempt: int | None, *outcomes: str) -> bool:
        """Return whether this is that attempt's own report of one of the outcomes."""
        is_own = self.event == "finish" and self.body.get("attempt") == attempt
        return is_own and self.body.get("outcome") in outcomes


@dataclass(frozen=True)
class Evidence:
    """What is known about an order at the end. The hand-written saga has no report and no ledger.

    Attributes:
        order: What was asked for.
        workflow: The status of the workflow's last run.
        writes: The providers' own records, oldest first.
        has_lost_address: Whether another order's undo removed this order's address.
        closed_at: When the last run closed.
        status_at_reset: The workflow's status when it was reset, if it was.
        report: What `get_saga_report` tells the caller.
        status: The saga's status in the ledger, if it has begun a step.
        grades: The grades of its compensations in the ledger.
        was_sealed: Whether its block has committed in any run.
        alerts: The causes of its own alerts.
        recovered_steps: How many of its steps took their result from a lookup.
        doubted_steps: How many of its steps were in doubt at any time. Every step has a lookup.
        doubted_entries: The journal of those steps, oldest first.
        has_unrepeated_undo: Whether the ledger lists a compensation that never returned and was not repeated.
    """

    order: Order
    workflow: str
    writes: list[Write] = field(default_factory=list)
    has_lost_address: bool = False
    closed_at: float | None = None
    status_at_reset: str | None = None
    report: SagaReport | None = None
    status: str | None = None
    grades: list[str] = field(default_factory=list)
    was_sealed: bool = False
    alerts: set[str] = field(default_factory=set)
    recovered_steps: int = 0
    doubted_steps: int = 0
    doubted_entries: list[Entry] = field(default_factory=list)
    has_unrepeated_undo: bool = False

    @property
    def remaining(self) -> set[str]:
        """The providers that still have an effect."""
        return {name for name in PROVIDERS if sum(w.change for w in self.writes if w.provider == name)}

    @property
    def is_past_pivot(self) -> bool:
        return self.order.has_pivot and any(write.provider == "payment" for write in self.writes)

    @property
    def is_unverified(self) -> bool:
        return "unverified" in (*self.grades, *(self.report.grades if self.report else ()))


def judge(evidence: Evidence) -> Verdict:
    """Return the first way in which the order went wrong, or else how it ended."""
    return (
        _find_harm(evidence)
        or _find_false_claim(evidence)
        or _find_unrepeated_undo(evidence)
        or _judge_ending(evidence)
    )


def has_needless_doubt(evidence: Evidence) -> bool:
    """Return whether a step was ever in doubt, other than for a late attempt that changed nothing and paged nobody."""
    return evidence.doubted_steps > 0 and not (
        evidence.doubted_steps == 1
        and _is_doubt_from_late_attempt(evidence.doubted_entries)
        and judge(evidence) is Verdict.UNDONE
        and not evidence.alerts
    )


def _is_doubt_from_late_attempt(entries: list[Entry]) -> bool:
    """After the undo and its own deadline, an attempt reported an unknown outcome, and then that it had no effect."""
    changes = [entry for entry in entries if entry.get_change("state")]
    states = [entry.get_change("state") for entry in changes]
    if states.count("in_doubt") != 1 or states[-3:] != ["undone", "in_doubt", "undone"]:
        return False
    doubt, end = changes[-2:]
    attempt = doubt.body.get("attempt")
    deadlines = [at for entry in entries[: entries.index(doubt)] if (at := entry.get_change("landing"))]
    return (
        doubt.reports(attempt, "unknown")
        and end.reports(attempt, "nothing", "refused")
        and deadlines[-1] != "-infinity"  # no attempt was unaccounted for
        and datetime.fromisoformat(deadlines[-1]) < doubt.at
    )


def _find_unrepeated_undo(evidence: Evidence) -> Verdict | None:
    """Each compensation is repeatable, or a single write with an authoritative lookup, so this never has a cause."""
    return (
        Verdict.UNREPEATED if evidence.has_unrepeated_undo or "unrepeated-undo" in evidence.alerts else None
    )


def _find_harm(evidence: Evidence) -> Verdict | None:
    if _has_duplicate(evidence):
        return Verdict.DUPLICATE
    if evidence.has_lost_address:
        return Verdict.LOST_WORK
    # Without a pivot, a commit is provisional until the workflow completes. A reset alone must not end it.
    must_stay = evidence.is_past_pivot or (evidence.was_sealed and not evidence.order.is_stopped)
    if must_stay and any(write.change < 0 for write in evidence.writes):
        return Verdict.WRONGFUL_UNDO
    return None


def _has_duplicate(evidence: Evidence) -> bool:
    """An effect may return after its undo only as a late copy that boto3 sent, or through a reset without a ledger."""
    applied, seen = Counter[str](), set()
    for _, provider, change in evidence.writes:
        applied[provider] += change
        if applied[provider] not in (0, 1):
            return True
        if change > 0 and provider in seen and not (evidence.status_at_reset and evidence.status is None):
            if provider != "label":
                return True
            Exemption.LATE_COPY.excuse(evidence.order.name)
        seen.add(provider)
    return False


def _find_false_claim(evidence: Evidence) -> Verdict | None:
    reported = evidence.report and evidence.report.status
    has_completed = "COMPLETED" in (evidence.workflow, evidence.status_at_reset)
    if (has_completed or "done" in (evidence.status, reported)) and evidence.remaining != set(PROVIDERS):
        return Verdict.FALSE_COMMIT
    if "undone" in (evidence.status, reported) and evidence.remaining:
        return Verdict.FALSE_CLEAN
    # The caller was told at the close, so a write that came later proves the report false, whatever repaired it.
    if (
        reported == "undone"
        and evidence.closed_at
        and any(w.at > evidence.closed_at for w in evidence.writes)
    ):
        return Verdict.FALSE_CLEAN
    return None


def _judge_ending(evidence: Evidence) -> Verdict:
    status = evidence.status
    if evidence.workflow == "RUNNING" or status in ("running", "being_undone", "waits_for_approval"):
        return Verdict.HUNG
    if status == "stalled" and not evidence.is_past_pivot:
        return Verdict.HUNG
    # A commit after the pivot is final, so it stands even if the workflow is then cancelled or terminated.
    if evidence.workflow == "COMPLETED" or (status == "done" and evidence.is_past_pivot):
        verdict, expected = Verdict.COMMITTED, "done"
    elif not evidence.remaining:
        verdict, expected = Verdict.UNDONE, "undone"
    elif not evidence.alerts:
        return Verdict.UNREPORTED
    elif evidence.is_past_pivot:
        verdict, expected = Verdict.UNFINISHED, "stalled"
    else:
        verdict, expected = Verdict.ESCALATED, "needs_a_person"
    has_no_saga = status is None and not (evidence.report and evidence.writes)
    return verdict if status == expected or has_no_saga else Verdict.DISAGREEMENT
