"""What a check needs of the world and of the ledger, and what it says of them."""

import uuid
from pathlib import Path
from typing import Any

import psycopg
import pytest
from temporalio import activity

from rescind import Grade, undoable
from rescind.ledger import install
from rescind.testing import (
    Certificate,
    CertifiedGrade,
    Law,
    LawsBroken,
    NoTestLedger,
    Verdict,
    check_tool,
)
from tests.rescind.encryption.vault import make_keys
from tests.rescind.testing.graded_notes import GRADED_NOTE, GradedNote, PutGradedNote
from tests.rescind.testing.notes import PUT_NOTE, Notes, PutNote


class OnlySeen:
    """The names of the folder's files."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    async def snapshot(self) -> list[str]:
        return sorted(file.name for file in self.folder.iterdir())


class Blinkered:
    """A world that does not look."""

    async def snapshot(self) -> int:
        return 0


def why(certificate: Certificate, law: Law) -> str:
    return next(each.why for each in certificate.laws if each.law is law)


async def test_snapshot_only_world_skips_checks_that_need_outside_changes(
    tmp_path: Path, test_ledger: str
) -> None:
    """What somebody else would have to do is not applicable, the rest holds, and nothing stands afterwards."""
    certificate = await check_tool(
        PUT_NOTE, PutNote(folder=str(tmp_path)), OnlySeen(tmp_path), ledger=test_ledger
    )
    assert certificate.failed == ()
    away = [each.law for each in certificate.laws if each.verdict is Verdict.NOT_APPLICABLE]
    assert away == [Law.CONFLICT, Law.NO_OP, Law.OTHER_INSTANCE, Law.READ_ONLY]
    assert certificate.compared == "The names of the folder's files"
    assert await OnlySeen(tmp_path).snapshot() == []


async def test_snapshot_missing_tool_changes_yields_unverified_grade(
    tmp_path: Path, test_ledger: str
) -> None:
    """It proves nothing, and the check says so instead of passing."""
    certificate = await check_tool(PUT_NOTE, PutNote(folder=str(tmp_path)), Blinkered(), ledger=test_ledger)
    assert certificate.grade is CertifiedGrade.UNVERIFIED
    assert "the snapshot omits the state that the tool changes" in why(certificate, Law.RESTORED)


async def test_rejected_request_error_appears_in_report_and_require(tmp_path: Path, test_ledger: str) -> None:
    """The tool's own words are in the certificate, and in the error of `require`."""
    (tmp_path / "note").write_text("somebody\nsell milk")
    certificate = await check_tool(
        PUT_NOTE, PutNote(folder=str(tmp_path)), OnlySeen(tmp_path), ledger=test_ledger
    )
    assert why(certificate, Law.RESTORED) == (
        "the call did not take effect: it is absent, there is another note of this name"
    )
    with pytest.raises(LawsBroken, match="there is another note of this name"):
        certificate.require()


async def test_request_factory_and_temporary_ledger_give_the_same_report(
    tmp_path: Path, test_ledger: str
) -> None:
    made: list[PutNote] = []

    def request() -> PutNote:
        made.append(PutNote(folder=str(tmp_path)))
        return made[-1]

    first = await check_tool(PUT_NOTE, PutNote(folder=str(tmp_path)), Notes(tmp_path), ledger=test_ledger)
    second = await check_tool(PUT_NOTE, request, Notes(tmp_path))
    assert len(made) > len(Law)
    assert second.require().grade is CertifiedGrade.EXACT
    assert first.as_json() == second.as_json()
    assert first.as_markdown() == second.as_markdown()
    assert Certificate.model_validate_json(first.as_json()) == first


async def test_role_without_admin_rights_raises_no_test_ledger(tmp_path: Path, test_ledger: str) -> None:
    """The check ends with what is needed; nothing is certified."""
    name = f"worker_{uuid.uuid4().hex}"
    install(test_ledger, workers=[name])
    with psycopg.connect(test_ledger, autocommit=True) as admin:
        [(owner,)] = admin.execute("select nspowner::regrole from pg_namespace where nspname = 'rescind'")
        admin.execute(f"alter role {name} noinherit; grant {owner} to {name}".encode())
        admin.execute(f"grant select on all tables in schema rescind to {name}".encode())
    role = test_ledger.replace("postgres@", f"{name}@")
    with pytest.raises(NoTestLedger, match="administrator DSN"):
        await check_tool(PUT_NOTE, PutNote(folder=str(tmp_path)), Notes(tmp_path), ledger=role)


@pytest.mark.parametrize("grade", [Grade.EXACT, Grade.EQUIVALENT, Grade.RESIDUE])
async def test_accurate_undo_grade_is_reported_with_normalized_residue(
    grade: Grade, tmp_path: Path, test_ledger: str
) -> None:
    """The certificate has the grade, and what is left without the names that differ from run to run."""
    request = PutGradedNote(folder=str(tmp_path), leaves=grade.value, says=grade.value)
    certificate = await check_tool(GRADED_NOTE, request, GradedNote(tmp_path), ledger=test_ledger)
    assert certificate.failed == ()
    assert certificate.grade.value == grade.value
    assert certificate.left == (None if grade is Grade.EXACT else "a file of KEY for REFERENCE")


@pytest.mark.parametrize(
    ("leaves", "says"),
    [
        (Grade.EQUIVALENT, Grade.EXACT),
        (Grade.RESIDUE, Grade.EXACT),
        (Grade.RESIDUE, Grade.EQUIVALENT),
        (Grade.EXACT, Grade.RESIDUE),
        (Grade.EXACT, Grade.NOTHING),
    ],
)
async def test_inaccurate_undo_grade_fails_restored_check(
    leaves: Grade, says: Grade, tmp_path: Path, test_ledger: str
) -> None:
    """The law is broken, also by a tool that is too modest."""
    request = PutGradedNote(folder=str(tmp_path), leaves=leaves.value, says=says.value)
    certificate = await check_tool(GRADED_NOTE, request, GradedNote(tmp_path), ledger=test_ledger)
    assert Law.RESTORED in [each.law for each in certificate.failed]
    assert certificate.grade is CertifiedGrade.UNVERIFIED


async def test_equivalent_in_a_world_without_a_meaning(tmp_path: Path, test_ledger: str) -> None:
    """What nobody depends on can't be told, and the check says what is missing."""
    request = PutGradedNote(folder=str(tmp_path), leaves="equivalent", says="equivalent")
    certificate = await check_tool(GRADED_NOTE, request, OnlySeen(tmp_path), ledger=test_ledger)
    assert "`World.meaning(snapshot)`" in why(certificate, Law.RESTORED)


def pinned(folder: str) -> str | None:
    """What is on the board."""
    board = Path(folder, "pinned")
    return board.read_text() if board.exists() else None


@pytest.mark.parametrize(
    ("options", "after_a_crash"),
    [
        ({}, "The step is in doubt because the tool has no lookup. The effect was left for an operator."),
        ({"undo_if_unsure": True}, "The outcome was unknown, so the step was undone as a precaution."),
        (
            {"undo_if_unsure": True, "idempotent": False},
            "The outcome was unknown, so the step was undone as a precaution.",
        ),
        (
            {"lookup": pinned, "lookup_by_key": False, "creates": True},
            "The lookup found the effect, and it was undone.",
        ),
    ],
    ids=["nothing more", "an undo that does no harm", "never called twice", "a lookup"],
)
async def test_existing_activity_passes_checks_with_observed_grade(
    tmp_path: Path, test_ledger: str, options: dict[str, Any], after_a_crash: str
) -> None:
    """It keeps the laws as any other tool does, and how well its undo restores is seen where it does not say."""

    def pin(folder: str) -> str:
        Path(folder, "pinned").write_text("buy milk")
        return "buy milk"

    def take_down(folder: str) -> None:
        Path(folder, "pinned").unlink(missing_ok=True)

    do = activity.defn(name=f"pin_{uuid.uuid4().hex}")(pin)
    claims = {"idempotent": True} | (
        {} if "lookup" in options else {"creates": True, "undo_idempotent": True}
    )
    tool = undoable(do, undo=activity.defn(take_down), **claims | options)
    request = tool.request_type.model_validate({"folder": str(tmp_path)})
    certificate = await check_tool(tool, request, OnlySeen(tmp_path), ledger=test_ledger)
    if "lookup" in options:
        assert certificate.require().grade is CertifiedGrade.EXACT
    else:  # nothing shows the compensation that a note was already there
        lost_request = [Law.LOST_REQUEST] if options else []
        assert [each.law for each in certificate.failed] == [Law.EXISTING_EFFECT, *lost_request]
    assert why(certificate, Law.CRASH_AFTER) == after_a_crash


async def test_check_with_encryption_stores_keyed_digests_as_a_worker_does(
    tmp_path: Path, test_ledger: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RESCIND_KEYS", make_keys("new"))
    tool = PUT_NOTE.model_copy(update={"name": "notes.put_encrypted"})
    certificate = await check_tool(
        tool, PutNote(folder=str(tmp_path)), OnlySeen(tmp_path), ledger=test_ledger
    )
    assert certificate.failed == ()
    with psycopg.connect(test_ledger) as connection:
        digests = connection.execute(
            "select digest from rescind.effect where tool = %s", [tool.name]
        ).fetchall()
    assert digests
    assert all("~" in digest for (digest,) in digests)
