"""Decides whether equal calls to an existing activity with equal results are one external effect, such as a payment."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from pydantic import JsonValue
from pydantic_core import to_jsonable_python

from rescind.ledger._resource_paths import hash_text, resource_scope

ID_PREFIX = "id:"
"""Marks the fingerprint of a result with an ID, which the ledger compares across workflow IDs without `acts_on`."""

_ID_FIELD = re.compile(r"(?:^|_)(?:id|ref|reference|number)$|I[dD]$")
_TOKEN = re.compile(r"(?=.*[A-Za-z])\S{5,200}")
_WORD = re.compile(r"[^\W_]+")

_Scalar = str | int | float


@dataclass(frozen=True)
class CompletedCall:
    """A call that used no idempotency key. `derive_undo_arguments` is None if the undo never receives the result."""

    arguments: JsonValue
    value: JsonValue
    derive_undo_arguments: Callable[[], Sequence[Any]] | None
    has_lookup: bool
    is_idempotent: bool

    def compute_fingerprint(self) -> str | None:
        """Hash the return value, or return None if an equal call has an effect of its own, as a counter's has."""
        given = {value for _, value in _iter_scalars(self.arguments)}
        returned = [(field, value) for field, value in _iter_scalars(self.value) if value not in given]
        passed = self._collect_undo_values() if returned else set[_Scalar]()
        names = {value for value in given if isinstance(value, str)} or given
        needs_result = passed.isdisjoint(names)  # then only the result can tell the undo what to remove
        words = {word for name in given for word in _WORD.findall(str(name))[-1:]}
        ids = {
            repr(value)
            for field, value in returned
            if (needs_result and value in passed)
            or self._is_id(field, value, words, is_passed=value in passed)
        }
        if ids:  # the rest of the result may differ, such as `created=False`
            return ID_PREFIX + hash_text(json.dumps([resource_scope.get(), sorted(ids)]))
        if self.has_lookup or any(value in passed for _, value in returned):
            return hash_text(json.dumps(self.value, sort_keys=True))
        return None

    def _is_id(self, field: str, value: _Scalar, argument_words: set[str], *, is_passed: bool) -> bool:
        is_token = isinstance(value, str) and bool(_TOKEN.fullmatch(value))
        is_derived = is_token and not argument_words.isdisjoint(_WORD.findall(str(value)))
        is_opaque = is_token and any(map(str.isdigit, str(value)))
        is_named = bool(_ID_FIELD.search(field))
        if is_passed:
            return is_named or is_derived or is_opaque
        if field and not is_named:
            return False
        # Equal arguments always yield an equal derived name, so the declaration must show that a call is not additive.
        return (self.has_lookup or self.is_idempotent) if is_derived else is_named or is_opaque

    def _collect_undo_values(self) -> set[_Scalar]:
        if self.derive_undo_arguments:
            with suppress(Exception):  # the undo reports an error in `undo_args`
                arguments = to_jsonable_python(self.derive_undo_arguments(), serialize_unknown=True)
                return {value for _, value in _iter_scalars(arguments)}
        return set()


def _iter_scalars(value: JsonValue, field: str = "") -> Iterator[tuple[str, _Scalar]]:
    """Yield the numbers and non-empty strings in a value, each with the name of its field."""
    if isinstance(value, dict):
        for name, item in value.items():
            yield from _iter_scalars(item, name)
    elif isinstance(value, list):
        for item in value:
            yield from _iter_scalars(item, field)
    elif value is not None and value != "" and not isinstance(value, bool):
        yield field, value
