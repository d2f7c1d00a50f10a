"""Resource names, and the activity with which a saga waits for locks or for its predecessor."""

import re
from collections.abc import Iterable, Sequence
from datetime import timedelta
from typing import TypeAlias
from urllib.parse import quote, unquote

from pydantic import JsonValue
from pydantic_core import to_json, to_jsonable_python
from temporalio.common import RetryPolicy

from rescind._core.contract._models import FrozenModel
from rescind._core.contract._sensitive import find_sensitive_names
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._keys import request_digest, shorten_id
from rescind._core.protocol._payloads import ActivitySpec, SagaRef

ResourceName: TypeAlias = str | tuple[str, ...]
"""A path such as `crm/o-17`, or its segments if one of them can contain a slash."""

DEFAULT_LOCK_TIMEOUT = timedelta(minutes=5)
"""Longer than the sweep interval, because only its own sweeper recovers a holder in another namespace."""

BLOCKED_FAILURE_TYPE = "RescindBlocked"
"""A forward activity must wait. The second of its failure details lists the step's resources."""

_MAX_DECLARED_LOCKS = 100
_MAX_SEGMENTS = 16
"""Each segment of each name briefly takes an entry in PostgreSQL's shared lock table."""

_MAX_SEGMENT_BYTES = 200
_RESERVED_CHARACTER = re.compile(r"[%/\x00-\x1f\x7f]")
_ESCAPED_CHARACTER = re.compile(r"%(?:25|2F|[01][0-9A-F]|7F)")
_FIELD_PLACEHOLDER = re.compile(r"\{(\w+)\}")


class LockRequest(SagaRef):
    """The input of the activity that waits for locks.

    Attributes:
        requester: The step that waits, or a name for the declared locks.
        resources: Normalized resource names.
        take: Whether the activity takes the locks. A step takes its own when it begins.
        timeout: Seconds from the scheduling of the activity.
    """

    requester: str
    resources: tuple[str, ...]
    take: bool
    timeout: float


class OnceInput(SagaRef):
    """The input of the check for `Saga(once=True)`. `timeout` limits the wait for a predecessor, in seconds."""

    timeout: float = DEFAULT_LOCK_TIMEOUT.total_seconds()


class OnceResult(FrozenModel):
    """The earlier sagas that forbid a repetition. `reason` is None if they have completed."""

    sagas: list[str]
    reason: str | None = None


WAIT_FOR_LOCKS_ACTIVITY: ActivitySpec[LockRequest, None] = ActivitySpec(
    "rescind.wait_for_locks",
    LockRequest,
    None,
    start_to_close=timedelta(seconds=20),
    retry_policy=RetryPolicy(
        initial_interval=timedelta(milliseconds=200), maximum_interval=timedelta(seconds=2)
    ),
    wait_for_cancellation=False,
)
CHECK_ONCE_ACTIVITY = ActivitySpec("rescind.done_before", OnceInput, OnceResult)


def normalize_resource_names(names: Iterable[ResourceName]) -> tuple[str, ...]:
    """Return the distinct names, sorted and in the form that `render_resources` uses.

    Raises:
        TypeError: `names` is a single string, or a name has another type.
        ValueError: A name is invalid, or there are too many.
    """
    if isinstance(names, str):
        raise TypeError(f"locks must be a list of names; write locks=[{names!r}]")
    normalized = {_normalize_name(name) for name in names}
    if len(normalized) > _MAX_DECLARED_LOCKS:
        raise ValueError(
            f"at most {_MAX_DECLARED_LOCKS} locks can be declared; lock a common parent path instead"
        )
    return tuple(sorted(normalized))


def _normalize_name(name: ResourceName) -> str:
    if isinstance(name, str):
        segments = [
            _ESCAPED_CHARACTER.sub(lambda escape: unquote(escape[0]), part) for part in name.split("/")
        ]
    else:
        segments = [str(segment) for segment in name]
    is_global = segments[:1] == [""]
    segments = segments[is_global:]
    if not 0 < len(segments) <= _MAX_SEGMENTS or "" in segments:
        raise ValueError(
            f"the resource name {name!r:.100} must have 1 to {_MAX_SEGMENTS} non-empty segments, as in 'crm/o-17'"
        )
    return _join_segments(segments, is_global=is_global)


def _join_segments(segments: Sequence[str], *, is_global: bool) -> str:
    return "/" * is_global + "/".join(map(_escape_segment, segments))


def _escape_segment(segment: str) -> str:
    short = shorten_id(segment.encode(errors="backslashreplace").decode(), _MAX_SEGMENT_BYTES)
    return _RESERVED_CHARACTER.sub(lambda reserved: quote(reserved[0], safe=""), short) or '""'


def render_resources(tool: AnyTool, request: JsonValue) -> tuple[str, ...]:
    """Fill the tool's `acts_on` templates from a serialized request, skipping those with a field that is None."""
    names: list[str] = []
    for template in () if tool.resolve_resources else tool.acts_on:
        values = {
            field: _format_field(tool, request, field) for field in _FIELD_PLACEHOLDER.findall(template)
        }
        if None not in values.values():
            segments = [part.format_map(values) for part in template.removeprefix("/").split("/")]
            names.append(_join_segments(segments, is_global=template.startswith("/")))
    return tuple(names)


def _format_field(tool: AnyTool, request: JsonValue, name: str) -> str | None:
    field, given = tool.request_type.model_fields[name], request if isinstance(request, dict) else {}
    key = name if name in given else field.serialization_alias or name
    value = given[key] if key in given else to_jsonable_python(field.default, fallback=lambda _: None)
    if value is not None and name in find_sensitive_names(tool.request_type):
        return request_digest("", value)[:16]  # names appear in messages
    if isinstance(value, dict | list):
        return to_json(value).decode()
    return None if value is None else str(value)
