"""Builds and runs a declaration's commands, so that data never becomes a program, an option or shell code."""

import asyncio
import os
import re
import shutil
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import PurePath
from typing import Any, cast

from pydantic import JsonValue

from rescind.mcp.declarations._expressions import EvaluationError, is_expression

_INTERPRETER = re.compile(r"(a|ba|c|da|fi|k|mk|tc|z)?sh|pwsh|powershell|cmd|ssh|su|watch")
"""Programs that read their arguments as shell code."""

_LAUNCHER = re.compile(r"env|xargs|sudo|doas|nice|nohup|time|timeout|busybox|[gmn]?awk|g?sed")
"""Programs that take the name or the text of another program as an ordinary argument."""

_CODE_OPTIONS = frozenset({"-c", "-e", "--command", "--eval", "--exec", "-exec", "-execdir"})
_SCRIPT_RUNNER = re.compile(r"(python|pypy|perl|ruby|php|lua)[\d.]*|node(js)?|deno|bun|tsx|Rscript|osascript")
_PACKAGE_RUNNER = re.compile(
    r"uvx?|pipx|poetry|pdm|conda|np[mx]|pnp[mx]|yarn|bunx|cargo|go|docker|podman|kubectl"
)
"""Programs that start another one, and may consume a `--` instead of passing it on."""

_RUN_SUBCOMMANDS = frozenset({"run", "exec", "eval", "tool", "x", "dlx"})
_BEFORE_SCRIPT = re.compile(r"--|-[BEIOPSbqsu]*[cem]?")
"""Options after which the next argument is known to be the script, its text or its module."""

_POINTER_BYTES = 8


def check_command(command: Sequence[JsonValue]) -> Iterator[tuple[int, str]]:
    """Yield the position and the description of each argument that is invalid or could be run as code."""
    program = PurePath(str(command[0])).name
    names = [PurePath(str(item)).name for item in command]
    has_shell = any(map(_INTERPRETER.fullmatch, names))
    has_launcher = any(map(_LAUNCHER.fullmatch, names if _PACKAGE_RUNNER.fullmatch(program) else [program]))
    for index, argument in enumerate(command):
        if isinstance(argument, bool) or not isinstance(argument, str | int | float):
            yield index, "an argument must be a string. Quote it"
        elif not is_expression(argument):
            continue
        elif index == 0:
            yield index, "the program cannot be an expression. Write its name"
        elif has_shell or has_launcher:
            yield index, "data cannot be passed to a shell or a launcher. Run the program or script directly"
        elif str(command[index - 1]) in _CODE_OPTIONS or _lacks_script(command[:index]):
            yield (
                index,
                "this argument could be run as code. Name a script before it, with no option directly before the "
                "script, or use the option's long name",
            )
    if "/" in str(command[0]) and not str(command[0]).startswith(("/", "$")):
        yield (
            0,
            "a relative path would depend on the working directory. Use an absolute path or a name on PATH",
        )


def _lacks_script(start: Sequence[JsonValue]) -> bool:
    """Return whether a command starts a runner without certainly naming what it runs."""
    is_waiting = False
    for index, item in enumerate(map(str, start)):
        name = PurePath(item).name
        previous = str(start[index - 1])
        if (is_waiting or not index) and (_SCRIPT_RUNNER.fullmatch(name) or _PACKAGE_RUNNER.fullmatch(name)):
            is_waiting = True
        elif not (item.startswith(("-", "$")) or item in _RUN_SUBCOMMANDS):
            may_be_option_value = previous.startswith("-") and not _BEFORE_SCRIPT.fullmatch(previous)
            is_waiting = is_waiting and may_be_option_value
    return is_waiting


def _has_ended_options(start: Sequence[JsonValue]) -> bool:
    """Return whether the last literal is a `--` that reaches the program. A literal after it may name another one."""
    last = next(item for item in reversed(start) if not is_expression(item))
    return last == "--" and not _PACKAGE_RUNNER.fullmatch(PurePath(str(start[0])).name)


def build_command(command: Sequence[JsonValue], fill: Callable[[JsonValue], Any]) -> list[str]:
    """Evaluate a command's expressions. One that gives a list gives one argument for each item."""
    arguments: list[str] = []
    for index, template in enumerate(command):
        value = fill(template)
        for item in cast("list[object]", value) if isinstance(value, list) else [value]:
            if isinstance(item, bool) or not isinstance(item, str | int | float) or "\0" in str(item):
                raise EvaluationError(f"{template} is not a string that {command[0]} can take as an argument")
            if (
                is_expression(template)
                and str(item).startswith("-")
                and not _has_ended_options(command[:index])
            ):
                raise EvaluationError(
                    f"{str(item)[:100]!r} starts with '-', so {command[0]} would read it as an option"
                )
            arguments.append(str(item))
    return arguments


def explain_unstartable(arguments: Sequence[str]) -> str | None:
    """Return why the operating system would refuse to start a command."""
    if not shutil.which(arguments[0], path=_get_search_path()):
        return f"the program {arguments[0]} is not installed"
    sizes = [len(argument.encode(errors="replace")) + 1 for argument in arguments]
    environment = [len(name) + len(value) + 2 for name, value in os.environb.items()]
    total = sum(size + _POINTER_BYTES for size in (*sizes, *environment))
    limit = os.sysconf("SC_ARG_MAX") - os.sysconf("SC_PAGESIZE")  # the rest is for the program's path
    each = 32 * os.sysconf("SC_PAGESIZE") if sys.platform == "linux" else limit  # MAX_ARG_STRLEN
    if max(sizes) > each or total > limit:
        return f"{sum(sizes)} bytes of arguments are more than the system can pass to {arguments[0]}"
    return None


def _get_search_path() -> str:
    return os.pathsep.join(filter(os.path.isabs, os.get_exec_path()))  # never the project's directory


async def run_command(arguments: Sequence[str], cwd: str | None) -> tuple[bool, str]:
    """Return whether the program succeeded, and its output or error message. Cancellation kills the program."""
    search_path = _get_search_path()
    try:
        process = await asyncio.create_subprocess_exec(
            *arguments,
            cwd=cwd,
            env={**os.environ, "LC_ALL": "C", "PATH": search_path},  # `absent` compares untranslated messages
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            start_new_session=True,
        )
    except (OSError, ValueError) as error:
        return False, f"cannot run {arguments[0]} on this machine: {error}"
    try:
        output, errors = await process.communicate()
    except BaseException:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()
        raise
    if process.returncode:
        message = errors.decode(errors="backslashreplace").strip()
        return False, message or f"{arguments[0]} exited with {process.returncode}"
    return True, output.decode(errors="backslashreplace").removesuffix("\n")
