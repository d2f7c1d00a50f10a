"""A tool's answer as JSON: what goes on record is what the workflow and the undo read."""

from __future__ import annotations

import json
from dataclasses import dataclass

from pydantic import JsonValue
from pydantic_core import to_jsonable_python

from rescind.contract._catalogue import AnyTool
from rescind.contract._errors import fit
from rescind.contract._serialization import without_computed
from rescind.worker._failures import words_of

_SHOWN = 500
"""Characters of an answer without a form in JSON that people are shown."""


_strict = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


@dataclass(frozen=True, slots=True)
class Written:
    """A tool's answer as it is written down.

    Attributes:
        value: The answer as JSON; None where it has no form in JSON.
        why: Why it can't be given to the workflow as the tool's result; None where it can.
        size: Its bytes.
    """

    value: JsonValue
    why: str | None = None
    size: int = 0


def written(tool: AnyTool | None, answer: object) -> Written:
    """Write down what a tool has answered, whatever it is: the effect stands by now, so that this raises nothing.

    JSON has no form for half of a character, which a provider leaves that cuts a text, for bytes that are no UTF-8, and
    for NaN and infinities.

    Args:
        tool: The tool; None where it is not known, and then the answer is not compared with its result's model.
        answer: The answer, or the same as it is on record.
    """
    try:
        value = to_jsonable_python(answer, round_trip=True, fallback=repr)
        value = value if tool is None else without_computed(tool.result_type, value)
        text = _strict(value).encode()
    except Exception as error:  # noqa: BLE001  (a tool's own serializer may raise anything)
        return Written(
            None, f"answered something that has no form in JSON ({words_of(error)}): {_shown(answer)}"
        )
    try:
        if tool is not None:
            tool.result_type.model_validate_json(text)
    except Exception as error:  # noqa: BLE001  (and so may its own validator)
        return Written(value, f"answered something that is not its result: {words_of(error)}", len(text))
    return Written(value, size=len(text))


def _shown(answer: object) -> str:
    try:
        return fit(repr(answer)[:_SHOWN])
    except Exception:  # noqa: BLE001  (a `repr` of the tool's own may raise anything, too)
        return f"a {type(answer).__name__}"
