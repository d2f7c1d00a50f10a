"""Approvals from the command line, of irreversible steps and of critical undos."""

import json
import re

from tests.rescind.cli.program import Program
from tests.support.forked import read_until


def test_approve_records_approver_and_resumes_saga(program: Program, workflow_id: str) -> None:
    """The screen says that it waits and how to approve it; who approved it and why is on record, and it goes on."""
    with program.making("a", workflow_id=workflow_id, tell="hello") as making:
        said = read_until(making, "waits for approval until")
        assert f"toy approve {workflow_id} --step tell_world#1" in said
        listed = json.loads(program.run("approvals", "--limit", "500", "--json").out)
        (shown,) = (each for each in listed if each["workflow"] == workflow_id)
        fields = [shown[name] for name in ("step", "tool", "people", "approved_by")]
        assert fields == ["tell_world#1", "toy.tell_world", 1, []]
        other = program.run("approve", workflow_id, "--step", "make_thing#1")
        assert other.code == 2, other
        assert "Nothing was sent. Waiting: tell_world#1." in other.err
        approved = program.run("approve", workflow_id, "--who", "anna", "--note", "go ahead")
        assert approved.code == 0, approved
        assert "tell_world#1 is approved by anna: go ahead" in approved.out
        assert "done: all steps are applied" in making.stdout.read()
        assert making.wait() == 0
    again = program.run("approve", workflow_id)
    assert again.code == 2, again
    assert "Nothing was sent" in again.err


def test_reject_fails_saga_with_approver_and_note_and_exit_1(program: Program, workflow_id: str) -> None:
    """Before that, `approvals` shows a long request in full."""
    with program.making("a", workflow_id=workflow_id, tell="x" * 300) as making:
        read_until(making, "waits for approval until")
        assert f"  name: {'x' * 300}\n" in program.run("approvals", "--limit", "500", COLUMNS="80").out
        rejected = program.run("reject", workflow_id, "--who", "ben", "--note", "too early")
        assert rejected.code == 0, rejected
        assert "tell_world#1 failed: rejected by ben: too early" in making.stdout.read()
        assert making.wait() == 1
    steps = json.loads(program.run("show", workflow_id, "--json").out)["steps"]
    assert [(step["state"], step["error"]) for step in steps] == [("absent", "rejected by ben: too early")]
    assert "· tell_world#1" in " ".join(program.run("show", workflow_id).out.split())
    assert (
        "needs no decision"
        in program.run("hold", workflow_id, "tell_world#1", "--for", "30m", "--note", "why").err
    )


def test_critical_undo_waits_for_second_operator_approval(program: Program, workflow_id: str) -> None:
    """The dry run says it, the screen how to answer, `approvals` has it, and it goes on once somebody else agrees."""
    assert program.make("dear", workflow_id=workflow_id, tool="toy.make_dear").code == 0
    assert "approval from a second operator" in program.run("undo", workflow_id, "--dry-run").out
    with program.started("undo", workflow_id, "--who", "anna", "--note", "regretted", "--yes") as process:
        said = read_until(process, "waits for approval (1 of 2 approvers) until")
        assert "approval from a second operator" in said
        shown = program.run("approvals", "--limit", "500").out
        assert "critical: make_dear#1: toy.make_dear " in shown
        assert "approvals: anna (regretted)" in shown
        assert "requires 2 " in shown
        own = program.run("approve", workflow_id, "--who", "anna")
        assert own.code == 2, own
        assert "a different approver is needed" in own.err
        agreed = program.run("approve", workflow_id, "--who", "ben", "--note", "so do I")
        assert agreed.code == 0, agreed
        assert "undo is approved by anna: regretted; ben: so do I" in agreed.out
        assert re.search(r"↶ +make_dear#1 +undone ", process.stdout.read())
        assert process.wait() == 0
