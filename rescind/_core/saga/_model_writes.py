"""What a saga remembers of its models' writes: which of them lack a checked success, and which were repeats.

`_model_success.py` and `ModelCall.reject_repeat` apply the rules.
"""

import asyncio
import importlib
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Literal
from weakref import WeakKeyDictionary

from pydantic import JsonValue
from temporalio import workflow

from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._report import Record
from rescind._core.saga._patches import Marker

_check_counts = WeakKeyDictionary[asyncio.AbstractEventLoop, Counter[str]]()
"""The number of checks of each kind, by run. Each run has an event loop of its own."""


def record_refusal(kind: Literal["arguments", "mask", "repeat", "tools"], *, is_refused: bool) -> bool:
    """Return `is_refused`, or on replay what the run decided. Call it for every check, because checks are numbered.

    Only a refusal writes a marker. So a history from before the check replays, and so does one whose declarations have
    changed since, for example because the author has added the field that was unknown.
    """
    counts = _check_counts.setdefault(asyncio.get_running_loop(), Counter())
    counts[kind] += 1
    may_be_refused = is_refused or workflow.unsafe.is_replaying()
    return may_be_refused and Marker.REFUSED_BY_CHECK.is_active(f"{kind}-{counts[kind]}")


@dataclass(eq=False)
class RefusedRepeat:
    """A call that was not run because it equals a step or has a mask. It lets one equal call of a later response run.

    Attributes:
        tool: The tool's name.
        request: The request, with its defaults.
        moment: When it was refused, comparable with `ModelResponse.begun`.
        requests: The saga's number of model requests at that time.
    """

    tool: str
    request: JsonValue
    moment: int
    requests: int


class ModelWrites:
    """The writes of a saga's models.

    Attributes:
        refused_repeats: The refusals that no later call has used.
    """

    def __init__(self, *, has_unchecked: bool) -> None:
        self.refused_repeats: list[RefusedRepeat] = []
        self._is_inherited_unchecked = has_unchecked
        self._unchecked: list[tuple[object, Callable[[], bool]]] = []
        self._filled_requests: dict[str, JsonValue] = {}

    @property
    def has_unchecked(self) -> bool:
        """Whether a commit would keep a write that no checked success has covered."""
        return self._is_inherited_unchecked or any(is_kept() for _, is_kept in self._unchecked)

    def has_unchecked_from(self, origin: object) -> bool:
        """Return whether a block or handler has made a write since the last checked success."""
        return any(each is origin for each, _ in self._unchecked)

    def add_unchecked(self, origin: object, is_kept: Callable[[], bool]) -> None:
        """Note a write that a block or handler has made. `is_kept` says whether a commit would still keep it."""
        self._unchecked.append((origin, is_kept))

    def mark_checked(self) -> None:
        """Let a commit keep the writes so far."""
        self._is_inherited_unchecked = False
        self._unchecked.clear()

    def find_equal_step(self, records: Iterable[Record], tool: AnyTool, request: JsonValue) -> str | None:
        """Return a step that is running or has changed something, and has this request, whose defaults are filled."""
        for record in records:
            is_in_effect = record.running or (record.stands and record.changed)
            if record.tool != tool.name or not is_in_effect:
                continue
            if record.step not in self._filled_requests:
                self._filled_requests[record.step] = fill_defaults(tool, record.request)
            if self._filled_requests[record.step] == request:
                return record.step
        return None


def fill_defaults(tool: AnyTool, request: JsonValue) -> JsonValue:
    """Return a request in a form that is equal for calls which the tool cannot tell apart."""
    # Workers without agents never load this layer.
    parsing = importlib.import_module("rescind.parsing._request_defaults")
    filled: JsonValue = parsing.fill_defaults(tool.request_type, request)
    return filled
