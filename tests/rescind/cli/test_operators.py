"""The commands that read the ledger: show and list, for people and for programs."""

import json
import re

import pytest

from rescind import Outcome, SagaReport
from tests.docs.errors.sockets import get_refused_address
from tests.rescind.cli.program import Program


@pytest.fixture(scope="module")
def undone(program: Program) -> str:
    """A saga that was undone."""
    assert program.make("kept", "refused", workflow_id="toy-undone").code == 1
    return "toy-undone"


def test_show_by_workflow(program: Program, undone: str) -> None:
    """The report of a workflow's newest saga is printed with state, error and restoration."""
    ran = program.run("show", undone)
    assert ran.code == 0, ran
    assert ran.out.startswith(f"{undone}\nundone: ")
    assert "refused is not allowed" in ran.out
    assert re.search(r"↶ +make_thing#1 +undone ", ran.out)


def test_show_for_programs(program: Program, undone: str) -> None:
    """With --json the output is the report and nothing else; its full id finds it again."""
    ran = program.run("show", undone, "--json")
    report = SagaReport.model_validate_json(ran.out)
    assert report.outcome is Outcome.UNDONE
    assert [step.state for step in report.steps] == ["undone", "absent"]
    assert program.run("show", report.saga, "--json").out == ran.out


def test_show_without_temporal(program: Program, undone: str) -> None:
    """The ledger answers while Temporal is away."""
    ran = program.run("show", undone, TEMPORAL_ADDRESS=get_refused_address())
    assert ran.code == 0, ran
    assert re.search(r"↶ +make_thing#1 +undone ", ran.out)


@pytest.mark.release
def test_show_without_a_ledger(program: Program) -> None:
    """A ledger that does not answer, and none at all, end with 4."""
    away = program.run("show", "any", RESCIND_LEDGER_DSN=f"postgresql://nobody@{get_refused_address()}/none")
    unknown = program.run("show", "any", RESCIND_LEDGER_DSN="")
    assert (away.code, unknown.code) == (4, 4), (away, unknown)
    assert "RESCIND_LEDGER_DSN" in unknown.err


def test_list_shows_newest_sagas_with_untruncated_ids(program: Program, undone: str) -> None:
    """The newest sagas are listed, for people and for programs, and a long id is whole on a narrow terminal."""
    program.make("refused", workflow_id="long".ljust(150, "-"))
    # Older sagas belong to other files, and would add a column if one has a reference or is held.
    lines = program.run("list", "--limit", "2", COLUMNS="60").out.splitlines()
    assert lines[0].split() == ["started", "status", "steps", "type", "saga"]
    assert any(line.split()[2] == "undone" and line.endswith(f" {undone}") for line in lines)
    assert any(line.endswith(f" {'long'.ljust(150, '-')}") for line in lines)
    listed = json.loads(program.run("list", "--limit", "500", "--json").out)
    assert any(each["saga"].startswith(f"{undone}/") and each["state"] == "closed" for each in listed)


@pytest.mark.parametrize("command", ["show", "watch"])
def test_unknown_saga_is_named_and_exits_2(program: Program, command: str) -> None:
    ran = program.run(command, "no-such-saga")
    assert (ran.code, "'no-such-saga'" in ran.err) == (2, True), ran
