"""The `agent` command: a model proposes a plan, revises it after a failure, or with `--steps` chooses each step."""

import json
import signal
import subprocess
import sys
import threading
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from embedded.environment import only
from embedded.scripted_model import HANG, KEY, Held, Http, Scripted, Words, calls, scripted_model
from rescind.cli import ExitCode
from tests.rescind.cli.program import Program
from tests.rescind.cli.toy_program import app
from tests.rescind.planner.conftest import make
from tests.support.commands import invoke
from tests.support.forked import CommandResult
from tests.support.polling import wait_until


@pytest.fixture
def model() -> Iterator[Scripted]:
    """A model, whose answers each test writes."""
    with scripted_model() as running:
        yield running


def run(program: Program, model: Scripted, *words: str, **options: Any) -> CommandResult:
    """Run the command with a goal, on the program's queue."""
    asking = program.with_settings(**model.environment(), COLUMNS="160")
    return asking.run("agent", "make things", "--task-queue", program.task_queue, *words, **options)


def start(program: Program, model: Scripted, workflow_id: str, *words: str) -> Any:
    """Start the command as a process, which is killed when the block exits."""
    asking = program.with_settings(**model.environment())
    return asking.started("agent", "make things", *program.options(workflow_id), *words)


def wait_for_requests(model: Scripted, count: int, process: subprocess.Popen[str]) -> None:
    wait_until(lambda: len(model.asked) >= count or process.poll() is not None)
    assert len(model.asked) >= count, process.communicate()


def stopped(ran: CommandResult, code: ExitCode) -> str:
    assert ran.code == code, ran
    return ran.err


@pytest.mark.parametrize(
    ("words", "settings", "said"),
    [
        (["--yes"], {"RESCIND_MODEL": ""}, "RESCIND_MODEL=provider:name"),
        (
            ["--yes"],
            {"OPENAI_BASE_URL": None, "OPENAI_API_KEY": None},
            "Set the `OPENAI_API_KEY` environment",
        ),
        (["--yes"], {"OPENAI_BASE_URL": "", "OPENAI_API_KEY": ""}, "Missing credentials"),
        (["--yes", "--model", "nobody:x"], {}, "Unknown model: nobody:x"),
        (["--yes", "--model", "test"], {}, "Invalid model name 'test'"),
        (["--yes", "--model", "groq:x"], {}, "pydantic-ai-slim[groq]"),
        (["--yes", "--tools", "toy.make_thin"], {}, "Nearest: toy.make_thing"),
        (["--yes", "--pre-approve", "toy.tell"], {}, "Nearest: toy.tell_world"),
        (["--dry-run", "--save", "README.md"], {}, "README.md already exists"),
        (["--steps", "--dry-run"], {}, "--steps creates no plan"),
        ([], {}, "Cannot ask for confirmation"),
    ],
)
def test_missing_option_or_setting_exits_2_before_model_request(
    words: list[str], settings: dict[str, str | None], said: str, unattended: Program, model: Scripted
) -> None:
    """It is told what to set or write before the model is asked; exit code 2."""
    environment = unattended.environment | model.environment() | settings
    environment = {name: value for name, value in environment.items() if value is not None}
    assert said in stopped(
        invoke(app, "agent", "make things", *words, environment=environment), ExitCode.BAD_INPUT
    )
    assert model.asked == []


def test_without_the_extra(unattended: Program, model: Scripted, monkeypatch: pytest.MonkeyPatch) -> None:
    """Where the planner is not installed, the command says how it is."""
    monkeypatch.setitem(sys.modules, "rescind.planner", None)
    said = stopped(run(unattended, model, "--dry-run"), ExitCode.BAD_INPUT)
    assert "[planner]" in said


@pytest.mark.usefixtures("no_wait_for_worker")
def test_agent_without_worker_exits_before_model_request(unattended: Program, model: Scripted) -> None:
    """A model is not asked for a plan that nobody would run."""
    assert "No worker polls" in stopped(run(unattended, model, "--yes"), ExitCode.UNREACHABLE)
    assert model.asked == []


def test_dry_run_shows_full_escaped_plan_and_saves_it_without_running(
    unattended: Program, model: Scripted, tmp_path: Path
) -> None:
    """The plan is shown in full, with what hides in it, and what it would undo; it is kept, and nothing is started."""
    hidden = "x" * 200 + "\x1b[2K\u202e; DROP TABLE everything"
    step = {"id": "a", "tool": "toy.make_thing", "arguments": {"world": "toy", "name": hidden}}
    model.answers = [{"steps": [step]}]
    file = tmp_path / "plan.json"
    ran = run(unattended, model, "--dry-run", "--tools", "toy.make_thing", "--save", str(file))
    assert ran.code == 0, ran
    assert "DROP TABLE everything" in ran.out
    assert r"\u001b[2K\u202e" in ran.out
    assert "\x1b" not in ran.out
    assert "\u202e" not in ran.out
    assert "undo: unmake_thing (unverified)" in ran.out
    assert ran.out.rstrip().endswith("Dry run: nothing was started.")
    kept = json.loads(file.read_text())
    assert (kept["goal"], kept["steps"]) == ("make things", [step])
    assert [tool["name"] for tool in model.said(0)["tools"]] == ["toy.make_thing"]


NO_PLAN: list[tuple[list[Any], ExitCode, str]] = [
    ([{"steps": [make("a", "nobody")]}] * 4, ExitCode.BAD_INPUT, "no valid plan in 4 attempts"),
    ([{"steps": [], "declined": "No\x1b[2K way."}], ExitCode.BAD_INPUT, r"plan this goal: No\u001b[2K way."),
    ([Http(401, KEY)], ExitCode.BAD_INPUT, "the API key was rejected"),
    ([Http(400)], ExitCode.UNREACHABLE, "returned HTTP 400"),
]  # fmt: skip


@pytest.mark.parametrize(
    ("answers", "code", "said"),
    NO_PLAN,
    ids=["never sound", "declined", "wrong key", "refused"],
)  # fmt: skip
def test_failed_planning_reports_reason_and_runs_nothing(
    answers: list[Any], code: ExitCode, said: str, unattended: Program, model: Scripted
) -> None:
    """It is said why there is none, and that nothing was run."""
    model.answers = answers
    words = stopped(run(unattended, model, "--dry-run"), code)
    assert said in words
    assert "Nothing was run" in words


@pytest.mark.release
def test_yes_runs_plan_without_prompt_and_exit_code_reflects_outcome(
    program: Program, model: Scripted, workflow_id: str
) -> None:
    """With --yes nobody is asked; it runs as any plan, and the exit code says how it ended."""
    model.answers = [
        {"steps": [make("agent-a"), make("agent-b", "agent-a")]},
        {"steps": [make("agent-c"), make("refused", "agent-c")]},
    ]
    done = run(program, model, "--yes", "--workflow-id", workflow_id)
    assert (done.code, "done: all steps are applied" in done.out) == (0, True), done
    undone = run(program, model, "--yes", "--workflow-id", workflow_id)
    assert (undone.code, "undone: all applied steps" in undone.out) == (1, True), undone


@pytest.mark.release
@pytest.mark.parametrize(
    ("answer", "code", "said", "recorded"),
    [
        ("y\n", 0, "done: all steps are applied", 0),
        ("n\n", 2, "Plan declined. Nothing was run.", 2),
        ("", 130, "Interrupted. Nothing was run.", 2),
    ],
    ids=["yes", "no", "end of input"],
)
def test_plan_is_shown_before_prompt_and_runs_only_if_confirmed(
    answer: str, code: int, said: str, recorded: int, program: Program, model: Scripted, workflow_id: str
) -> None:
    """The plan is shown before the question, and runs after a yes and only then."""
    model.answers = [{"steps": [make(f"asked-{code}")]}]
    # With FORCE_COLOR the progress is the live table of a terminal.
    ran = run(program, model, "--workflow-id", workflow_id, typed=answer, FORCE_COLOR="1", TERM="dumb")
    shown = ran.out + ran.err
    assert ran.code == code, ran
    assert -1 < shown.index('"tool": "toy.make_thing"') < shown.index("Run this plan?")
    assert said in shown
    assert program.run("show", workflow_id).code == recorded


@pytest.mark.release
def test_ctrl_c_during_planning_exits_130_and_runs_nothing(
    program: Program, model: Scripted, workflow_id: str
) -> None:
    model.answers = [HANG]
    with start(program, model, workflow_id, "--yes") as process:
        wait_for_requests(model, 1, process)
        process.send_signal(signal.SIGINT)
        shown, _ = process.communicate()
    assert (process.returncode, "Interrupted. Nothing was run." in shown) == (130, True), shown


def fails() -> dict[str, Any]:
    """A plan that makes a thing of its own, and fails at its second step."""
    thing = {"world": "toy", "name": f"before-{uuid.uuid4().hex[:8]}"}
    return {"steps": [make("before") | {"arguments": thing}, make("refused", "before")]}


REVISE = ("--continuations", "1")


@pytest.mark.release
def test_revised_plan_continues_after_failed_step_and_commits(
    program: Program, model: Scripted, workflow_id: str
) -> None:
    """With --yes nobody is asked."""
    model.answers = [fails(), {"steps": [make("instead")]}]
    done = run(program, model, "--workflow-id", workflow_id, *REVISE, "--yes")
    assert (done.code, "done: committed" in done.out) == (0, True), done
    assert [word for word in ("plan.go_on", "after=refused", "then=instead") if word not in done.out] == []


@pytest.mark.release
def test_saga_without_valid_revision_is_undone_with_both_errors(
    program: Program, model: Scripted, workflow_id: str
) -> None:
    model.answers = [fails()] + [{"steps": [make("before")]}] * 4
    undone = run(program, model, "--workflow-id", workflow_id, *REVISE, "--yes")
    assert (undone.code, len(model.asked)) == (1, 5), undone
    assert "refused#1 failed: refused is not allowed" in undone.out
    assert "the model produced no valid plan in 4 attempts" in " ".join(undone.out.split())


@pytest.mark.release
def test_revised_plan_is_listed_in_approvals_and_commits_once_approved(
    program: Program, model: Scripted, workflow_id: str
) -> None:
    """`approvals` shows the whole of it, `approve` lets it go on, and the command that follows sees it through."""
    model.answers = [fails(), {"steps": [make(f"agreed-{uuid.uuid4().hex[:8]}")]}]
    words = ("agent", "make things", *program.options(workflow_id), *REVISE)
    with only(program.environment | model.environment()), ThreadPoolExecutor(1) as beside:
        following = beside.submit(invoke, app, *words, stdin="y\n", is_terminal=True)
        wait_until(lambda: following.done() or workflow_id in invoke(app, "approvals").out, 120)
        assert not following.done(), following.result()
        waiting = invoke(app, "approvals").out
        assert invoke(app, "approve", workflow_id, "--note", "fine").code == 0
        done = following.result()
    assert (done.code, "done: committed" in done.out) == (0, True), done
    details = (
        "then=agreed-",
        "    agreed-",
        '"world": "toy"',
        "undo: unmake_thing",
        "if it fails: undo before",
    )
    assert [text for text in details if text not in waiting.partition(workflow_id)[2]] == []


@pytest.mark.release
def test_worker_crash_during_replanning_resumes_without_repeating_steps(
    unattended: Program, model: Scripted, workflow_id: str
) -> None:
    """The next worker goes on from the same place, with the answer, and nothing is done twice."""
    program, free = replace(unattended, task_queue=workflow_id), threading.Event()
    model.answers = [fails(), Held({"steps": [make("instead")]}, free)]
    with (
        program.worker({"make refused": ["refuse"]}) as first,
        start(program, model, workflow_id, *REVISE, "--yes") as process,
    ):
        wait_for_requests(model, 2, process)
        first.kill()
        first.wait()
        free.set()
        with program.worker():
            shown, _ = process.communicate()
    assert (process.returncode, "done: committed" in shown) == (0, True), shown
    assert len(model.asked) == 2
    assert "before#2" not in shown


@pytest.mark.release
def test_command_crash_during_replanning_undoes_saga_with_reason(
    program: Program, model: Scripted, workflow_id: str
) -> None:
    """Nobody has the key any more: all is undone, and whoever watches is told why."""
    model.answers = [fails(), HANG]
    with start(program, model, workflow_id, *REVISE, "--yes") as process:
        wait_for_requests(model, 2, process)
    undone = program.run("watch", workflow_id)
    assert undone.code == 1, undone
    assert "refused#1 failed: refused is not allowed" in undone.out
    assert "no worker picked up the model request within 20 seconds" in " ".join(undone.out.split())


def call_to_make(name: str) -> Any:
    """Return a model's answer that makes a thing."""
    return calls(("toy-make_thing", {"world": "toy", "name": name, "padding": None}))


@pytest.mark.release
def test_steps_are_shown_with_their_rollbacks_and_the_escaped_summary(
    program: Program, model: Scripted, workflow_id: str
) -> None:
    model.answers = [
        call_to_make("kept"),
        calls(("savepoint", {})),
        call_to_make("other"),
        call_to_make("refused"),
        calls(("undo_to", {"savepoint": "savepoint-1"})),
        calls(("finish", {"summary": "One is there.\x1b[2K", "success": True})),
    ]
    done = run(program, model, "--steps", "--workflow-id", workflow_id)
    assert (done.code, "name=kept" in done.out) == (0, True), done
    assert r"openai-chat:scripted says: One is there.\u001b[2K" in done.out
    shown = program.run("show", workflow_id).out
    assert "undone" in next(line for line in shown.splitlines() if "name=other" in line)


@pytest.mark.release
def test_agent_that_gives_up_exits_1_with_its_reason(
    program: Program, model: Scripted, workflow_id: str
) -> None:
    model.answers = [call_to_make(workflow_id), calls(("give_up", {"reason": "it rains"}))]
    undone = run(program, model, "--steps", "--workflow-id", workflow_id)
    assert (undone.code, "the agent has given up: it rains" in undone.out) == (1, True), undone


@pytest.mark.release
def test_ctrl_c_between_steps_exits_130_and_saga_is_undone(
    program: Program, model: Scripted, workflow_id: str
) -> None:
    """Nobody asks the model any more, so the saga is undone, as the command says."""
    model.answers = [call_to_make(workflow_id), Held(Words("done"), free := threading.Event())]
    with start(program, model, workflow_id, "--steps") as process:
        wait_for_requests(model, 2, process)
        process.send_signal(signal.SIGINT)
        shown, _ = process.communicate()
    free.set()
    assert (process.returncode, "will be undone in 30 seconds" in shown) == (130, True), shown
    watched = program.run("watch", workflow_id)
    assert (watched.code, "undone: all applied steps" in watched.out) == (1, True), watched


def test_steps_output_has_the_rejected_calls_and_the_models_question(
    program: Program, model: Scripted, workflow_id: str
) -> None:
    invalid = calls(("toy-make_thing", {"world": "toy", "name": 7}))
    model.answers = [invalid, Words("Which name?\x1b[2K"), Words("Please say."), Words("Please say.")]
    undone = run(program, model, "--steps", "--workflow-id", workflow_id)
    assert (undone.code, undone.out.count("Please say.")) == (1, 1), undone
    assert "toy-make_thing: Invalid arguments" in undone.out
    assert r"Which name?\u001b[2K" in undone.out
