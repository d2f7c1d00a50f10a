"""Reads facts from stored messages. No other module looks inside a text that `_sentences.py` defines.

A history or the ledger has these facts only as words, either because an earlier release wrote the record or because it
has no field for them. For example, a timer has nothing but its label. Code that hands a fact to other code in the same
process passes a value instead, and a new stored fact gets a field.
"""

import re
from collections.abc import Sequence

from pydantic import JsonValue

from rescind._core.contract import _sentences
from rescind._core.contract._models import Grade

_WAIT_PREFIXES = (
    _sentences.RETRY_WAIT_PREFIX,
    _sentences.OUTCOME_WAIT_PREFIX,
    _sentences.UNDO_WAIT_PREFIX,
    _sentences.IN_FLIGHT_WAIT_PREFIX,
)

_ERROR_TYPE_PATTERN = re.compile(
    f"(?:^|{_sentences.LAST_ATTEMPT_PREFIX}|{_sentences.LOOKUP_FAILED_PREFIX}|{_sentences.FAILED_WITH_PREFIX})"
    r"(?:ApplicationError: )?+([A-Z]\w*|[a-z_]+): "
)


# A step's error


def is_wait_message(message: str | None) -> bool:
    """Return whether a message only says that its attempt waits for a request that may still take effect.

    An activity waits by failing, so that Temporal runs it again. A message that begins with a provider's error is no
    such message. The ledger puts the failure's type first.
    """
    return message is not None and message.removeprefix("InFlight: ").startswith(_WAIT_PREFIXES)


def read_advice(error: str | None) -> str:
    """Return the advice with which a step's error ends, including `ADVICE_PREFIX`, or an empty string."""
    _, prefix, advice = (error or "").rpartition(_sentences.ADVICE_PREFIX)
    return prefix + advice if prefix else ""


def split_advice(text: str) -> tuple[str, str]:
    """Split a text after the full stop that precedes its first advice. Without any, the second part is empty."""
    problem, prefix, advice = text.partition(_sentences.ADVICE_PREFIX)
    return problem + prefix[:1], prefix[1:] + advice


def read_error_type(error: str) -> str | None:
    """Return the type in an error, which the ledger records as `Type: message` after any words of Rescind's own."""
    match = _ERROR_TYPE_PATTERN.search(error)
    return match[1] if match else None


def read_call_error(note: str) -> str | None:
    """Return the call's own error from the note of a step in doubt, or None if the text has no such part."""
    error, separator, _ = note.partition(_sentences.DOUBT_SEPARATOR)
    return error if separator else None


def notes_possible_duplicate(error: str | None) -> bool:
    """Return whether an error says that the step may have taken effect twice. A newer record also has a field."""
    return _sentences.POSSIBLE_DUPLICATE_MESSAGE in (error or "")


def was_not_started(message: str) -> bool:
    """Return whether an activity's failure says that the ledger rejected the attempt before its call."""
    return _sentences.NOT_STARTED_MARK in message


# The detail of an undo


def is_unrepeated_undo(detail: str | None) -> bool:
    """Return whether the step counts as undone although its compensation never returned."""
    return _sentences.UNREPEATED_MARK in (detail or "")


def was_undone_by_another(detail: str) -> bool:
    """Return whether the effect disappeared while its step was stuck."""
    return _sentences.NOT_OUR_UNDO_SUFFIX in detail


# Reports and findings


def is_placeholder_summary(summary: str) -> bool:
    """Return whether the workflow that reported a step did not know its request."""
    return summary.endswith(f"({_sentences.OTHER_RUN_ORIGIN})")


def read_undo_request(error: str) -> str | None:
    """Return who requested an undo and why, or None if a report's error is that of a failure."""
    if not error.startswith(_sentences.REQUESTED_UNDO_PREFIX):
        return None
    return error.removeprefix(_sentences.REQUESTED_UNDO_PREFIX)


def remove_last_error(problem: str) -> str:
    """Return a finding's problem without the error that it quotes at its end."""
    return problem.partition(_sentences.LAST_ERROR_PREFIX)[0]


def offers_resume(to_do: str) -> bool:
    """Return whether the finding about an unfinished saga was written for a workflow that can be reset."""
    return _sentences.RESUME_COMMAND_PREFIX in to_do


# Labels in Temporal


def read_grades(table: Sequence[JsonValue]) -> list[Grade]:
    """Return the grades in the last line of a seal's table."""
    line = str(table[-1]) if table else ""
    if not line.startswith(_sentences.GRADES_PREFIX):
        return []
    names = line.removeprefix(_sentences.GRADES_PREFIX).split(", ")
    return [grade for grade in Grade if grade in names]


def is_decision_timer(label: str) -> bool:
    """Return whether a timer is Rescind's own, and only makes the workflow read the ledger."""
    return label.startswith((_sentences.OPERATOR_TIMER_PREFIX, _sentences.APPROVAL_TIMER_PREFIX))


def read_schedule_settings(note: str) -> str | None:
    """Return the JSON in the note of the sweeper's schedule, or None if the note is another text."""
    if not note.startswith(_sentences.SCHEDULE_NOTE_PREFIX):
        return None
    return note.removeprefix(_sentences.SCHEDULE_NOTE_PREFIX)
