"""The program that opens each guide prints the output that the guide shows."""

import re
import subprocess
import sys
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import URL

from rescind.testing import own_database
from tests.docs.pages import ROOT, replace_text, run_pytest, run_python, text, write_files, write_project
from tests.docs.test_quick_start_page import is_shown, read_transcript
from tests.rescind.adapters.remote.typescript_worker import install_workers
from tests.support.forked import kill_on_exit, read_until, start
from tests.support.polling import wait_until


def assert_transcript(page: str, folder: Path, environment: dict[str, str]) -> None:
    """Run the page's Python and Rescind commands, and compare their output."""
    commands = [entry for entry in read_transcript(text(page)) if entry[0].startswith(("python", "rescind"))]
    assert commands
    for command, shown in commands:
        arguments = command.replace("rescind", "python -m rescind", 1).split()[1:]
        output = run_python(folder, environment, *arguments)
        assert is_shown(shown, output), (command, output)


@pytest.mark.parametrize("page", ["create", "isolation", "tools", "long-sagas", "other-services"])
def test_program_prints_shown_output(page: str, project: Path, stack_environment: dict[str, str]) -> None:
    for name in ("tools", page):
        write_files(f"docs/{name}.md", project)
    assert_transcript(f"docs/{page}.md", project, stack_environment)


@pytest.mark.release
def test_typescript_worker_refunds_the_checkout(project: Path, stack_environment: dict[str, str]) -> None:
    write_files("docs/other-services.md", project)
    replace_text(
        project / "checkout.py", 'plain_client, task_queue="payments"', 'plain_client, task_queue="unused"'
    )
    replace_text(project / "checkout.py", "checkout-17", "checkout-typescript")
    with start(["node", install_workers() / "worker.ts"], stack_environment) as worker, kill_on_exit(worker):
        run_python(project, stack_environment, "checkout.py")
        lines = read_until(worker, "refunded").splitlines()
    assert [line for line in lines if line.startswith(("charged", "refunded"))] == [
        "charged 17",
        "refunded payment-17",
    ]


@pytest.mark.release
def test_recipe_undoes_payment_and_stock(project: Path, stack_environment: dict[str, str]) -> None:
    write_files("docs/recipes.md", project)
    command, log = [sys.executable, "-m", "uvicorn", "provider:app", "--port=0"], project / "uvicorn.log"
    with (
        log.open("w") as out,
        kill_on_exit(subprocess.Popen(command, cwd=project, stdout=out, stderr=out)),
        own_database() as dsn,
    ):
        wait_until(lambda: "running on" in log.read_text(), 150)
        (payments,) = re.findall(r"http://\S+", log.read_text())
        stock = URL.create("postgresql+psycopg", query=conninfo_to_dict(dsn)).render_as_string()
        addresses = {"PAYMENTS_URL": payments, "STOCK_URL": stock}
        assert_transcript("docs/recipes.md", project, stack_environment | addresses)
        with psycopg.connect(dsn) as db:
            assert dict(db.execute("select * from stock").fetchall()) == {"chair": 1, "piano": 1}
    assert re.findall(r'POST (\S+) \S+" 200', log.read_text()) == [
        "/payments",
        "/payments",
        "/payments/1/refund",
    ]


@pytest.mark.release
def test_invoice_is_sent_after_approval(project: Path, stack_environment: dict[str, str]) -> None:
    page, folder = "docs/approvals.md", project / "orders"
    write_project(folder)
    write_files(page, folder)
    command, environment = [sys.executable, "invoices.py"], stack_environment | {"PYTHONPATH": str(ROOT)}
    program = start(command, environment, err=sys.__stderr__, cwd=folder)
    with program, kill_on_exit(program):
        wait_until(lambda: "invoice-30" in run_python(folder, environment, "-m", "rescind", "approvals"), 150)
        assert_transcript(page, folder, environment)
        output, _ = program.communicate(timeout=150)
    assert program.returncode == 0
    assert f"prints `{output.strip()}`" in text(page)


@pytest.mark.release
def test_provider_declarations_pass_conformance_checks(tmp_path: Path) -> None:
    write_files("docs/providers.md", tmp_path)
    (tmp_path / "test_quirks.py").write_text(text("tests/docs/scenarios/quirks.py"))
    process = run_pytest(tmp_path, "--tb=short")
    assert "8 passed" in process.stdout, process.stdout + process.stderr
