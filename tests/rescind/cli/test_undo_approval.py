"""The undo of what is critical, from the command line: it waits, and a second person lets it go on."""

import json

import pytest

from tests.rescind.cli.program import Program
from tests.support.forked import read_until

DEAR = json.dumps({"tool": "toy.make_dear"})


@pytest.mark.release
def test_critical_undo_waits_for_second_operator_approval(program: Program, workflow_id: str) -> None:
    """The dry run says it, the screen how to answer, `approvals` has it, and it goes on once somebody else agrees."""
    words = ("make", "dear", "--workflow-id", workflow_id, "--task-queue", program.task_queue, "--plan", DEAR)
    assert program.run(*words).code == 0
    assert "approval from a second operator" in program.run("undo", workflow_id, "--dry-run").out
    with program.started("undo", workflow_id, "--who", "anna", "--note", "regretted") as process:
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
        assert process.stdout is not None
        assert "undone: exact" in process.stdout.read()
        assert process.wait(30) == 0


def test_blank_or_overlong_operator_name_exits_2(program: Program, workflow_id: str) -> None:
    """It is refused with 2 before anything is looked at."""
    for who in (" ", "a" * 201):
        ran = program.run("undo", workflow_id, "--who", who)
        assert (ran.code, "--who must be a name" in ran.err) == (2, True), ran
