"""`rescind.cli.run` turns the end of a command or a coroutine into an exit code and a message."""

import subprocess
import sys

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
        (SystemExit("no such order"), 1, "no such order"),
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


PROGRAM = """
import atexit, os, sys, threading
from concurrent.futures import ThreadPoolExecutor

from rescind.cli import _exit, run

threads = ThreadPoolExecutor()


async def main():
    {body}
    return 5


run(main())
"""
CATCH_EXIT = """
try:
    run(main())
except SystemExit as ended:
    os.system("true")
    print("caught", ended.code, flush=True)
    os._exit(7)
"""


def run_program(*body: str) -> subprocess.CompletedProcess[str]:
    source = PROGRAM.format(body="; ".join(body))
    return subprocess.run([sys.executable, "-c", source], capture_output=True, text=True, check=False)


def test_atexit_handlers_run_to_their_end() -> None:
    """The handler waits for every other thread, so the one that limits the wait for threads must have stopped."""
    ran = run_program(
        "_exit._THREAD_WAIT_SECONDS = 3600",
        "threads.submit(int)",
        "atexit.register(print, 'closed')",
        "atexit.register(lambda: [each.join() for each in threading.enumerate()[1:]])",
    )
    assert (ran.returncode, ran.stdout, ran.stderr) == (5, "closed\n", "")


@pytest.mark.parametrize(("end", "code"), [("pass", 5), ("raise KeyboardInterrupt", 130)])
def test_stuck_thread_does_not_keep_the_process_alive(end: str, code: int) -> None:
    ran = run_program(
        "_exit._THREAD_WAIT_SECONDS = 0", "threads.submit(threading.Event().wait)", "print('done')", end
    )
    assert (ran.returncode, ran.stdout) == (code, "done\n")


def test_program_that_catches_the_exit_goes_on() -> None:
    """A limit of zero seconds would pass while it waits for another program."""
    source = PROGRAM.format(body="_exit._THREAD_WAIT_SECONDS = 0").replace("run(main())", CATCH_EXIT)
    ran = subprocess.run([sys.executable, "-c", source], capture_output=True, text=True, check=False)
    assert (ran.returncode, ran.stdout) == (7, "caught 5\n")


def test_broken_pipe_does_not_replace_the_exit_code() -> None:
    ran = run_program(
        "sys.stdout = open(1, 'w', closefd=False)",
        "print('unread')",
        "reader, writer = os.pipe()",
        "os.dup2(writer, 1)",
        "os.close(reader)",
    )
    assert (ran.returncode, ran.stderr) == (5, "")
