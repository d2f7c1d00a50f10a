"""A default decides how a payload without that field is read, so it is as fixed as a stored name.

The expected fields are those that the last release recorded. `compat/released` compares types and all releases too.
"""

import json
from collections.abc import Iterator
from enum import EnumType
from typing import Any, get_args

from pydantic_core import to_jsonable_python

from rescind._core.protocol._activity_spec import ActivitySpec
from tests.compat.released.compare import find_breaks, list_releases, load_snapshot

RELEASED = load_snapshot(f"{list_releases('stored_names.json')[-1]}/stored_names.json")


def _find_changes(annotation: Any, released: dict[str, Any]) -> Iterator[str]:
    """Yield each changed field, default and enum value of a type, and of the types within it."""
    released = released.get("<array>", released.get("<object>", released))
    for argument in get_args(annotation):
        yield from _find_changes(argument, released)
    if isinstance(annotation, EnumType):
        yield from find_breaks(released.get("<string>", []), sorted(annotation), annotation.__name__)
    old = {name: entry for name, entry in released.items() if isinstance(entry, str)}
    if old and hasattr(annotation, "model_fields"):
        new = {}
        for attribute, field in annotation.model_fields.items():
            name = field.serialization_alias or attribute
            new[name] = (
                "required"
                if field.is_required()
                else f"field = {json.dumps(to_jsonable_python(field.default))}"
            )
            yield from _find_changes(field.annotation, released.get(f"{name}:", {}))
        yield from find_breaks(old, new, annotation.__name__)


def check_payload(annotation: Any, *path: str) -> None:
    """Compare a type with the entry at this path of the release's snapshot."""
    released = RELEASED
    for name in path:
        released = released[name]
    assert (annotation is None) == ("<null>" in released), path
    changes = list(_find_changes(annotation, released))
    assert not changes, changes


def check_activity(spec: ActivitySpec, input_type: type, *, is_abandoned: bool = False) -> None:
    """Check an internal activity's name and payloads, its unlimited retries, and what a cancellation does."""
    check_payload(input_type, "activities", spec.name, "input 1")
    check_payload(spec.result_type, "activities", spec.name, "result")
    assert spec.retry_policy.maximum_attempts == 0, spec.name
    assert spec.wait_for_cancellation == (not is_abandoned), spec.name
