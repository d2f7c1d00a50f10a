"""How `rescind init` and `rescind ledger` treat missing and unusable input."""

import os

import pytest

from rescind.cli import ExitCode
from rescind.ledger import install
from rescind_dev.found import NAMED_BY
from tests.support.forked import run, start

RESCIND = ("-m", "rescind")


@pytest.mark.parametrize("target", ["file", "file/project", pytest.param("x" * 300, id="too long")])
def test_init_into_a_file(tmp_path, target):
    """The path is invalid input, and the file is kept."""
    (tmp_path / "file").write_text("kept")
    assert run([*RESCIND, "init", str(tmp_path / target)], os.environ).code == ExitCode.BAD_INPUT
    assert (tmp_path / "file").read_text() == "kept"


def test_verify_an_unknown_saga_in_a_project(tmp_path, stack, stack_environment):
    """The command finds the project's ledger, and does not report success for a prefix that matches nothing."""
    install(stack_environment["RESCIND_LEDGER_ADMIN_DSN"], workers=["rescind_ledger_worker"])
    (tmp_path / ".rescind").symlink_to(stack.directory)
    environment = {name: value for name, value in os.environ.items() if name not in NAMED_BY}
    with start([*RESCIND, "ledger", "verify", "--saga", "order-17"], environment, cwd=tmp_path) as process:
        output = process.stdout.read()
        assert process.wait(60) == ExitCode.BAD_INPUT
    assert "order-17" in output


@pytest.mark.parametrize("command", ["install", "verify"])
def test_connection_error_is_readable(tmp_path, command):
    """The tab in libpq's message is not printed as an escape sequence."""
    result = run([*RESCIND, "ledger", command, "--dsn", f"host={tmp_path}"], os.environ)
    assert result.code == ExitCode.UNREACHABLE
    assert "\\u0009" not in result.err
