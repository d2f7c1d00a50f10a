"""The command that checks, shows and runs plans."""

import json
from pathlib import Path
from typing import Any

import pytest

from rescind.cli import ExitCode
from tests.docs.errors.sockets import get_refused_address
from tests.rescind.cli.program import Program
from tests.rescind.cli.toy_program import app
from tests.rescind.planner.conftest import make
from tests.support.commands import invoke
from tests.support.forked import CommandResult


def run(*words: str) -> CommandResult:
    """Run the command without a server, which a rejected plan and a dry run do not need."""
    return invoke(
        app, "plan", *words, environment={"COLUMNS": "160", "TEMPORAL_ADDRESS": get_refused_address()}
    )


def refusal(ran: CommandResult) -> str:
    assert ran.code == ExitCode.BAD_INPUT, ran
    return ran.err.rstrip()


def written(folder: Path, *steps: dict[str, Any], **more: Any) -> str:
    file = folder / "plan.json"
    file.write_text(json.dumps({"goal": "make things", "steps": steps, **more}))
    return str(file)


def test_everything_wrong_is_told_at_once(tmp_path: Path) -> None:
    """Each problem with its place and the remedy, exit code 2, and no server was asked."""
    file = written(tmp_path, make("a", tool="toy.make_think"), make("b", "c"))
    said = refusal(run(file))
    assert "/steps/0/tool: there is no tool 'toy.make_think'" in said
    assert "Nearest: toy.make_thing" in said
    assert "/steps/1/needs/0: there is no step 'c'" in said
    assert said.endswith("Nothing was started.")


def test_problems_as_json(tmp_path: Path) -> None:
    """A program gets kind, place, message and remedy of each."""
    ran = run(written(tmp_path, make("a", tool="x.y")), "--json")
    refusal(ran)
    (problem,) = json.loads(ran.out)
    assert (problem["fault"], problem["place"]) == ("unknown_tool", "/steps/0/tool")


def test_dry_run_shows_steps_approvals_and_failure_consequences(tmp_path: Path) -> None:
    """It says what each step does and undoes, who is asked, and what a failure would undo and leave."""
    steps = [
        make("tell", tool="toy.tell_world"),
        make("a"),
        make("b", "tell"),
        make("look", tool="toy.count_things"),
    ]
    ran = run(written(tmp_path, *steps), "--dry-run")
    assert ran.code == 0, ran
    lines = [line.strip() for line in ran.out.splitlines()]
    assert lines.index("Stage 1") < lines.index("a: toy.make_thing world=toy, name=a")
    assert "undo: unmake_thing (unverified)" in lines
    assert "undo: not needed (read-only)" in lines
    assert "approval: required" in lines
    last = lines[lines.index("b: toy.make_thing world=toy, name=b") :]
    assert "if it fails: undo a" in last
    assert "and tell remains: toy.tell_world cannot be undone; an operator must resolve it" in last
    assert any(line.startswith("Note: /steps/0: tell cannot be undone and runs before b") for line in last)
    assert last[-1] == "Dry run: nothing was started."


def test_json_dry_run_lists_stages_pre_approvals_and_undone_steps(tmp_path: Path) -> None:
    """The same for programs."""
    file = written(tmp_path, make("a"), make("tell", "a", tool="toy.tell_world"))
    found = json.loads(run(file, "--dry-run", "--json", "--pre-approve", "toy.tell_world").out)
    assert [(step["step"], step["stage"], step["pre_approved"]) for step in found["steps"]] == [
        ("a", 1, False),
        ("tell", 2, True),
    ]
    assert found["steps"][1]["undone"] == ["a"]


@pytest.mark.parametrize(
    ("name", "content", "words"),
    [
        ("plan.json", "{", "invalid JSON"),
        ("plan.yaml", "steps: [", "invalid YAML"),
        ("plan.json", "[" * 100_000, "is nested too deeply"),
        ("plan.json", " " * 4_000_001, "exceeds the limit of 4000000 bytes"),
        ("plan.yaml", "a: &a [x, *a]\nsteps: []", "line 1: alias *a is undefined or recursive"),
        (
            "plan.yaml",
            "a: &a [x,x,x,x,x,x,x,x,x]\n"
            + "".join(
                f"{b}: &{b} [{','.join([f'*{a}'] * 9)}]\n"
                for a, b in zip("abcdefgh", "bcdefghi", strict=True)
            ),
            "the aliases expand beyond the size limit",
        ),
    ],
    ids=["json", "yaml", "deep", "long", "circular", "aliases"],
)
def test_malformed_or_excessive_plan_file_is_rejected(
    name: str, content: str, words: str, tmp_path: Path
) -> None:
    """What is no plan at all, or meant to exhaust the reader, is refused before it is looked into."""
    (tmp_path / name).write_text(content)
    assert words in refusal(run(str(tmp_path / name)))


def test_plan_exits_0_when_done_and_1_when_undone(program: Program, workflow_id: str, tmp_path: Path) -> None:
    """The command follows it to its end and says by its exit code how it ended."""
    words = program.options(workflow_id)
    done = program.run("plan", written(tmp_path, make("a"), make("b", "a")), *words)
    assert (done.code, "done: all steps are applied" in done.out) == (0, True), done
    undone = program.run("plan", written(tmp_path, make("c"), make("refused", "c")), *words, "--again")
    assert (undone.code, "undone: all applied steps" in undone.out) == (1, True), undone


def test_rerunning_completed_plan_requires_again_or_confirmation(
    program: Program, tmp_path: Path, workflow_id: str
) -> None:
    """While it stands it is not run again without a word: 2, `--again`, or a yes on a terminal."""
    file = written(tmp_path, make("again", tool="toy.make_deduplicated"))
    words = ("plan", file, *program.options(workflow_id))
    assert program.run(*words).code == 0
    refused = program.run(*words)
    assert refused.code == 2, refused
    assert f"{workflow_id} has already completed" in refused.err
    assert "Nothing was started. To run it again, add --again. To undo it: toy undo" in refused.err
    assert program.run(*words, "--again").code == 0
    assert [program.run(*words, typed=f"{answer}\n").code for answer in "ny"] == [2, 0]
