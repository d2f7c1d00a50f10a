"""Guesses whether equal calls without `effect_id` yielded one effect. Do not add to this guess: add an option instead.

`worker/lookup/_fingerprints.py` hashes what `detect_shared_effect` returns, and stores it as the step's `fingerprint`.
A step that declares `effect_id` keeps it in the fact `detected` instead. `ledger/sql/conflicts.sql` compares both.
The SQL scripts repeat the prefixes, and `tests/rescind/ledger/test_shared_literals.py` checks that they agree.

A match stops a saga or an undo, with a message that names the option, so a rule that finds fewer IDs can let an undo
remove a shared effect. One that finds more stops more undos, but can also remove a guard: `_generated_ids.py` builds
on `list_returned_ids`, and lists what depends on it.

Stored hashes are never recomputed: the ledger compares them with those of later calls, which a later release may make.
So a refactoring is safe only if every input still gives the same text, byte for byte. If the text changes, open sagas
still replay and nothing fails, but a step from before the deploy no longer matches an equal step from after it. Its
undo can then remove the other saga's work without an alert.

`tests/rescind/adapters/test_detection.py` has a table of cases for each function, with the exact texts. A case that
fails there shows a change to stored data, so correct the code and not the case.
"""

import json
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from itertools import repeat
from typing import Any, NamedTuple

from pydantic import JsonValue
from pydantic_core import to_jsonable_python

ID_PREFIX = "id:"
"""Marks the fingerprint of a result with an ID, which the ledger compares across workflow IDs without `acts_on`."""

PREVIOUS_VALUE_PREFIX = "previous:"
"""Marks the fingerprint of a setter that is its own undo, which cannot remove what an earlier call did."""

ID_FIELD = re.compile(r"(?:^|_)(?:id|ref|reference|number)$|I[dD]$")
"""Matches field names such as `id`, `order_ref` and `userId`, but not `paid`. `own_undo/_matching.py` uses it too."""

_TOKEN = re.compile(r"(?=.*[A-Za-z])\S{5,200}")
"""Matches 5 to 200 characters with a letter and no space: `pi_3n` and `created`, but not `2026-01-01`."""

WORD = re.compile(r"[^\W_]+")
"""Matches a run of letters and digits, so that `user-ann_2` has three words."""

Scalar = str | int | float


@dataclass(frozen=True)
class CompletedCall:
    """A call that returned, and whose effect no idempotency key identifies.

    Attributes:
        arguments: The call's arguments, as JSON.
        value: What the call returned, as JSON.
        derive_undo_arguments: Returns the compensation's arguments, for which it may run the author's `undo_args`.
            None if the compensation never receives the result.
        has_lookup: Whether the step declares a lookup.
        is_idempotent: The option `idempotent`, or None if it was omitted.
        is_own_undo: Whether the compensation is the activity itself, like a setter's.
    """

    arguments: JsonValue
    value: JsonValue
    derive_undo_arguments: Callable[[], Sequence[Any]] | None
    has_lookup: bool
    is_idempotent: bool | None
    is_own_undo: bool = False

    @cached_property
    def argument_values(self) -> list[Scalar]:
        """The numbers and non-empty strings in the arguments. A set would keep only one of `42` and `42.0`."""
        return list_values(self.arguments)


class SharedEffect(NamedTuple):
    """The parts of a stored fingerprint, which is `prefix` followed by the hash of `text`.

    A database step gets a fingerprint only for `ID_PREFIX`, which `_fingerprints.py` replaces with `row:`.
    """

    prefix: str
    text: str


class _ResultReading(NamedTuple):
    """The new values of a result, which are those that no argument of the call has."""

    ids: list[Scalar]
    """The new values that look like IDs."""
    undo_receives_new_value: bool


def detect_shared_effect(call: CompletedCall, scope: str) -> SharedEffect | None:
    """Return what identifies a call's effect, or None if an equal call has an effect of its own.

    A *new value* is one in the result that no argument has. The first row that applies decides:

    | The call | Prefix | Text |
    |---|---|---|
    | Has `idempotent=False`, no lookup, and an undo that ignores the result | (no fingerprint) | |
    | Is its own undo, which receives a new value from the result | `previous:` | The result |
    | Returned new values that are IDs by the table of `_is_id` | `id:` | `scope` and the IDs |
    | Has a lookup, or its undo receives a new value from the result | (empty) | The result |
    | Any other, such as one that returns "ok" | (no fingerprint) | |
    """
    is_result_used = call.has_lookup or bool(call.derive_undo_arguments)
    if call.is_idempotent is False and not is_result_used:
        return None  # such calls add up, like a counter's
    reading = _read_result(call)
    if call.is_own_undo and reading.undo_receives_new_value:
        return SharedEffect(PREVIOUS_VALUE_PREFIX, json.dumps(call.value, sort_keys=True))
    if reading.ids:
        # Only the IDs count, because the rest of the result may differ, such as `created=False`.
        ids = sorted({repr(each) for each in reading.ids})
        return SharedEffect(ID_PREFIX, json.dumps([scope, ids]))
    if call.has_lookup or reading.undo_receives_new_value:
        return SharedEffect("", json.dumps(call.value, sort_keys=True))
    return None


def list_returned_ids(call: CompletedCall) -> list[Scalar]:
    """Return the values in a result that look like IDs, and are not arguments of the call."""
    return _read_result(call).ids


def _read_result(call: CompletedCall) -> _ResultReading:
    arguments = set(call.argument_values)
    new_values = [(field, value) for field, value in _list_scalars(call.value) if value not in arguments]
    if not new_values:  # the author's `undo_args` need not run
        return _ResultReading(ids=[], undo_receives_new_value=False)
    undo_values = _collect_undo_values(call)

    # The string arguments name what the call acted on. Numbers may be amounts, so they count only without strings.
    names = {value for value in arguments if isinstance(value, str)} or arguments
    undo_receives_name = not undo_values.isdisjoint(names)
    # Only the last word of each argument is distinctive: `ann` in `user-ann`.
    last_words = {word for value in arguments for word in WORD.findall(str(value))[-1:]}

    ids = list[Scalar]()
    for field, value in new_values:
        is_passed = value in undo_values
        if _is_id(call, field, value, last_words, is_passed=is_passed, undo_receives_name=undo_receives_name):
            ids.append(value)
    return _ResultReading(ids, undo_receives_new_value=any(value in undo_values for _, value in new_values))


def _is_id(
    call: CompletedCall,
    field: str,
    value: Scalar,
    last_words: set[str],
    *,
    is_passed: bool,
    undo_receives_name: bool,
) -> bool:
    """Return whether a new value of a result is an ID.

    - `is_passed`: the undo receives the value.
    - `undo_receives_name`: the undo receives an argument that names what the call acted on.
    - `is_in_id_field`: `field` matches `ID_FIELD`. `field` is empty if the value is not in a mapping.
    - `is_derived`: the value is a `_TOKEN` that contains the last word of an argument.
    - `is_opaque`: the value is a `_TOKEN` with a digit.

    The first row that applies decides. The examples are results of a call with the argument `"ann"`.

    | The value | Is an ID | Example |
    |---|---|---|
    | Is passed, and the undo receives no name | Always | `7`, with `undo(7)` |
    | Is passed beside a name | If in an ID field, derived or opaque | `"pi_3n"` but not `7`, with `undo("ann", ...)` |
    | Is in a field that is no ID field | Never | `{"etag": "pi_3n"}` |
    | Is derived | With a lookup or `idempotent=True` | `"credit-ann"` |
    | Any other | If in an ID field or opaque | `{"id": 7}` and `"pi_3n"`, but not `7` or `"created"` |
    """
    if is_passed and not undo_receives_name:
        return True  # such an undo can tell only by the result what to remove
    is_token = isinstance(value, str) and bool(_TOKEN.fullmatch(value))
    is_derived = is_token and not last_words.isdisjoint(WORD.findall(str(value)))
    is_opaque = is_token and any(map(str.isdigit, str(value)))
    is_in_id_field = bool(ID_FIELD.search(field))
    if is_passed:
        return is_in_id_field or is_derived or is_opaque
    if field and not is_in_id_field:
        return False
    if is_derived:
        # Equal arguments always yield an equal derived name, so the declaration must show that calls do not add up.
        return call.has_lookup or bool(call.is_idempotent)
    return is_in_id_field or is_opaque


def _collect_undo_values(call: CompletedCall) -> set[Scalar]:
    """Return the values in the compensation's arguments, or none if it never receives the result."""
    if call.derive_undo_arguments:
        with suppress(Exception):  # the undo reports an error in `undo_args`
            arguments = to_jsonable_python(call.derive_undo_arguments(), serialize_unknown=True)
            return set(list_values(arguments))
    return set()


def list_values(value: JsonValue) -> list[Scalar]:
    return [scalar for _, scalar in _list_scalars(value)]


def _list_scalars(value: JsonValue) -> list[tuple[str, Scalar]]:
    """Return the numbers and non-empty strings in a value, each with the name of its innermost field."""
    pending = [("", value)]
    scalars = list[tuple[str, Scalar]]()
    while pending:
        field, item = pending.pop()
        match item:
            case "" | None | True | False:
                pass
            case str() | int() | float():
                scalars.append((field, item))
            case dict():
                pending += reversed(item.items())
            case list():
                pending += zip(repeat(field), reversed(item))
    return scalars
