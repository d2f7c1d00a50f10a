"""Conformance reports: the checks (`Law`), their results for one tool (`Certificate`), and report files."""

from collections.abc import Mapping
from enum import StrEnum
from pathlib import Path
from typing import Self

from rescind._core.contract._errors import RescindError
from rescind._core.contract._models import CertifiedGrade, FrozenModel
from rescind._core.protocol._formatting import escape_markdown
from rescind._core.protocol._input_files import read_text_file


class Law(StrEnum):
    """A conformance check that every tool must pass.

    - restored: Undo restores the external state to the grade that it reports.
    - found: The lookup finds an applied call and its result, and does not find a call that was never made.
    - one effect: Retrying an unrecorded call with the same idempotency key produces one effect.
    - undone twice: Repeating an unrecorded undo causes no conflict and no further change.
    - nothing to undo: Undoing an absent effect reports that there is nothing to undo and changes nothing.
    - late call: A call that arrives after its undo is rejected, or is detected and undone again.
    - conflict: Undo reports a later external change as a conflict and preserves it.
    - no-op: Undoing a rejected or no-op call preserves the existing state.
    - crash before the call: After a crash just before the call, no effect exists or is recorded, and the call is
      retried.
    - crash after the call: After a crash before an effect is recorded, the effect is found and undone, or marked in
      doubt.
    - read-only: A read-only tool changes nothing.
    - lagging lookup: The lookup shows a call and its undo as soon as the declaration says.
    - existing effect: Undoing a call that repeats a committed one preserves the committed effect.
    - lost request: If the request of such a call is lost, the committed effect is neither adopted nor undone.
    - other instance: A worker that reaches another instance of the provider escalates the step.
    - read-only lookup: The lookup changes nothing.
    """

    RESTORED = "restored"
    FOUND = "found"
    ONE_EFFECT = "one effect"
    UNDONE_TWICE = "undone twice"
    NOTHING_TO_UNDO = "nothing to undo"
    LATE_CALL = "late call"
    CONFLICT = "conflict"
    NO_OP = "no-op"
    CRASH_BEFORE = "crash before the call"
    CRASH_AFTER = "crash after the call"
    READ_ONLY = "read-only"
    LAGGING_LOOKUP = "lagging lookup"
    EXISTING_EFFECT = "existing effect"
    LOST_REQUEST = "lost request"
    OTHER_INSTANCE = "other instance"
    READ_ONLY_LOOKUP = "read-only lookup"

    @property
    def sentence(self) -> str:
        """The property that the check verifies."""
        return _LAW_DESCRIPTIONS[self]


class LawVerdict(StrEnum):
    """Whether a conformance check passed."""

    PASSED = "passed"
    FAILED = "failed"
    NOT_APPLICABLE = "not applicable"


class LawOutcome(FrozenModel):
    """The result of one conformance check.

    Attributes:
        law: The check.
        verdict: Whether it passed.
        why: The observed behavior, or the reason for the failure.
    """

    law: Law
    verdict: LawVerdict
    why: str


class Certificate(FrozenModel, extra="forbid"):
    """A tool's conformance report. Checking the same tool against the same `World` yields an equal report.

    Attributes:
        tool: Tool name.
        version: The tool's schema version.
        description: The tool's description.
        case: Scenario name, if the tool is checked in several.
        compared: Description of the snapshot contents.
        made_on: The system tested against, such as a fake service or a provider. May be empty.
        grade: How completely undo restores the state; `unverified` if any check failed.
        left: The difference or residue that undo reported. None if undo is exact or unverified.
        laws: The result of each check.
    """

    tool: str
    version: int
    description: str
    case: str = ""
    compared: str
    made_on: str = ""
    grade: CertifiedGrade
    left: str | None = None
    laws: tuple[LawOutcome, ...]

    @property
    def failed(self) -> tuple[LawOutcome, ...]:
        """The checks that failed."""
        return tuple(check for check in self.laws if check.verdict is LawVerdict.FAILED)

    def require(self) -> Self:
        """Return this report, or raise `LawsBroken` if a check failed."""
        __tracebackhide__ = True  # makes pytest point at the calling test
        if self.failed:
            raise LawsBroken(self)
        return self

    @property
    def file_name(self) -> str:
        """The report's file name, without an extension."""
        return "-".join([self.tool, *self.case.split()])

    def as_json(self) -> str:
        """Return the report as JSON, suitable for version control."""
        return self.model_dump_json(indent=2) + "\n"

    def as_markdown(self) -> str:
        """Return the report as a Markdown page."""
        rows = [
            f"| {check.law.sentence} | {check.verdict.value} | {escape_markdown(check.why)} |"
            for check in self.laws
        ]
        made_on = f" Tested against {escape_markdown(self.made_on)}." if self.made_on else ""
        residue = [f"Remains after undo: {escape_markdown(self.left)}.", ""] if self.left else []
        lines = [
            f"# {self.tool}{f', {self.case}' if self.case else ''}",
            "",
            self.description,
            "",
            f"**{self.grade.value}.** {self.grade.sentence}",
            "",
            *residue,
            f"Compared: {self.compared}. Schema version {self.version}.{made_on}",
            "",
            "| Check | Result | Observed |",
            "|---|---|---|",
            *rows,
            "",
        ]
        return "\n".join(lines)

    def write(self, folder: Path) -> None:
        """Write the JSON and Markdown files to `folder`, replacing existing ones."""
        (folder / f"{self.file_name}.json").write_text(self.as_json(), encoding="utf-8")
        (folder / f"{self.file_name}.md").write_text(self.as_markdown(), encoding="utf-8")


class LawsBroken(RescindError, AssertionError):
    """A tool failed a conformance check. `certificate` holds the full report."""

    def __init__(self, certificate: Certificate) -> None:
        failures = "\n".join(f"  - {check.law.sentence}\n    {check.why}" for check in certificate.failed)
        super().__init__(
            f"Tool {certificate.tool!r} failed {len(certificate.failed)} conformance check(s):\n{failures}\n"
            "Effects of the checks may remain in the test system. Fix the tool and run the checks again"
        )
        self.certificate = certificate


def read_certificates(folder: Path) -> list[Certificate]:
    """Read the conformance reports in `folder`, sorted by file name.

    Raises:
        pydantic.ValidationError: A JSON file in the folder is not a conformance report.
        ValueError: A file cannot be read, or is too large.
    """
    files = sorted(folder.glob("*.json"))
    return [Certificate.model_validate_json(read_text_file(file)) for file in files]


def certified_grades(certificates: list[Certificate]) -> Mapping[str, CertifiedGrade]:
    """Return each tool's worst grade across its reports, keyed by tool name."""
    ranking = list(CertifiedGrade)  # its members are declared from best to worst
    worst: dict[str, CertifiedGrade] = {}
    for report in certificates:
        previous = worst.get(report.tool, CertifiedGrade.EXACT)
        worst[report.tool] = max(previous, report.grade, key=ranking.index)
    return worst


_LAW_DESCRIPTIONS = {
    Law.RESTORED: "Undo restores the external state to the grade that it reports.",
    Law.FOUND: "The lookup finds an applied call and its result, and does not find a call that was never made.",
    Law.ONE_EFFECT: "Retrying an unrecorded call with the same idempotency key produces one effect.",
    Law.UNDONE_TWICE: "Repeating an unrecorded undo causes no conflict and no further change.",
    Law.NOTHING_TO_UNDO: "Undoing an absent effect reports that there is nothing to undo and changes nothing.",
    Law.LATE_CALL: "A call that arrives after its undo is rejected, or is detected and undone again.",
    Law.CONFLICT: "Undo reports a later external change as a conflict and preserves it.",
    Law.NO_OP: "Undoing a rejected or no-op call preserves the existing state.",
    Law.CRASH_BEFORE: "After a crash just before the call, no effect exists or is recorded, and the call is retried.",
    Law.CRASH_AFTER: "After a crash before an effect is recorded, the effect is found and undone, or marked in doubt.",
    Law.READ_ONLY: "A read-only tool changes nothing.",
    Law.LAGGING_LOOKUP: "The lookup shows a call and its undo as soon as the declaration says.",
    Law.EXISTING_EFFECT: "Undoing a call that repeats a committed one preserves the committed effect.",
    Law.LOST_REQUEST: "If the request of such a call is lost, the committed effect is neither adopted nor undone.",
    Law.OTHER_INSTANCE: "A worker that reaches another instance of the provider escalates the step.",
    Law.READ_ONLY_LOOKUP: "The lookup changes nothing.",
}
