"""The example explains the mistakes of a user who adds commands or settings to it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import boto3
import pytest
import typer

from command_line._local_services import _has_boto3_client
from command_line.starter_app import add_workflow_command
from command_line.worker_app import _list_provider_notes
from embedded import environment
from embedded._ignored_settings import list_ignored_settings_notes
from embedded.environment import only
from rescind.cli import ExitCode
from rescind.cli._exit import _run_to_exit_code
from tests.docs.errors.sockets import get_refused_address
from tests.support.commands import invoke
from tests.support.forked import read_until
from tests.support.own_worker import OWN_ACCOUNTS, start_own_worker

if TYPE_CHECKING:
    from pathlib import Path

    from embedded import Description
    from tests.support.application import Application
    from workflows.book_trip import Trip


def build_app(parse) -> typer.Typer:
    app = typer.Typer()
    add_workflow_command(app, "own", parse, lambda: None)
    return app


def test_parser_may_import_its_return_type_only_for_type_checking() -> None:
    def parse(*, nights: int = 1) -> tuple[Trip, object]:
        raise typer.Exit(nights + 1)

    assert invoke(build_app(parse), "--nights", "6").code == 7


def test_flag_type_that_is_not_imported_gets_the_fix_and_no_blame(capsys: pytest.CaptureFixture[str]) -> None:
    def parse(*, file: Path) -> None: ...

    assert _run_to_exit_code(build_app(parse)) == ExitCode.OUR_BUG
    advice = capsys.readouterr().err.splitlines()[-1]
    assert "TYPE_CHECKING" in advice
    assert "bug" not in advice


def test_worker_on_local_services_names_ignored_settings_without_values(
    idle_application: Application, stack: Description
) -> None:
    own = {
        "RESCIND_SMTP": "127.0.0.1:hidden",
        "SMTP_PASSWORD": "hidden",
        "RESCIND_MAIL_SENDER": "a@example.com",
    }
    with idle_application.started(
        "worker.py", "--embedded", "--directory", str(stack.directory), **own
    ) as worker:
        output = read_until(worker, "polls the task queue")
    assert [name for name in own if name in output] == ["RESCIND_SMTP", "SMTP_PASSWORD"]
    assert "hidden" not in output
    assert "boto3" not in output


@pytest.mark.usefixtures("idle_application")
def test_caller_in_the_same_process_gets_a_worker_and_a_warning(stack: Description, tmp_path: Path) -> None:
    wrapper = ("-c", "import worker; worker.run(worker.app)", f"--directory={stack.directory}")
    with start_own_worker(tmp_path, "", *wrapper) as worker:
        assert "WARNING" in read_until(worker, f"process {worker.pid} polls the task queue")


@pytest.mark.usefixtures("idle_application")
def test_account_that_a_module_adds_on_import_is_removed_with_a_warning(
    stack: Description, tmp_path: Path
) -> None:
    step = "import os; os.environ.setdefault('SMTP_PASSWORD', 'hidden')"
    with start_own_worker(tmp_path, step, "worker.py", f"--directory={stack.directory}") as worker:
        output = read_until(worker, "polls the task queue")
    assert "SMTP_PASSWORD" in output
    assert "WARNING" in output


@pytest.mark.parametrize("setter", ["__setitem__", "setdefault"])  # `load_dotenv()` acts like the second
def test_server_that_a_module_names_on_import_is_used_with_the_own_accounts(
    stack: Description, tmp_path: Path, setter: str
) -> None:
    address = get_refused_address()
    step = f"""
import os
os.environ.{setter}("TEMPORAL_ADDRESS", {address!r})
os.environ.{setter}("RESCIND_LEDGER_DSN", "host=127.0.0.1 port=9")
with open("read.txt", "w") as file:
    file.write(os.environ["RESCIND_SMTP"] + " " + os.environ["RESCIND_LEDGER_DSN"])
"""
    with start_own_worker(tmp_path, step, "worker.py", f"--directory={stack.directory}") as worker:
        read_until(worker, address)
        assert worker.wait() == ExitCode.UNREACHABLE
    assert (tmp_path / "read.txt").read_text() == f"{OWN_ACCOUNTS['RESCIND_SMTP']} host=127.0.0.1 port=9"


def test_profile_that_a_module_names_is_used_even_if_it_then_needs_an_own_account(
    stack: Description, tmp_path: Path
) -> None:
    address = get_refused_address()
    (tmp_path / "own.toml").write_text(f"[profile.own]\naddress = '{address}'\n")
    step = f"""
import os
os.environ["TEMPORAL_CONFIG_FILE"] = {str(tmp_path / "own.toml")!r}
os.environ.setdefault("TEMPORAL_PROFILE", "own")
os.environ.setdefault("RESCIND_LEDGER_DSN", "host=127.0.0.1 port=9")
os.chdir("/")
KEY = os.environ["STRIPE_API_KEY"]
"""
    with start_own_worker(tmp_path, step, "worker.py", f"--directory={stack.directory}") as worker:
        assert "Traceback" not in read_until(worker, address)
        assert worker.wait() == ExitCode.UNREACHABLE


@pytest.mark.usefixtures("idle_application")
def test_module_that_looks_for_the_local_services_itself_gets_them(
    stack: Description, tmp_path: Path
) -> None:
    step = f"""
import os, pathlib, embedded.found
embedded.found.use_running(pathlib.Path({str(stack.directory)!r}), named=None)
"""
    with start_own_worker(tmp_path, step, "worker.py", f"--directory={stack.directory}") as worker:
        assert f"local services in {stack.directory}" in read_until(worker, "polls the task queue")


@pytest.mark.usefixtures("idle_application")
def test_unregistered_undo_stops_the_worker_without_a_traceback(stack: Description, tmp_path: Path) -> None:
    step = "import activities.catalogue as listed; listed.ACTIVITIES.remove(listed.cancel_seats)"
    with start_own_worker(tmp_path, step, "worker.py", f"--directory={stack.directory}") as worker:
        output = worker.stdout.read()
        assert worker.wait() == ExitCode.OUR_BUG
    assert "cancel_seats" in output
    assert "catalogue.py" in output
    assert "Traceback" not in output


def test_client_of_any_boto3_session_gets_a_warning() -> None:
    _client = boto3.Session("test", "test", region_name="us-east-1").client("s3")
    assert _has_boto3_client()


def test_shell_without_own_settings_gets_no_note(
    stack: Description, stack_environment: dict[str, str]
) -> None:
    for shell in ({"SSH_TTY": "/dev/pts/0", "RESCIND_SMTP": "", "LANG": "C"}, stack_environment):
        assert list_ignored_settings_notes(shell, environment(stack, shell)) == []
    with only(stack_environment):
        assert _list_provider_notes() == []


@pytest.mark.parametrize(("name", "value"), [("RESCIND_FLIGHTS_URL", ""), ("RESCIND_ALERT_URLS", "hidden")])
def test_worker_on_own_servers_names_a_missing_or_unused_setting(
    name: str, value: str, stack_environment: dict[str, str]
) -> None:
    with only(stack_environment | {name: value}):
        (note,) = _list_provider_notes()
    assert name in note


def test_approve_before_the_start_says_that_there_is_no_saga(idle_application: Application) -> None:
    ran = idle_application.starter("approve", "not-started")
    assert ran.code == ExitCode.BAD_INPUT
    assert "no saga" in ran.err
    assert "starter.py approvals" in ran.err
