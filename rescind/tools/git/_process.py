"""Runs git with a timeout, isolated from user configuration, without leaving child processes behind."""

import functools
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from rescind.evidence import Refused
from rescind.evidence._url_passwords import mask_url_password

_WATCHDOG_SCRIPT = Path(__file__).with_name("_watchdog.py")
_WATCHDOG_GRACE_SECONDS = 3.0
"""Extra time after the timeout before the watchdog itself is killed."""

_INHERITED_GIT_VARIABLES = frozenset(
    {"GIT_SSH", "GIT_SSH_COMMAND", "GIT_SSH_VARIANT", "GIT_ASKPASS", "GIT_SSL_CAINFO", "GIT_SSL_CAPATH"}
)
"""Transport and TLS settings. SSH's files and agent, ~/.netrc and proxy variables also still apply."""

_MIN_GIT_VERSION = (2, 32)
"""The first version that supports GIT_CONFIG_GLOBAL, which is used to ignore user configuration."""

_URL_CREDENTIALS_PATTERN = re.compile(
    r"(?<=://)(?:[^/\s:]*:(?:(?!\d+/)[^']*|[^']*(?=@[^'\s]*')|\S*)|[^/\s]+)(?=@)"
)
"""What looks like a port and a path extends past a space only in a quoted URL."""


class GitFailed(Exception):
    """Git failed or timed out.

    Args:
        command: The git subcommand.
        code: Exit code, negative if git was killed by a signal.
        output: Standard output.
        stderr: Standard error, with URLs and passwords redacted.
    """

    def __init__(self, command: str, code: int, output: str, stderr: str) -> None:
        outcome = "timed out" if code < 0 else f"failed with exit code {code}"
        super().__init__(f"git {command} {outcome}: {stderr or 'no error output'}")
        self.code = code
        self.output = output
        self.stderr = stderr


@dataclass(frozen=True, slots=True)
class GitRunner:
    """Runs git for one repository with one remote, `origin`.

    Attributes:
        directory: The bare repository. It need not exist for commands that only query the remote.
        url: The remote's URL or path.
        alias: The remote's name in error messages.
        transport_config: The user's settings for reaching the remote, as keys and values. A key may repeat.
    """

    directory: Path
    url: str
    alias: str
    transport_config: Sequence[tuple[str, str]] = ()

    def run(self, *args: str, seconds: float) -> str:
        """Run git and return its output. Git and its children are killed after `seconds` or if this process dies.

        Raises:
            GitFailed: Git failed or timed out.
            Refused: Git is missing or too old.
        """
        command = [
            sys.executable,
            "-I",
            "-S",
            str(_WATCHDOG_SCRIPT),
            f"{seconds:.3f}",
            find_git_executable(),
            *args,
        ]
        read_fd, write_fd = os.pipe()
        try:
            process = subprocess.Popen(  # noqa: S603  (the tool has validated the arguments)
                command,
                stdin=read_fd,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                start_new_session=True,
                env=self._build_environment(),
                text=True,
                errors="replace",
            )
            os.close(read_fd)
            output, stderr = _communicate_or_kill(process, seconds + _WATCHDOG_GRACE_SECONDS)
        finally:
            os.close(write_fd)
        if process.returncode:
            raise GitFailed(args[0], process.returncode, output, self._redact_url(stderr))
        return output

    def _build_environment(self) -> dict[str, str]:
        inherited = {name: value for name, value in os.environ.items() if _should_inherit_env_var(name)}
        settings = {"remote.origin.url": self.url, "maintenance.auto": "false", "gc.auto": "0"}
        ssh = (
            {}
            if inherited.keys() & {"GIT_SSH", "GIT_SSH_COMMAND"}
            or "core.sshcommand" in dict(self.transport_config)
            else {"GIT_SSH_COMMAND": "ssh -oBatchMode=yes"}
        )
        return (
            inherited
            | ssh
            | {
                "GIT_DIR": str(self.directory),
                "GIT_CONFIG_GLOBAL": os.devnull,
                "GIT_CONFIG_NOSYSTEM": "1",
                "GIT_TERMINAL_PROMPT": "0",
                "LC_ALL": "C",
            }
            | _git_config_to_env([*self.transport_config, *settings.items()])
        )

    def _redact_url(self, stderr: str) -> str:
        lines = mask_url_password(stderr.replace(self.url, self.alias), self.url).splitlines()
        return "; ".join(_URL_CREDENTIALS_PATTERN.sub("***", line).strip() for line in lines if line.strip())


def _should_inherit_env_var(name: str) -> bool:
    return name in _INHERITED_GIT_VARIABLES or not name.startswith(("GIT_", "SSH_ASKPASS", "LC_", "LANG"))


def _git_config_to_env(settings: Sequence[tuple[str, str]]) -> dict[str, str]:
    """Encode config as environment variables, which git does not pass on to the servers and hooks it starts."""
    variables = {"GIT_CONFIG_COUNT": str(len(settings))}
    for number, (key, value) in enumerate(settings):
        variables |= {f"GIT_CONFIG_KEY_{number}": key, f"GIT_CONFIG_VALUE_{number}": value}
    return variables


def _communicate_or_kill(process: subprocess.Popen[str], seconds: float) -> tuple[str, str]:
    try:
        return process.communicate(timeout=seconds)
    except BaseException:
        os.killpg(process.pid, signal.SIGKILL)
        process.communicate()
        raise


def find_git_executable() -> str:
    """Return the path of git. Raise `Refused` if it is missing or too old."""
    return _require_supported_git(shutil.which("git"))


@functools.cache
def _require_supported_git(program: str | None) -> str:
    """Return `program` if it is a supported git version. Only success is cached."""
    if program is None:
        raise Refused("git is not installed on this worker. Nothing was sent. Install git 2.32 or newer")
    result = subprocess.run([program, "version"], capture_output=True, text=True, check=True)  # noqa: S603  (git from PATH)
    version = re.search(r"(\d+)\.(\d+)", result.stdout)
    if version is None or tuple(map(int, version.groups())) < _MIN_GIT_VERSION:
        raise Refused(
            f"this worker has {result.stdout.strip()}, which cannot be isolated from user configuration. Nothing was "
            "sent. Install git 2.32 or newer"
        )
    return program
