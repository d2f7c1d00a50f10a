"""Resource names, and the activity with which a saga waits for locks or for its predecessor.

A name comes from `Saga(locks=...)` through `normalize_resource_names`, or from a tool's `acts_on` through
`render_resources`. Both give the same normalized form: escaped segments joined by slashes, with a leading slash if the
author wrote one. A slash within a field's value is escaped, so `files/{path}` for `a/b.txt` is `files/a%2Fb.txt`.

Normalized names are stored in histories and compared with those of open sagas. If their form changed, an old and a new
saga could both hold the same resource.

The same holds for the results of `list_segments`, `list_directory_levels` and `list_value_spellings`.
`ledger/_values.py` hashes them into the paths that the ledger stores for locks and steps.
"""

import re
from collections.abc import Callable, Iterable
from datetime import timedelta
from typing import TypeAlias, cast
from urllib.parse import quote, unquote

from pydantic import JsonValue
from temporalio.common import RetryPolicy

from rescind._core.contract._models import FrozenModel
from rescind._core.contract._resources import fill_resource_templates
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._activity_spec import ActivitySpec
from rescind._core.protocol._keys import shorten_id
from rescind._core.protocol._labels import SagaLabels
from rescind._core.protocol._payloads import SagaRef

ResourceName: TypeAlias = str | tuple[str, ...]
"""A path such as `crm/o-17` or `files/app/reports/q3.txt`, or its segments."""

DEFAULT_LOCK_TIMEOUT = timedelta(minutes=5)
"""Longer than the sweep interval, because only its own sweeper recovers a holder in another namespace."""

BLOCKED_FAILURE_TYPE = "RescindBlocked"
"""A forward activity must wait. Its second failure detail lists the resources, and the third is True to take them."""

_MAX_DECLARED_LOCKS = 100
_MAX_SEGMENTS = 32
"""Each segment of each name briefly takes an entry in PostgreSQL's shared lock table."""

_MAX_UNPATCHED_SEGMENTS = 16
"""A workflow checks a patch for a name that is deeper than this, so a change would break replay."""

_MAX_SPELLING_SEGMENTS = 16
"""`list_value_spellings` assumes that no `acts_on` template has more segments than this."""

_MAX_SEGMENT_BYTES = 200
_MAX_PATH_VALUE_BYTES = 1024
"""The length of the longest S3 key. Up to it, a value with slashes is kept whole, so that its directories are known."""

_EMPTY_SEGMENT = '""'
_RESERVED_CHARACTER = re.compile(r"[%/\x00-\x1f\x7f]")
_ESCAPED_CHARACTER = re.compile(r"%(?:25|2F|[01][0-9A-F]|7F)")


class LockRequest(SagaRef):
    """The input of the activity that waits for locks.

    Attributes:
        requester: The step that waits, or a name for the declared locks.
        resources: Normalized resource names.
        take: Whether the activity takes the locks. A step takes its own when it begins.
        timeout: Seconds from the scheduling of the activity.
        labels: What operators find the saga by.
    """

    requester: str
    resources: tuple[str, ...]
    take: bool
    timeout: float
    labels: SagaLabels | None = None


class OnceInput(SagaRef):
    """The input of the check for `Saga(once=...)`.

    Attributes:
        timeout: Limits the wait for a predecessor, in seconds.
        once: The saga's option. None asks only about the earlier attempts of a retried workflow, and False about
            nothing. A worker that does not know this field answers as for True.
    """

    timeout: float = DEFAULT_LOCK_TIMEOUT.total_seconds()
    once: bool | None = True


class OnceResult(FrozenModel):
    """The earlier sagas that forbid a repetition.

    Attributes:
        sagas: Their IDs.
        reason: Why they forbid it, or None if they have completed or `is_undecided` is set.
        is_of_retry: Whether the worker has answered for a `once` other than True.
        is_undecided: Whether they are an earlier attempt's, and were neither committed nor rolled back in time.
        is_whole: Whether one of them has committed, and none of its steps was undone.
    """

    sagas: list[str]
    reason: str | None = None
    is_of_retry: bool = False
    is_undecided: bool = False
    is_whole: bool = False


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


def normalize_resource_names(
    names: Iterable[ResourceName], accepts_any_path: Callable[[], bool] = lambda: True
) -> tuple[str, ...]:
    """Return the distinct names, sorted and in the form that `render_resources` uses.

    Args:
        names: The names as the author wrote them.
        accepts_any_path: Called for a name that is deep or has an empty segment, which an old history has rejected.

    Raises:
        TypeError: `names` is a single string, or a name has another type.
        ValueError: A name is invalid, or there are too many.
    """
    if isinstance(names, str):
        raise TypeError(f"locks must be a list of names; write locks=[{names!r}]")
    normalized = {_normalize_name(name, accepts_any_path) for name in names}
    if len(normalized) > _MAX_DECLARED_LOCKS:
        raise ValueError(
            f"at most {_MAX_DECLARED_LOCKS} locks can be declared; lock a common parent path instead"
        )
    return tuple(sorted(normalized))


def _normalize_name(name: ResourceName, accepts_any_path: Callable[[], bool]) -> str:
    if not isinstance(cast("object", name), Iterable):
        raise TypeError(
            f"{name!r:.100} is not a name; put a resource's parts in a tuple, as in [('orders', order)]"
        )
    segments = [*map(_unescape, name.split("/"))] if isinstance(name, str) else [*map(str, name)]
    is_global = segments[:1] == [""]  # the name starts with a slash
    if is_global:
        segments = segments[1:]
    # In `crm/` an ID is missing, whereas an S3 key can have slashes anywhere. A tuple has only whole values.
    required_segments = segments[:2] if isinstance(name, str) else segments
    lacks_value = not segments or "" in required_segments
    is_irregular = len(segments) > _MAX_UNPATCHED_SEGMENTS or "" in segments
    # In a workflow, `accepts_any_path` checks a patch, so it must be called only for an irregular name.
    if lacks_value or (is_irregular and not accepts_any_path()):
        raise ValueError(
            f"the resource name {name!r:.100} must be a path such as 'crm/o-17', with no part missing"
        )
    while not segments[-1]:  # a trailing slash marks a directory
        segments.pop()
    escaped = [*map(_escape_segment, segments[:_MAX_SEGMENTS])]
    if len(segments) > _MAX_SEGMENTS:  # the last segment takes the rest of the path
        escaped[-1] = _escape_value("/".join(segments[_MAX_SEGMENTS - 1 :]))
    return _join_segments(escaped, is_global=is_global)


def _join_segments(segments: Iterable[str], *, is_global: bool) -> str:
    path = "/".join(segments)
    return f"/{path}" if is_global else path


def _escape_segment(segment: str, max_bytes: int = _MAX_SEGMENT_BYTES) -> str:
    """Shorten a segment, and percent-encode `%`, `/` and control characters. An empty segment gets a placeholder."""
    short = shorten_id(segment.encode(errors="backslashreplace").decode(), max_bytes)
    return _RESERVED_CHARACTER.sub(lambda reserved: quote(reserved[0], safe=""), short) or _EMPTY_SEGMENT


def _escape_value(value: str) -> str:
    """Escape a field's value as one segment. A value that is itself a path may be longer than other segments."""
    is_whole = "/" in value and len(value.encode(errors="backslashreplace")) <= _MAX_PATH_VALUE_BYTES
    return _escape_segment(value, _MAX_PATH_VALUE_BYTES if is_whole else _MAX_SEGMENT_BYTES)


def _unescape(segment: str) -> str:
    return _ESCAPED_CHARACTER.sub(lambda escape: unquote(escape[0]), segment)


def list_segments(name: str) -> list[str]:
    """Return the segments that identify a normalized name's resource. A field's value is at most one of them.

    For example, `files/a%2Fb.txt` gives `["files", "a%2Fb.txt"]`. A path that `_escape_value` kept whole is shortened
    here like any other segment.
    """
    return [
        _escape_segment(_unescape(segment)) if "%2F" in segment else segment
        for segment in name.removeprefix("/").split("/")
    ]


def list_directory_levels(name: str) -> list[str]:
    """Return the levels of a normalized name if every slash separates two, even one within a field's value.

    All spellings of a path have the same levels, however often they were escaped. For example, `files/a%2Fb.txt` and
    `files/./a/b.txt` both give `["files", "a", "b.txt"]`.
    """
    while (unescaped := _unescape(name)) != name:
        name = unescaped
    levels = _simplify_path(name.removeprefix("/").split("/"))
    return [*map(_escape_segment, levels[:_MAX_SEGMENTS])]


def list_value_spellings(name: str) -> list[list[str]]:
    """Return the segments of the other resources that a declared lock's name can stand for.

    These spellings match the steps and locks that were stored without the path of `list_directory_levels`. For
    example, the lock `files/a/b.txt` must also cover `files/a%2Fb.txt`, which `files/{path}` gives for `a/b.txt`.

    The name is read in three ways: with its escapes decoded, with its escapes as literal text, and as a simplified
    path. For each reading, each tail of the name is joined into one value. The name's own segments are left out.

    | Name | Result | Reading |
    |---|---|---|
    | `files/a/b.txt` | `[["files", "a%2Fb.txt"]]` | All three agree |
    | `files/a%2Fb` | `[["files", "a%252Fb"]]` | Literal |
    | `files/a/*` | `[["files", "a%2F*"], ["files", "a"]]` | Decoded, then simplified |
    """
    segments = name.removeprefix("/").split("/")
    literal = ["" if segment == _EMPTY_SEGMENT else segment for segment in segments]
    values = [*map(_unescape, literal)]
    own_segments = list_segments(name)
    spellings = list[list[str]]()
    for parts in (values, literal, _simplify_path(values)):
        last = len(parts) - 1
        # The value can start at any segment that a template could have, or be only the last one.
        for start in (*range(1, min(last, _MAX_SPELLING_SEGMENTS)), last):
            value = "/".join(parts[start:])
            spelling = [_escape_segment(part) for part in (*parts[:start], value)]
            if spelling != own_segments and spelling not in spellings:
                spellings.append(spelling)
    return spellings


def _simplify_path(levels: list[str]) -> list[str]:
    """Remove empty levels, `.` and a final `*`, which stands for the contents that a lock covers anyway."""
    kept = [level for level in levels[1:] if level not in ("", _EMPTY_SEGMENT, ".")]
    if kept and kept[-1] in ("*", "**"):
        kept.pop()
    return [levels[0], *kept]


def render_resources(tool: AnyTool, request: JsonValue) -> tuple[str, ...]:
    """Fill the tool's `acts_on` templates from a serialized request, skipping those with a field that is None."""
    return tuple(
        _join_segments(map(_escape_value, segments), is_global=template.startswith("/"))
        for template, segments in fill_resource_templates(tool, request)
    )
