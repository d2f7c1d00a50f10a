"""A reader adds a workflow to the example, and moves the example to other servers, as the manual says."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psycopg
import pytest

from embedded import Description, isolated
from embedded.environment import only
from embedded.world import snapshot
from embedded.world._aws import s3_client
from rescind_dev import postgres
from tests.docs.pages import ROOT, find_blocks, replace_text, text, write_files
from tests.docs.test_starter_commands import NEW_WORKFLOW, check_documented_output, make_up
from tests.rescind.namespaces import new_namespace
from tests.support.application import Application
from tests.support.forked import kill_on_exit, read_until, start
from tests.support.stack_fixture import server_binary_variables

RUNNING, _, TESTING = NEW_WORKFLOW.partition("### Test it")
PLAIN_WORKFLOW = """
from temporalio.exceptions import ApplicationError

@workflow.defn
class Plain:
    @workflow.run
    async def run(self, fail: bool = False) -> None:
        await workflow.execute_activity("delete_report", args=["env-docs", "old.txt"], **OPTIONS)
        if fail:
            raise ApplicationError("out of paper")
"""


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A copy of the example, with the page's files and its diff."""
    for name in ("activities", "workflows"):
        shutil.copytree(ROOT / name, tmp_path / name)
    for name in ("worker.py", "starter.py", "pyproject.toml"):
        shutil.copy(ROOT / name, tmp_path)
    write_files("docs/example.md", tmp_path)
    for name, lines in re.findall(r"(?m)^--- (\S+)\n((?:[+ ].*\n)+)", RUNNING):
        (context,) = re.findall(r"(?m)^ (.*\n)", lines)
        replace_text(tmp_path / name, context, re.sub(r"(?m)^.", "", lines))
    return tmp_path


def run_in(folder: Path, environment: dict[str, str], line: str) -> tuple[int, str]:
    """Start a new interpreter, because a fork has already imported the original example."""
    command = [sys.executable, *shlex.split(line)]
    with kill_on_exit(start(command, environment | {"PYTHONPATH": str(ROOT)}, cwd=folder)) as process:
        output = process.stdout.read()
        return process.wait(), output


def test_files_to_copy_import_nothing_private() -> None:
    blocks = [code for _, code in find_blocks("docs/example.md", "file")]
    for code in [*blocks, text("docs/samples/example/test_publish_report.py")]:
        assert not re.findall(r"(?m)^ *(?:from|import) .*\b_", code)


def test_new_workflows_run_with_and_without_a_saga(checkout: Path, idle_application: Application) -> None:
    with (checkout / "workflows/publish_report.py").open("a") as file:
        file.write(PLAIN_WORKFLOW)
    replace_text(
        checkout / "worker.py", "import PublishReport\nWORKFLOWS = (", "import *\nWORKFLOWS = (Plain,"
    )
    environment, queue = idle_application.environment | {"PYTHONPATH": str(ROOT)}, idle_application.task_queue
    lines = re.findall(r"(?m)^\$ python (.*)", RUNNING)
    lines += [lines[1], "starter.py start Plain", "starter.py start Plain --input true --workflow-id plain"]
    command = [sys.executable, "-u", "worker.py", "--task-queue", queue]
    with kill_on_exit(start(command, environment, cwd=checkout)) as worker:
        read_until(worker, "polls the task queue")
        results = [run_in(checkout, environment, f"{line} --task-queue {queue}") for line in lines]
    codes, (*documented, repeated, plain, failed) = zip(*results, strict=True)
    assert codes == (0, 0, 1, 2, 0, 1), results
    check_documented_output(RUNNING, "".join(documented))
    with only(environment):
        assert (
            s3_client(environment["RESCIND_S3_ENDPOINT"]).list_objects_v2(Bucket="env-docs")["KeyCount"] == 1
        )
    assert "--again" in repeated
    assert plain.endswith("Result: null\n")
    watched = idle_application.starter("watch", "plain")
    assert watched.code == 1
    for output in (failed, watched.out):
        assert "out of paper" in output
        assert "rolled back" not in output


def test_story_still_passes_its_test_with_the_new_workflow(checkout: Path) -> None:
    shutil.copytree(ROOT / "tests", checkout / "tests", ignore=shutil.ignore_patterns("__pycache__"))
    story = "tests/workflows/test_commit_and_rollback.py::test_trip_books_flight_and_rooms_and_sends_one_mail"
    environment = isolated(os.environ, checkout) | server_binary_variables()
    code, output = run_in(checkout, environment, f"-m pytest {story}")
    assert code == 0, output


@pytest.mark.release
def test_new_workflow_passes_check_saga(checkout: Path) -> None:
    (line,) = re.findall(r"(?m)^\$ python (.*)", TESTING)
    code, output = run_in(checkout, isolated(os.environ, checkout) | server_binary_variables(), line)
    assert code == 0, output
    check_documented_output(TESTING, output)


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[subprocess.Popen[str]]:
    """A shell beside `make up`, with an active virtual environment."""
    with make_up(tmp_path) as environment:
        path = os.pathsep.join(
            [str(Path(sys.executable).parent), str(postgres.binaries()), environment["PATH"]]
        )
        with start(["bash"], environment | {"PATH": path}, session=True, has_input=True) as shell:
            yield shell
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)


@pytest.mark.trial
async def test_guide_moves_one_service_at_a_time(
    stack: Description, stack_environment: dict[str, str], terminal: subprocess.Popen[str]
) -> None:
    """The tests' shared servers play the reader's own."""
    own, port = stack_environment, stack.services["postgres"].port
    namespace = await new_namespace(own["TEMPORAL_ADDRESS"], "own")
    with psycopg.connect(own["RESCIND_LEDGER_ADMIN_DSN"], autocommit=True) as connection:
        connection.execute("create database own_systems")
    page = text("docs/own-systems.md")
    for old, new in {
        "$ . .venv/bin/activate\n": "",
        "temporal.example.com:7233": own["TEMPORAL_ADDRESS"],
        "NAMESPACE=shop": f"NAMESPACE={namespace}",
        "namespace shop": f"namespace {namespace}",
        "admin@": f"{postgres.ADMIN}:{stack.password}@",
        "db.example.com/shop": f"127.0.0.1:{port}/own_systems",
        "mail.example.com:587 RESCIND_SMTP_USERNAME=shop RESCIND_SMTP_PASSWORD=change-me": own[
            "RESCIND_SMTP"
        ],
        "https://s3.example.com": own["RESCIND_S3_ENDPOINT"],
    }.items():
        assert old in page
        page = page.replace(old, new)
    printed = ""
    for line in re.findall(r"(?m)^\$ (.*)", page):
        if line.endswith("&"):
            terminal.stdin.write(f"{line}\n")
            printed += read_until(terminal, "polls the task queue")
        else:
            terminal.stdin.write(f"{line}\necho exit code $?\n")
            printed += read_until(terminal, "exit code")
            assert printed.split()[-1] == ("1" if "broken" in line else "0"), printed
    check_documented_output(page, printed)
    world = snapshot(own)
    assert "Your trip lima" in str(world)
    assert "Your trip riga" not in str(world)
    assert "your-new-bucket" in (stack.directory / "aws.jsonl").read_text()
    assert "your-new-bucket" not in world.buckets
