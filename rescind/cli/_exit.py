"""Turns the end of a command into a message and an exit code, and exits the process."""

import asyncio
import atexit
import logging
import os
import sys
import threading
import traceback
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from io import TextIOWrapper
from typing import Any, NoReturn

import typer

from rescind._core.encryption._keys import explain_encryption_error
from rescind._core.ledger._errors import LedgerNotInstalled
from rescind._core.protocol._formatting import escape_control_characters
from rescind._operator._errors import ExitCode, Stopped

_THREAD_WAIT_SECONDS = 3


def run(app: typer.Typer | Coroutine[Any, Any, int]) -> NoReturn:
    """Run a Typer application or a coroutine, then exit the process with its exit code.

    A command sets the code by raising `typer.Exit` or `Stopped`; a coroutine returns it. Usage errors exit with 2,
    Ctrl-C with 130, and unexpected exceptions with 70 and a traceback.

    The process exits normally, so `atexit` handlers run. But if a thread is still busy after three seconds, such as
    that of a step which has outlasted a worker's shutdown, the process ends without waiting for it or for the handlers.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            stream.reconfigure(errors="replace")
    code = int(_run_to_exit_code(app))
    _flush_output()
    limit_wait_for_threads(code)
    sys.exit(code)


def limit_wait_for_threads(code: int) -> None:
    """End the process with `code` if the interpreter waits too long for its threads before the `atexit` handlers.

    The limit begins with the interpreter's shutdown, because a caller may catch `SystemExit` and go on. That shutdown
    first stops the idle threads of every executor, so the end of such a thread announces it.
    """
    have_threads_ended = threading.Event()

    def watch(executor: ThreadPoolExecutor, idle_thread: threading.Thread) -> None:
        with executor:
            idle_thread.join()
        if not have_threads_ended.wait(_THREAD_WAIT_SECONDS):
            leave(code)

    executor = ThreadPoolExecutor(1)
    idle_thread = executor.submit(threading.current_thread).result()
    threading.Thread(target=watch, args=(executor, idle_thread), daemon=True).start()
    atexit.register(have_threads_ended.set)  # the last handler runs first, so the others may take any time


def leave(code: int) -> NoReturn:
    """Flush all output and exit immediately, without waiting for threads or running `atexit` handlers."""
    logging.shutdown()
    _flush_output()
    os._exit(code)


def _flush_output() -> None:
    """Discard what a broken pipe does not take, because the interpreter would replace the exit code with 120."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):  # a closed stream, or one without a descriptor
            try:
                stream.flush()
            except OSError:
                os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())


def _run_to_exit_code(program: typer.Typer | Coroutine[Any, Any, int]) -> int:
    is_command = isinstance(program, typer.Typer)
    try:
        if not isinstance(program, typer.Typer):
            return asyncio.run(program)
        typer.main.get_command(program)()
    except SystemExit as system_exit:
        if isinstance(system_exit.code, int | None):
            return system_exit.code or ExitCode.DONE
        typer.echo(system_exit.code, err=True)  # as Python does for `sys.exit("message")`
        return 1
    except BaseException as error:  # noqa: BLE001  (top-level handler)
        return report_error(error, is_command=is_command)
    return ExitCode.DONE


def report_error(error: BaseException, *, is_command: bool) -> ExitCode:
    """Print the error that has ended a command or a script, and return its exit code."""
    if isinstance(error, Stopped):
        message = str(error).replace("\n\t", " ")  # libpq indents its hints with a tab
        typer.echo(escape_control_characters(message), err=True)
        return error.code
    if isinstance(error, KeyboardInterrupt):
        if not is_command:
            typer.echo(f"Interrupted. {_STILL_RUNNING_MESSAGE}", err=True)
        return ExitCode.INTERRUPTED
    return _report_unhandled_error(error, is_command=is_command)


def _report_unhandled_error(error: BaseException, *, is_command: bool) -> ExitCode:
    # A command that starts local servers also installs their ledger, which the installer can refuse.
    is_refusal = is_command and isinstance(error, LedgerNotInstalled)
    message = str(error) if is_refusal else explain_encryption_error(error)
    if message:
        typer.echo(escape_control_characters(message), err=True)
        return ExitCode.UNREACHABLE
    if isinstance(cause := error.__cause__, ImportError) and cause.name == "RescindPlugin":
        typer.echo(str(cause), err=True)  # the sandbox's traceback would bury it
    elif is_command:
        _print_crash_traceback(error)
    else:
        traceback.print_exc()
        typer.echo(_STILL_RUNNING_MESSAGE, err=True)
    return ExitCode.OUR_BUG


_STILL_RUNNING_MESSAGE = "Any workflow that was started keeps running; `rescind list` shows its saga."


def _print_crash_traceback(error: BaseException) -> None:
    """Assign no blame, because a command also runs the application's own code."""
    advice = (
        "Define or import that name. Typer and Temporal read annotations at run time, so import their types outside "
        "`if TYPE_CHECKING:`."
        if type(error) is NameError
        else "Its traceback shows where it was raised."
    )
    with suppress(OSError):
        traceback.print_exc()
        typer.echo(
            f"\nThe command stopped at the error above. {advice} Any saga that was started keeps running.",
            err=True,
        )
