"""`rescind.cli.run` turns the end of a command or a coroutine into an exit code and a message."""

import pytest

from rescind.cli import ExitCode, Stopped
from rescind.cli._exit import _run_to_exit_code
from tests.rescind.cli.program import Program


@pytest.mark.parametrize(
    ("ends_with", "code", "said"),
    [
        (Stopped("no server", ExitCode.UNREACHABLE), 4, "no server"),
        (KeyboardInterrupt(), 130, "Interrupted. Any workflow that was started keeps running"),
        (KeyError("order"), 70, "KeyError: 'order'"),
    ],
)
def test_program_exception_maps_to_exit_code_without_bug_report_request(
    capsys: pytest.CaptureFixture[str], ends_with: BaseException, code: int, said: str
) -> None:
    """It has the commands' exit codes, and its own bugs are not called Rescind's."""

    async def program() -> int:
        raise ends_with

    assert _run_to_exit_code(program()) == code
    err = capsys.readouterr().err
    assert said in err
    assert "Please report" not in err


def test_its_own_exit_code() -> None:
    """What it answers with is the process's exit code."""

    async def program() -> int:
        return 1

    assert _run_to_exit_code(program()) == 1


@pytest.mark.parametrize(
    ("word", "code", "texts"),
    [
        ("--help", 0, ["Usage"]),
        ("nonsense", 2, ["Usage"]),
        ("break-down", 70, ["KeyError: 'a bug'", "keeps running"]),
    ],
)
def test_process_exits_with_code_of_its_command(
    unattended: Program, word: str, code: int, texts: list[str]
) -> None:
    with unattended.started(word) as process:
        output, _ = process.communicate()
    assert (process.returncode, [text for text in texts if text not in output]) == (code, [])
