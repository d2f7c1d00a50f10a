"""Names the code that has sent a request, because a request's path can hold a secret or name a customer."""

import hashlib
import linecache
import sys
import sysconfig
from functools import lru_cache
from pathlib import Path
from types import CodeType, FrameType
from typing import NamedTuple

_LIBRARY_FOLDERS = (sysconfig.get_path("stdlib"), sysconfig.get_path("purelib"), "<")
"""Frozen and generated code has a name such as `<string>`."""


class _Call(NamedTuple):
    code: CodeType
    line: int
    module: str


type Stack = tuple[_Call, ...]
"""The calls between Rescind and a client's connection, the outermost first."""


class Sender(NamedTuple):
    """The code that has sent a request.

    Attributes:
        line: The file and line of the step's own code, as in `steps.py:42`.
        mark: That function's name, with a digest of the source of the application's lines and of the names of the
            client's functions. So it survives an edit that only moves those lines, and tells an SDK's login from the
            write that the same line makes.
    """

    line: str
    mark: str


def capture_stack() -> Stack:
    """Return the calls up to the caller. This runs for every write, so it formats nothing."""
    calls = list[_Call]()
    frame: FrameType | None = sys._getframe()  # pyright: ignore[reportPrivateUsage]  # noqa: SLF001  (documented, and ten times as fast as `inspect`)
    while frame is not None:
        module: str = frame.f_globals.get("__name__", "")
        if module.startswith(("rescind._core.worker", "asyncio.events")):  # the task or thread begins here
            break
        if not module.startswith(("rescind._core", "rescind.agents", "rescind.testing")):
            calls.append(_Call(frame.f_code, frame.f_lineno, module))
        frame = frame.f_back
    return tuple(reversed(calls))


@lru_cache(maxsize=1024)
def describe_sender(stack: Stack, operation: str) -> Sender:
    """Describe a stack. If the application is installed like a library, its outermost call stands for it."""
    own = [call for call in stack if not call.code.co_filename.startswith(_LIBRARY_FOLDERS)] or stack[:1]
    if not own:
        return Sender("an unknown line", "unknown")
    below = stack[stack.index(own[-1]) + 1 :]
    client = below[0].module.partition(".")[0] if below else ""
    # The calls of other packages are left out, because Sentry or OpenTelemetry may add some in one deployment only.
    names = {call.code.co_qualname for call in below if call.module.partition(".")[0] == client}
    sources = [linecache.getline(call.code.co_filename, call.line).strip() for call in own]
    digest = hashlib.sha256(repr((sources, sorted(names), operation)).encode()).hexdigest()[:6]
    step = own[0]
    return Sender(f"{Path(step.code.co_filename).name}:{step.line}", f"{step.code.co_name}#{digest}")
