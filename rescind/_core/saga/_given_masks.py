"""Remembers the placeholders that masking has shown to a workflow's models, so that none is written as a value.

Only `record_refusal` may act on the answer, because a placeholder in an error is known by the worker's environment.
"""

import asyncio
import re
from weakref import WeakKeyDictionary

from pydantic import JsonValue
from pydantic_core import to_json

from rescind._core.contract._redaction import list_placeholders
from rescind._core.contract._sensitive import MASK

_PLACEHOLDER = re.compile(rf"\[[\w.-]+\]|(?<!•){MASK}(?!•)")
"""What a placeholder looks like. So do `[URGENT]` and the text of a Markdown link."""

_given = WeakKeyDictionary[asyncio.AbstractEventLoop, set[str]]()
"""By run, since the turns of a chat are separate sagas with one conversation. Each run has its own event loop."""


def note_masked_result(original: JsonValue, shown: str) -> None:
    """Note the placeholders that a model is shown, and that the tool's own result does not have."""
    if found := set(_PLACEHOLDER.findall(shown)):
        _get_given().update(found - _find_in(original))


def note_masked_error(shown: str) -> None:
    """Note the placeholders in an error, which was masked before the workflow received it."""
    _get_given().update({MASK, *list_placeholders()}.intersection(_PLACEHOLDER.findall(shown)))


def find_given_masks(request: JsonValue) -> list[str]:
    """Return the placeholders in a request that masking has shown to a model."""
    given = _get_given()
    return sorted(given & _find_in(request)) if given else []


def _get_given() -> set[str]:
    return _given.setdefault(asyncio.get_running_loop(), set())


def _find_in(data: JsonValue) -> set[str]:
    return set(_PLACEHOLDER.findall(to_json(data).decode()))
