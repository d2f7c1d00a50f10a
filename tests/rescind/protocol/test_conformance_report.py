"""A conformance report fails on any failed check, and a tool gets its worst grade."""

from pathlib import Path
from typing import Any

import pytest
from pydantic import ValidationError

from rescind._core.protocol._conformance_report import (
    Certificate,
    Law,
    LawsBroken,
    certified_grades,
    read_certificates,
)
from tests.rescind.protocol.released import check_payload


def certificate(*verdicts: str, **fields: Any) -> Certificate:
    laws = [
        {"law": law, "verdict": verdict, "why": "a|b"} for law, verdict in zip(Law, verdicts, strict=False)
    ]
    return Certificate(
        version=1,
        description="Pay.",
        compared="the books",
        laws=laws,
        **{"tool": "pay", "grade": "exact"} | fields,
    )


def test_only_a_failed_check_fails_the_tool() -> None:
    good, bad = certificate("passed", "not applicable"), certificate("passed", "failed")
    assert good.require() is good
    with pytest.raises(LawsBroken) as raised:
        bad.require()
    assert raised.value.certificate.failed == bad.laws[1:]


def test_each_tool_gets_the_worst_grade_of_its_own_reports() -> None:
    grades = [
        ("pay", "residue"),
        ("pay", "exact"),
        ("book", "exact"),
        ("ship", "exact"),
        ("ship", "equivalent"),
    ]
    reports = [certificate(tool=tool, grade=grade) for tool, grade in grades]
    assert certified_grades(reports) == {"pay": "residue", "book": "exact", "ship": "equivalent"}


def test_each_case_has_its_own_files_and_is_read_back(tmp_path: Path) -> None:
    plain, card = certificate("passed"), certificate("failed", case="by card", left="a fée", made_on="a fake")
    plain.write(tmp_path)
    card.write(tmp_path)
    assert read_certificates(tmp_path) == [card, plain]
    page = (tmp_path / "pay-by-card.md").read_text("utf-8")
    assert [fact for fact in ("by card", "a fée", "a fake", r"| failed | a\|b |") if fact not in page] == []


def test_report_with_an_unknown_field_is_rejected() -> None:
    with pytest.raises(ValidationError):
        certificate(waived=True)


def test_report_is_as_released() -> None:
    check_payload(Certificate, "other payloads", "conformance certificate")
