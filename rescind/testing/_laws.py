"""The laws that every tool keeps, each in one sentence, and what became of one in a check."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from pathlib import Path
from typing import Self

from pydantic import BaseModel, ConfigDict

from rescind.contract._errors import RescindError
from rescind.contract._grade import CertifiedGrade
from rescind.protocol._formatting import in_markdown


class Law(StrEnum):
    """One law; `sentence` says it in words."""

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

    @property
    def sentence(self) -> str:
        """What holds for a tool that keeps the law."""
        return _SENTENCES_laws[self]


class LawVerdict(StrEnum):
    """What became of a law in a check."""

    PASSED = "passed"
    FAILED = "failed"
    NOT_APPLICABLE = "not applicable"


class LawOutcome(BaseModel):
    """What became of one law.

    Attributes:
        law: The law.
        verdict: What became of it.
        why: What was seen; for a failed law what is wrong with the tool.
    """

    model_config = ConfigDict(frozen=True)

    law: Law
    verdict: LawVerdict
    why: str


class Certificate(BaseModel):
    """What a check has shown of a tool. Two checks of one tool in one world give equal certificates.

    Attributes:
        tool: The tool's name.
        version: Its schema version.
        description: Its description.
        case: In which case it was checked, where it has several; may be empty.
        compared: What the world's snapshots hold.
        made_on: The system that the check was made on, such as a stand-in or a provider's name; may be empty.
        grade: How well the undo restores; `unverified` unless every law that applies was kept.
        left: What the undo says is different or left; None where it is exact, or nothing is known.
        laws: What became of each law.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")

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
        """The laws that the tool does not keep."""
        return tuple(each for each in self.laws if each.verdict is LawVerdict.FAILED)

    def require(self) -> Self:
        """Answer with the certificate itself.

        Raises:
            LawsBroken: The tool does not keep a law.
        """
        __tracebackhide__ = True  # pytest then ends at the line of the test
        if self.failed:
            raise LawsBroken(self)
        return self

    @property
    def file_name(self) -> str:
        """Under which name it is kept, without an extension."""
        return "-".join([self.tool, *self.case.split()])

    def as_json(self) -> str:
        """The certificate as JSON, to be kept in a repository."""
        return self.model_dump_json(indent=2) + "\n"

    def as_markdown(self) -> str:
        """The certificate as a page for people."""
        rows = [
            f"| {each.law.sentence} | {each.verdict.value} | {in_markdown(each.why)} |" for each in self.laws
        ]
        made_on = f" Made on {in_markdown(self.made_on)}." if self.made_on else ""
        left = [f"Left: {in_markdown(self.left)}.", ""] if self.left else []
        return "\n".join(
            [
                f"# {self.tool}{f', {self.case}' if self.case else ''}",
                "",
                self.description,
                "",
                f"**{self.grade.value}.** {self.grade.sentence}",
                "",
                *left,
                f"Compared: {self.compared}. Schema version {self.version}.{made_on}",
                "",
                "| law | | what was seen |",
                "|---|---|---|",
                *rows,
                "",
            ]
        )

    def write(self, folder: Path) -> None:
        """Put both forms into a folder, over older ones."""
        (folder / f"{self.file_name}.json").write_text(self.as_json(), encoding="utf-8")
        (folder / f"{self.file_name}.md").write_text(self.as_markdown(), encoding="utf-8")


class LawsBroken(RescindError, AssertionError):
    """A tool does not keep a law. `certificate` has all of them."""

    def __init__(self, certificate: Certificate) -> None:
        listed = "\n".join(f"  - {each.law.sentence}\n    {each.why}" for each in certificate.failed)
        super().__init__(
            f"the tool {certificate.tool!r} breaks {len(certificate.failed)} law(s):\n{listed}\n"
            "Whatever the check left stands in the world that it was given. Mend the tool, and check it again"
        )
        self.certificate = certificate


def read_certificates(folder: Path) -> list[Certificate]:
    """The certificates that a folder holds, by file name.

    Raises:
        pydantic.ValidationError: A JSON file in it is no certificate.
    """
    files = sorted(folder.glob("*.json"))
    return [Certificate.model_validate_json(file.read_text(encoding="utf-8")) for file in files]


def certified_grades(certificates: list[Certificate]) -> Mapping[str, CertifiedGrade]:
    """The grade of each tool by its name; of several cases the worst."""
    order = list(CertifiedGrade)
    worst: dict[str, CertifiedGrade] = {}
    for each in certificates:
        known = worst.get(each.tool, CertifiedGrade.EXACT)
        worst[each.tool] = max(known, each.grade, key=order.index)
    return worst


_SENTENCES_laws = {
    Law.RESTORED: "An undo leaves the world as it was, to the grade that it claims.",
    Law.FOUND: "The lookup finds what was done, with its result, and does not find what was never done.",
    Law.ONE_EFFECT: "A call whose report is lost, made again with its key, has one effect.",
    Law.UNDONE_TWICE: "An undo whose report is lost is done again: that is no conflict, and changes nothing more.",
    Law.NOTHING_TO_UNDO: "The undo of what is not there says so, and changes nothing.",
    Law.LATE_CALL: "A call that comes after its undo is refused, or it is seen and undone again.",
    Law.CONFLICT: "What somebody else has changed since is a conflict, and survives the undo.",
    Law.NO_OP: "A call that changed nothing, or was refused, is not undone: what was there before stays.",
    Law.CRASH_BEFORE: "A crash just before the call leaves nothing, is not taken for an effect, and is tried again.",
    Law.CRASH_AFTER: "A crash between the effect and its report loses nothing: it is found and undone, or in doubt.",
    Law.READ_ONLY: "A tool that only reads changes nothing.",
}


class Broken(Exception):
    """The tool does not keep the law."""


class NotApplicable(Exception):
    """The law says nothing about this tool, or the world can't show it."""
