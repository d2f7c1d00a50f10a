"""The error that ends an operator's request, and the exit codes of the commands."""

from enum import IntEnum


class ExitCode(IntEnum):
    """The exit code of a command. `NOT_CLEAN` means that an operator is needed, `OUR_BUG` an unexpected error."""

    DONE = 0
    UNDONE = 1
    BAD_INPUT = 2
    NOT_CLEAN = 3
    UNREACHABLE = 4
    OUR_BUG = 70  # EX_SOFTWARE in <sysexits.h>
    INTERRUPTED = 130


class Stopped(Exception):
    """Ends a command: `run` prints the message to standard error and exits with `code`."""

    def __init__(self, message: str, code: ExitCode) -> None:
        super().__init__(message)
        self.code = code
