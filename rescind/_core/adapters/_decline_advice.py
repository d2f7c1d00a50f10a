"""Words the advice on how to declare an error that has left a step in doubt. It decides nothing about a step.

The ledger stores each attempt's `OwnError` as a fact, so its encoding must not change.
`tests/rescind/adapters/test_error_rules.py` has the cases.
"""

import builtins
import json
from collections.abc import Sequence
from typing import NamedTuple

from pydantic import JsonValue
from temporalio.exceptions import ApplicationError

from rescind._core.adapters._catch_alls import (
    find_catch_alls,
    format_replacement,
    is_client_error,
)
from rescind._core.adapters._declines import (
    LISTING_MARK,
    OUTAGE_TYPE,
    STATUS_ATTRIBUTES,
    find_server_statuses,
    is_inconclusive,
    is_interruption,
    iter_same_type,
    may_be_unread_response,
    read_own_statuses,
)
from rescind._core.adapters._step_kind import TOOL_KIND, StepKind, get_step_kind, is_remote_tool
from rescind._core.contract._sentences import ADVICE_PREFIX
from rescind._core.contract._tool import AnyTool

_MAX_ADVISED_TYPES = 3
_MAX_TYPE_CHARS = 100

_GENERAL_TYPE = "ApplicationError"
"""Recorded in place of a class that must not be listed. It is read as a catch-all without a classifier."""

_STATUS_CAVEAT = (
    " (but never list a client's class that carries an HTTP status, which also covers lost responses; raise an "
    "exception of your own for the decline)"
)
"""Follows the advice to list a type of which only the name is known."""

_INTERNAL_TYPES = ("NothingHappened", "TooLate", "LookupFailed", "InFlight", "NotFoundError")
"""Rescind or Temporal raises these in place of a call, or the step has already classified them."""


# Advice: which declaration would have spared the operator.
#
# A failed attempt records an `OwnError`, which `describe_for_advice` prepares. If the step ends in doubt,
# `format_advice` turns the recorded errors into a sentence, perhaps on a worker of another release.


class OwnError(NamedTuple):
    """An error that a step's own code raised. The ledger stores the two fields as a JSON array, in this order.

    Attributes:
        type: The failure type, perhaps preceded by `LISTING_MARK`.
        is_final: Whether the error is non-retryable.
    """

    type: str
    is_final: bool

    @property
    def name(self) -> str:
        """The failure type."""
        return self.type.removeprefix(LISTING_MARK)

    @property
    def needs_listing(self) -> bool:
        """Whether only listing its type makes it a decline, because `NON_RETRYABLE` and the classifier do not."""
        return self.type.startswith(LISTING_MARK)

    def to_facts(self, attempt: int) -> dict[str, JsonValue]:
        """Return the member of a step's facts from which the ledger's `fence` reads it."""
        return {f"error_{attempt}": [self.type[:_MAX_TYPE_CHARS], self.is_final]}


def describe_for_advice(
    error: BaseException, own: OwnError, *, is_classified: bool = False
) -> OwnError | None:
    """Return what to record of a call's error, or None if an alert must not advise declaring it.

    An error that is inconclusive, or that a classifier has already seen (`is_classified`), is marked as needing a
    listing. It can still be a decline, which only the author knows: a SOAP service declines with a 500, and IAM with a
    409 that its classifier leaves open.
    """
    if not _can_be_advised(error):
        return None
    if any(map(_covers_any_status, iter_same_type(error))):
        own = own._replace(type=_GENERAL_TYPE)
    if is_classified or is_inconclusive(error, has_lookup=False):
        return own._replace(type=LISTING_MARK + own.type)
    return own


def _can_be_advised(error: BaseException) -> bool:
    """Return whether an error may be a decline. Of the 5xx responses, only a 500 in no known client's class may."""
    statuses = find_server_statuses(error)
    is_wrapped_500 = statuses == {500} and not is_client_error(error)
    if is_interruption(error) or may_be_unread_response(error):
        return False
    return is_wrapped_500 or not statuses


def _covers_any_status(error: BaseException) -> bool:
    """Return whether an unknown client's class may stand for a 502 as well as for the decline that it now carries.

    A class that fixes its status, as in `class SoldOut: status = 409`, stands for one answer.
    """
    is_fixed = any(
        isinstance(getattr(type(error), name, None), int) and name not in vars(error)
        for name in STATUS_ATTRIBUTES
    )
    return bool(read_own_statuses(error)) and not (is_fixed or is_client_error(error))


def format_advice(tool: AnyTool, errors: Sequence[OwnError | None]) -> str:
    """Return the sentence that names what would have settled a step in doubt, or nothing.

    `errors` has an item for each attempt with an unknown outcome. It is None if the attempt recorded no error, as after
    a timeout. After even one such attempt, only a lookup would have helped.
    """
    remedies = list[str]()
    known = sorted({error for error in errors if error})
    if all(errors) and 0 < len(known) <= _MAX_ADVISED_TYPES:
        remedies.append(_format_declaration(tool, known))
    if not tool.lookup:
        remedies.append(_format_lookup_advice(tool))
    if not remedies:
        return ""
    return ADVICE_PREFIX + "; otherwise ".join(remedies)


def _format_lookup_advice(tool: AnyTool) -> str:
    kind = get_step_kind(tool)
    write = "Increment" if tool.detect_conflicts is False else "Create"
    is_locked_by_keywords = (
        tool.lock and not kind.writes
    )  # such as an overwrite, which neither kind describes
    option = "lookup=" if kind is TOOL_KIND or is_locked_by_keywords else f"writes={write}(lookup=...)"
    return kind.adapt_advice(tool, f"declare {option} with a function that finds the call's effect")


def _format_declaration(tool: AnyTool, errors: Sequence[OwnError]) -> str:
    """Say how to declare these errors as having no effect.

    Each error falls into one of three groups: `NON_RETRYABLE` would cover it, it is a catch-all that the author must
    replace, or it can be declared by its name.
    """
    kind = get_step_kind(tool)
    # `NON_RETRYABLE` is safe for a catch-all, because it leaves out timeouts and 5xx responses. A `Tool` cannot use it.
    non_retryable = list[OwnError]()
    if kind is not TOOL_KIND:
        non_retryable = [error for error in errors if error.is_final and not error.needs_listing]
    uncovered = [error for error in errors if error not in non_retryable]
    catch_alls = find_catch_alls(*(error.name for error in uncovered))
    by_name = [error for error in uncovered if error.name not in catch_alls]

    remedies = list[str]()
    if non_retryable or by_name:
        action = (
            _format_raise(by_name) if kind is TOOL_KIND else _format_options(kind, non_retryable, by_name)
        )
        remedy = f"{action} if such errors always mean that the call had no effect"
        suggests_type_names = bool(by_name or _list_specific_names(non_retryable))
        if suggests_type_names and is_remote_tool(tool.name):
            remedy += _STATUS_CAVEAT
        remedies.append(remedy)
    if catch_alls:
        is_open = any(error.needs_listing for error in errors)
        remedies.append(kind.format_replacement(tool, catch_alls, is_open=is_open))
    return "; also ".join(remedies)


def _format_raise(errors: Sequence[OwnError]) -> str:
    """Say what a `Tool`, which lists no errors, should raise instead of these."""
    name = "Refused" if all(error.is_final for error in errors) else "NothingHappened"
    types = ", ".join(error.name for error in errors)
    return f"raise rescind.evidence.{name} instead of {types} (or declare classify_error=)"


def _format_options(kind: StepKind, non_retryable: Sequence[OwnError], by_name: Sequence[OwnError]) -> str:
    """Say which `rejected=` and `refused=` an `undoable` or remote step should declare for these errors."""
    options = list[str]()
    if non_retryable:
        specific = _list_specific_names(non_retryable)
        alternative = f" (or just rejected={json.dumps(specific)})" if specific else ""
        options.append(f"rejected=NON_RETRYABLE{alternative}")
    if listed := [error.name for error in by_name if error.needs_listing]:
        options.append(f"{kind.decline_option}={json.dumps(listed)}")
    if retried := [error.name for error in by_name if not error.needs_listing]:
        option = f"refused={json.dumps(retried)}"
        if kind.takes_classifier:
            option += " (or classify_error=)"
        if kind.decline_option != "refused":
            option += ", or the same in `rejected` to end the retries,"
        options.append(option)
    return f"declare {' and '.join(options)}"


def _list_specific_names(errors: Sequence[OwnError]) -> list[str]:
    """Return the names of the errors that are not catch-alls."""
    return [error.name for error in errors if not find_catch_alls(error.name)]


def format_stall_advice(error: str, *, is_remote: bool = False) -> str:
    """Return the sentence that shows how to end the retries of a call, given its error as `Type: message`."""
    name = error.partition(": ")[0]
    failure = ApplicationError(error, type=name)
    # A built-in type such as `TypeError` can also come from the code after a write.
    is_general = find_catch_alls(name) or hasattr(builtins, name)
    if not _can_be_advised(failure) or OUTAGE_TYPE.search(name):
        return ""
    if is_general and find_server_statuses(failure):  # a 500 can be a decline only in a class of its own
        return ""
    if name in _INTERNAL_TYPES or not name.isidentifier():
        return ""
    remedy = (
        format_replacement({}, option="rejected", can_classify=False)
        if is_general
        else f"declare rejected={json.dumps([name])} and not `refused`{_STATUS_CAVEAT}"
    )
    other = (
        "A Nexus step lists it in `refused` instead, and its handler must end the retries"
        if is_remote
        else "A `Tool` raises rescind.evidence.Refused"
    )
    return f". If this error is a final decline without an effect, {remedy}. {other}"
