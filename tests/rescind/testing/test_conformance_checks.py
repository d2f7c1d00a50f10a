"""An honest tool keeps every law, and a tool that lies about one law breaks that one and no other."""

from pathlib import Path
from typing import Any

import pytest

from rescind.testing import Certificate, CertifiedGrade, Law, Verdict, check_tool
from tests.rescind.testing.notes import (
    PUT_NOTE,
    PUT_NOTE_BLIND,
    PUT_NOTE_DEDUPLICATED,
    PUT_NOTE_LOUD,
    READ_NOTE,
    SHOUT_NOTE,
    Notes,
    PutNote,
)

NEEDS_KEYS = {Law.ONE_EFFECT, Law.CRASH_AFTER}
"""These lies are only told where the lookup is not asked before a second attempt."""

ALSO_BROKEN = {Law.NO_OP: [Law.EXISTING_EFFECT], Law.CRASH_AFTER: [Law.READ_ONLY_LOOKUP]}


async def check(tool: Any, folder: Path, ledger: str, lie: str = "") -> Certificate:
    return await check_tool(tool, PutNote(folder=str(folder), lie=lie), Notes(folder), ledger=ledger)


def verdicts(certificate: Certificate, verdict: Verdict) -> list[Law]:
    return [each.law for each in certificate.laws if each.verdict is verdict]


@pytest.mark.parametrize("tool", [PUT_NOTE, PUT_NOTE_DEDUPLICATED], ids=["looked up", "deduplicated"])
async def test_correct_tool_passes_all_checks_with_exact_grade(
    tool: Any, tmp_path: Path, test_ledger: str
) -> None:
    """It keeps all laws, and its grade is that of its undo."""
    certificate = await check(tool, tmp_path, test_ledger)
    assert certificate.failed == ()
    assert verdicts(certificate, Verdict.NOT_APPLICABLE) == [Law.OTHER_INSTANCE, Law.READ_ONLY]
    assert certificate.grade is CertifiedGrade.EXACT
    assert certificate.require() is certificate


@pytest.mark.release
@pytest.mark.parametrize("lie", list(Law)[: list(Law).index(Law.READ_ONLY)])
async def test_tool_with_one_violation_fails_only_related_checks(
    lie: Law, tmp_path: Path, test_ledger: str
) -> None:
    """Exactly that law fails, and nothing is promised of the undo."""
    tool = PUT_NOTE_DEDUPLICATED if lie in NEEDS_KEYS else PUT_NOTE
    certificate = await check(tool, tmp_path, test_ledger, lie.value)
    assert verdicts(certificate, Verdict.FAILED) == [lie, *ALSO_BROKEN.get(lie, ())], (
        certificate.as_markdown()
    )
    assert certificate.grade is CertifiedGrade.UNVERIFIED


async def test_tool_without_lookup_passes_and_skips_lookup_checks(tmp_path: Path, test_ledger: str) -> None:
    """It is never called twice, and what it did before a crash is in doubt; its undo is as good as another."""
    certificate = await check(PUT_NOTE_BLIND, tmp_path, test_ledger)
    assert certificate.failed == ()
    assert verdicts(certificate, Verdict.NOT_APPLICABLE) == [
        Law.FOUND,
        Law.LAGGING_LOOKUP,
        Law.OTHER_INSTANCE,
        Law.READ_ONLY_LOOKUP,
        Law.READ_ONLY,
    ]
    said = {each.law: each.why for each in certificate.laws}
    assert said[Law.ONE_EFFECT] == "The second attempt was rejected: the tool is never called twice."
    assert said[Law.CRASH_AFTER].startswith("The step is in doubt because the tool has no lookup")
    assert certificate.grade is CertifiedGrade.EXACT


async def test_irreversible_tool_passes_forward_checks_as_unverified(
    tmp_path: Path, test_ledger: str
) -> None:
    """Nothing is promised of an undo that it does not have; the laws about doing hold."""
    certificate = await check(SHOUT_NOTE, tmp_path, test_ledger)
    assert certificate.failed == ()
    assert certificate.grade is CertifiedGrade.UNVERIFIED
    assert verdicts(certificate, Verdict.PASSED) == [Law.ONE_EFFECT, Law.CRASH_BEFORE, Law.CRASH_AFTER]
    assert certificate.laws[0].why == "The tool has no undo."


@pytest.mark.parametrize(("lie", "failed"), [("", []), (Law.READ_ONLY.value, [Law.READ_ONLY])])
async def test_read_only_tool_is_checked_only_for_side_effects(
    lie: str, failed: list[Law], tmp_path: Path, test_ledger: str
) -> None:
    """One law is about it: it changes nothing."""
    certificate = await check(READ_NOTE, tmp_path, test_ledger, lie)
    assert verdicts(certificate, Verdict.FAILED) == failed
    assert len(verdicts(certificate, Verdict.NOT_APPLICABLE)) == len(Law) - 1


def said(certificate: Certificate, law: Law) -> str:
    """What the certificate says against the tool by one law."""
    return next(each.why for each in certificate.failed if each.law is law)


async def test_lookup_that_finds_undone_effect_fails_checks(tmp_path: Path, test_ledger: str) -> None:
    """As at a provider that keeps what was cancelled: the check ends, and says what is to be mended."""
    certificate = await check(PUT_NOTE, tmp_path, test_ledger, "still found")
    assert "the lookup still finds the call after its undo" in said(certificate, Law.FOUND)
    assert "the lookup still finds the effect" in said(certificate, Law.CRASH_AFTER)


async def test_ineffective_disturb_blames_world_implementation(tmp_path: Path, test_ledger: str) -> None:
    """The world is told to be mended, and the tool is not blamed."""

    class Undisturbed(Notes):
        """Notes that nobody changes."""

        async def disturb(self) -> None:
            """Change nothing."""

    world = Undisturbed(tmp_path)
    certificate = await check_tool(PUT_NOTE, PutNote(folder=str(tmp_path)), world, ledger=test_ledger)
    assert "Fix the World implementation" in said(certificate, Law.CONFLICT)


async def test_result_that_does_not_round_trip_fails_restored_check(tmp_path: Path, test_ledger: str) -> None:
    """The undo would be given another one than the tool has answered."""
    certificate = await check(PUT_NOTE_LOUD, tmp_path, test_ledger)
    assert "name: note became NOTE" in said(certificate, Law.RESTORED)
