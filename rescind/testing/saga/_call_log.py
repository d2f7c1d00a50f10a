"""Records what a run's calls, lookups and compensations did, so that advice can name the function that is wrong."""

import inspect
from collections.abc import Callable
from typing import Any

from pydantic import JsonValue

from rescind._core.adapters._activity_context import get_current_attempt
from rescind._core.adapters._encoding import encode_value, get_payload_converter
from rescind._core.adapters._lookup import Observation
from rescind._core.contract._models import Absent
from rescind._core.protocol._payloads import StepResult
from rescind._core.protocol._states import RecordState
from rescind._core.worker.runtime._tool_values import serialize_result
from rescind.evidence import Conflict, Refused, Unproven

type ToolFunction = Callable[[Any], Any]

_RETURNED_IN_VAIN_PREFIX = "the compensation returned"
"""Starts the errors that Rescind raises in the name of a compensation which has not undone its step."""


class CallLog:
    """The facts about one run's functions, by the display name of their step or compensation.

    Attributes:
        missed: The steps whose lookup found nothing after their call had returned.
        declined: The functions that have themselves stated that they cannot do their work.
    """

    def __init__(self) -> None:
        self.missed = set[str]()
        self.declined = set[str]()
        self._first_results = dict[str, object]()
        self._recorded_results = dict[str, JsonValue]()
        self._found_results = dict[str, JsonValue]()  # the first answer by name after the call had returned
        self._calls_with_key = set[str]()
        self._lookups_by_key = set[str]()

    def has_returned(self, step: str) -> bool:
        """Return whether the step's function has returned, even if its response was then lost."""
        return step in self._first_results

    def has_other_result(self, step: str) -> bool:
        """Return whether a retry or the lookup has given the step another result than its first call returned."""
        if not (self.has_returned(step) and step in self._recorded_results):
            return False
        return serialize_result(None, self._first_results[step]).value != self._recorded_results[step]

    def has_found_earlier_record(self, step: str, earlier: CallLog) -> bool:
        """Return whether the lookup answered with an earlier run's result, after the call had returned another."""
        if not (step in self._found_results and earlier.has_returned(step)):
            return False
        own, theirs = (getattr(log._first_results[step], "value", None) for log in (self, earlier))  # noqa: SLF001  (the same class)
        return own != theirs == self._found_results[step]

    def lacks_key(self, step: str) -> bool:
        """Return whether an activity's lookup searched by an idempotency key for which the activity never asked."""
        return self.has_returned(step) and step in self._lookups_by_key - self._calls_with_key

    def note_outcome(self, step: str, outcome: object) -> None:
        """Record what one of Rescind's activities has reported to the workflow about a step."""
        if isinstance(outcome, StepResult) and outcome.state is RecordState.APPLIED:
            self._recorded_results[step] = outcome.result

    def watch_call(self, function: ToolFunction, name: str) -> ToolFunction:
        """Wrap the function of a step or a compensation."""

        def note_result(result: object) -> None:
            self._first_results.setdefault(name, result)
            attempt = get_current_attempt()
            if attempt and any(key.was_read for key in attempt.provided_keys):
                self._calls_with_key.add(name)

        def note_error(error: Exception) -> None:
            is_stated = isinstance(error, Refused | Unproven | Conflict)
            if is_stated and not str(error).startswith(_RETURNED_IN_VAIN_PREFIX):
                self.declined.add(name)

        return _observe(function, note_result, note_error)

    def watch_lookup(self, function: ToolFunction, step: str) -> ToolFunction:
        """Wrap the lookup of a step."""

        def note_answer(answer: object) -> None:
            if isinstance(answer, Observation):
                if answer.is_keyed and answer.has_read_key:
                    self._lookups_by_key.add(step)
                if self.has_returned(step) and not answer.is_keyed and answer.to_baseline().digest:
                    found = encode_value(answer.found.result, get_payload_converter())
                    self._found_results.setdefault(step, found)
                answer = answer.value
            if self.has_returned(step) and (answer is None or isinstance(answer, Absent)):
                self.missed.add(step)

        return _observe(function, note_answer, lambda _: None)


def _observe(
    function: ToolFunction, note_result: Callable[[object], None], note_error: Callable[[Exception], None]
) -> ToolFunction:
    """Report how each call of a function ends. A synchronous function stays synchronous."""

    async def call_async(argument: object) -> object:
        try:
            result = await function(argument)
        except Exception as error:
            note_error(error)
            raise
        note_result(result)
        return result

    def call(argument: object) -> object:
        try:
            result = function(argument)
        except Exception as error:
            note_error(error)
            raise
        note_result(result)
        return result

    return call_async if inspect.iscoroutinefunction(function) else call
