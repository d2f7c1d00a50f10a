"""A tool may declare what its lookup cannot do. The conformance checks still reject any other shortfall."""

from pathlib import Path

import pytest
from temporalio import activity

from rescind import Absent, Applied, Call, Receipt, ResponseOnly, Restoration, Tool, ToolRefused, Unknown
from rescind.evidence import Refused
from rescind.testing import Law, check_tool
from tests.rescind.testing.notes import PUT_NOTE, Note, Notes, PutNote, drop_note, find_note, put_note


class ConfirmedNote(Note):
    """A note with the provider's message."""

    message: ResponseOnly[str | None] = None


@activity.defn
async def put_confirmed(call: Call[PutNote]) -> ConfirmedNote:
    return ConfirmedNote(**dict(await put_note(call)), message="saved")


@activity.defn
async def drop_confirmed(receipt: Receipt[PutNote, ConfirmedNote]) -> Restoration:
    if receipt.call.request.lie == "needs the message" and receipt.result.message is None:
        raise Refused("no message")
    return await drop_note(receipt)


@activity.defn
async def find_confirmed(call: Call[PutNote]) -> Applied[ConfirmedNote] | Absent | Unknown:
    found = await find_note(call)
    return Applied(result=ConfirmedNote(**dict(found.result))) if isinstance(found, Applied) else found


@activity.defn
async def rule_out_note(call: Call[PutNote]) -> Absent | Unknown:
    if call.request.lie == "never knows" or (
        call.request.path.exists() and call.request.lie != "always absent"
    ):
        return Unknown(why="the note does not name its writer")
    return Absent()


def change_tool(**options):
    return Tool(**dict(PUT_NOTE) | options)


CONFIRMED = change_tool(forward=put_confirmed, compensate=drop_confirmed, lookup=find_confirmed)
ABSENCE_ONLY = change_tool(lookup=rule_out_note, absence_only_lookup=True)


@pytest.mark.parametrize(
    ("tool", "lie", "failed"),
    [
        (CONFIRMED, "", None),
        (CONFIRMED, Law.FOUND.value, Law.FOUND),
        (CONFIRMED, "needs the message", Law.CRASH_AFTER),
        (ABSENCE_ONLY, "", None),
        (ABSENCE_ONLY, "always absent", Law.CRASH_AFTER),
        (ABSENCE_ONLY, "never knows", Law.CRASH_BEFORE),
        (change_tool(lookup=rule_out_note), "", Law.FOUND),
    ],
)
@pytest.mark.release
async def test_only_declared_limits_pass(tool, lie, failed, tmp_path: Path, test_ledger: str) -> None:
    report = await check_tool(
        tool, PutNote(folder=str(tmp_path), lie=lie), Notes(tmp_path), ledger=test_ledger
    )
    laws = [check.law for check in report.failed]
    assert failed in laws if failed else not laws, report.as_markdown()


def test_invalid_declarations_are_rejected() -> None:
    class Required(Note):
        message: ResponseOnly[str]

    async def put_required(call):
        raise NotImplementedError

    put_required.__annotations__ = {"call": Call[PutNote], "return": Required}
    with pytest.raises(ToolRefused, match="message cannot be ResponseOnly"):
        Tool(name="notes.put", description="Write.", forward=activity.defn(put_required), read_only=True)
    with pytest.raises(ToolRefused, match="absence_only_lookup needs a lookup"):
        change_tool(lookup=None, absence_only_lookup=True)
