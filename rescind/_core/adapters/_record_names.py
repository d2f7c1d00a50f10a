"""Guesses which record a `SetFields` tool without `acts_on` has changed.

Do not add to this guess: add an option instead.

The ledger stores the hash of each name among the step's `resources`, and takes two steps to have changed the same
record if they have a name in common. A match can stop an undo, with a message that names the option. A step with
resources also no longer gets a path for its detected ID: see `used_paths` in conflicts.sql.

Stored hashes are never recomputed, so every input must keep its text, byte for byte. Otherwise the undo of a step from
before a deploy can overwrite a later saga's change without an alert. `tests/rescind/adapters/test_detection.py` has the
exact texts.
"""

import json
from collections.abc import Collection

from pydantic import JsonValue

from rescind._core.contract._models import ALL_FIELDS
from rescind._core.contract._tool import AnyTool


def infer_record_names(
    tool: AnyTool, request: JsonValue, reads: Collection[str], written: dict[str, JsonValue]
) -> list[str]:
    """Return two names for the record of a `SetFields` tool: by the whole request, and by the fields that it read.

    The second matches requests that differ only in an unread field, such as a note. The first matches equal requests
    even if the tool read different fields, for example because of a cache.

    Args:
        tool: The tool, which declares no `acts_on`.
        request: The serialized request.
        reads: The attributes of the request that the tool has read so far.
        written: The new value of each field that the tool sets.
    """
    views = (request, _drop_unread_fields(tool, request, reads))
    return [infer_record_name(tool.name, view, written) for view in views]


def _drop_unread_fields(tool: AnyTool, request: JsonValue, reads: Collection[str]) -> JsonValue:
    """Return the request without the model's fields that the tool did not read, or whole if those are unknown."""
    if not reads or ALL_FIELDS in reads:
        return request
    if not isinstance(request, dict):
        return request
    if tool.request_type.__private_attributes__:  # the tool can learn any field through one of these
        return request
    fields = tool.request_type.model_fields
    return {name: value for name, value in request.items() if name in reads or name not in fields}


def infer_record_name(tool: str, request: JsonValue, written: dict[str, JsonValue]) -> str:
    """Name a record by the tool and by the request fields that do not supply the written values.

    If `{"user": 5, "new_plan": "gold"}` sets `plan` to "gold", the name is `["set_plan", {"user": 5}]`.

    Each written field removes at most one request field, which is the first of these that exists:

    1. The field with its name.
    2. The last field with its value whose name contains its name, as `new_plan` contains `plan`.
    3. The last field with its value, because IDs usually come first.

    Values are compared with `==`, so True equals 1, and "last" follows the order of the request's keys. For a call that
    sets `active` to True, `{"user": 1, "on": True}` loses `on`, but `{"on": True, "user": 1}` wrongly loses `user`. The
    remedy is to declare `acts_on`. Do not sort the fields or compare more strictly, because the name's hash is stored.
    """
    given = request if isinstance(request, dict) else {}
    # A field that is unset, or holds all the written values as one mapping, names nothing.
    identity = {name: value for name, value in given.items() if value not in (None, written)}
    for field, value in written.items():
        if field in given:
            identity.pop(field, None)
            continue
        equal = [name for name in identity if identity[name] == value and name not in written]
        similar = [name for name in equal if field in name]
        if sources := similar or equal:
            del identity[sources[-1]]
    return json.dumps([tool, identity], sort_keys=True)
