"""`NON_RETRYABLE`: which errors count as a step's own, and how to declare those that left a step in doubt."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from pydantic import JsonValue
from temporalio.exceptions import ApplicationError

from rescind._core.adapters._step_kind import TOOL_KIND, get_step_kind, is_remote_tool
from rescind._core.contract._tool import AnyTool

NON_RETRYABLE: Final[str] = "rescind.NON_RETRYABLE"
"""For `rejected=`, alone or in a list: every non-retryable error that the activity itself raises had no effect.

That is an `ApplicationError` with `non_retryable=True`, or a type in the call's `non_retryable_error_types`. Declare it
only if the activity raises none of them after it has written something. It does not cover an error that `refused` or
`classify_error` knows, nor a timeout, a cancellation, a lost connection or an error raised from one of those. Rescind
knows the last by the names that common HTTP and database clients use, so keep a client's other errors retryable.
"""

ADVICE_PREFIX = ". To prevent this doubt, "
"""Starts the last sentence of the error of a step in doubt. It names options and error types, but no values."""

_INTERRUPTION = re.compile(
    r"Timeout|DeadlineExceeded|IncompleteRead|(Remote|Server)Disconnected|ProtocolError$"
    r"|Connection(Reset|Aborted|Closed|Lost)?(Error|Exception)$"
    r"|^(Cancelled|BrokenPipe|Read|Write|ClientOS|ClientPayload|ChunkedEncoding|SSL|SSLEOF|Operational)Error$"
    r"|^(AutoReconnect|SocketException|StopIteration|PayloadsTooLarge)$"
)
"""What common clients raise instead of an answer. Few have a built-in error as its base class or cause.

A remote error has only a name. Matching too much is safe, because the lookup or an operator then decides.
"""

_MAX_ADVISED_TYPES, _MAX_TYPE_CHARS = 3, 100


class OwnError(NamedTuple):
    """An error that a step's own code raised. `is_final` means that it is non-retryable."""

    type: str
    is_final: bool

    def to_facts(self, attempt: int) -> dict[str, JsonValue]:
        """Return the member of a step's facts from which the ledger's `fence` reads it."""
        return {f"error_{attempt}": [self.type[:_MAX_TYPE_CHARS], self.is_final]}


def is_interruption(error: BaseException | None) -> bool:
    """Return whether a call was cut short, so that its error is no answer of the provider.

    For example, `raise ApplicationError(..., non_retryable=True) from timeout` prevents a second charge, but the first
    may have been made.
    """
    seen = set[int]()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        name = (isinstance(error, ApplicationError) and error.type) or type(error).__name__
        is_unanswered = isinstance(error, TimeoutError | ExceptionGroup) or not isinstance(error, Exception)
        if is_unanswered or _INTERRUPTION.search(name):
            return True
        error = error.__cause__ or error.__context__
    return False


def format_advice(tool: AnyTool, errors: Sequence[OwnError | None]) -> str:
    """Return the sentence that names what would have settled a step in doubt, or nothing.

    `errors` has an item for each attempt with an unknown outcome. After one timeout, only a lookup would have helped.
    """
    remedies = [] if tool.lookup else ["declare lookup= with a function that finds the call's effect"]
    known = sorted({error for error in errors if error})
    if all(errors) and 0 < len(known) <= _MAX_ADVISED_TYPES:
        remedies.insert(
            0, f"{_format_declaration(tool, known)} if such errors always mean that the call had no effect"
        )
    return ADVICE_PREFIX + "; otherwise ".join(remedies) if remedies else ""


def _format_declaration(tool: AnyTool, errors: Sequence[OwnError]) -> str:
    if get_step_kind(tool) is TOOL_KIND:
        name = "Refused" if all(error.is_final for error in errors) else "NothingHappened"
        types = ", ".join(error.type for error in errors)
        return f"raise rescind.evidence.{name} instead of {types} (or declare classify_error=)"
    # The name `ApplicationError` would also match the errors that mean something else.
    final = [error.type for error in errors if error.is_final and error.type != "ApplicationError"]
    retried = [error.type for error in errors if not error.is_final]
    options = ["rejected=NON_RETRYABLE"] if len(retried) < len(errors) else []
    options += [f"(or just rejected={json.dumps(final)})"] if final else []
    options += ["and"] if options and retried else []
    options += [f"refused={json.dumps(retried)}"] if retried else []
    options += ["(or classify_error=)"] if retried and not is_remote_tool(tool.name) else []
    return " ".join(["declare", *options])
