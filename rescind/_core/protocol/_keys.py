"""Saga IDs, effect keys, idempotency keys, digests and queue names. All are stored, so they must not change."""

import hashlib
import json
import re
from collections.abc import Iterable
from dataclasses import dataclass

from pydantic import JsonValue
from pydantic_core import to_json

_PROVIDER_KEY_FORMAT = "rsc-{digest}"

MAX_ID_BYTES = 255
"""Temporal allows 1,000 bytes, but its SQL stores hold only 255."""

_MAX_ID_SUFFIX_BYTES = 40
"""Reserved for the suffix after the step name in an activity ID, such as `/settle-1`."""

_STEP_ACTIVITY_ID_PATTERN = re.compile(r"(.*#\d+)(/[^#]*)?", re.DOTALL)

_FOREIGN_SAGA_PREFIX = "elsewhere:"

_MAX_SAGA_KEY_BYTES = 80
_UNSAFE_KEY_BYTE_PATTERN = re.compile(rb"[^A-Za-z0-9_.:-]")

_COMPANION_SUFFIX = ".rescind"
_VERSION_SEPARATOR = ".rescind@"
_MAX_VERSION_BYTES = 120


def shorten_id(text: str, limit: int = MAX_ID_BYTES) -> str:
    """Return the text, or a prefix plus a hash if it exceeds `limit` bytes."""
    if len(text.encode()) <= limit:
        return text
    digest = hashlib.sha256(text.encode()).hexdigest()[:32]
    prefix = text.encode()[: limit - len(digest) - 1].decode(errors="ignore")  # drops a split character
    return f"{prefix}~{digest}"


def shorten_activity_id(full_id: str) -> str:
    """Shorten the step name in an activity ID if necessary, keeping the suffix."""
    parts = _STEP_ACTIVITY_ID_PATTERN.fullmatch(full_id)
    if parts:
        return f"{shorten_id(parts[1], MAX_ID_BYTES - _MAX_ID_SUFFIX_BYTES)}{parts[2] or ''}"
    return shorten_id(full_id)


def make_foreign_saga_id(saga_id: str) -> str:
    """Mark a full ledger ID as belonging to another namespace, or to a server that no longer exists."""
    return f"{_FOREIGN_SAGA_PREFIX}{saga_id}"


def get_foreign_namespace_id(saga: str) -> str | None:
    """Return the namespace ID of a foreign saga, or None for a saga in the worker's namespace."""
    if saga.startswith(_FOREIGN_SAGA_PREFIX):
        return saga.removeprefix(_FOREIGN_SAGA_PREFIX).partition("/")[0]
    return None


@dataclass(frozen=True, slots=True)
class SagaId:
    """The parts of `<workflow ID>/<first run ID>[@<execution>][~<key>]`. `str()` joins them.

    Attributes:
        workflow_id: The only part that may contain slashes.
        first_run_id: The first run of the execution chain.
        execution: Separates cron runs and workflow retries, which share `first_run_id`. It is the ID of the run before
            the cron run or retry, and empty for the first. A reset or continue-as-new does not change it.
        key: The result of `escape_saga_key`, or empty for a saga without a key.
    """

    workflow_id: str
    first_run_id: str
    execution: str = ""
    key: str = ""

    def __str__(self) -> str:
        """Return the saga ID."""
        execution = f"@{self.execution}" if self.execution else ""
        key = f"~{self.key}" if self.key else ""
        return f"{self.workflow_id}/{self.first_run_id}{execution}{key}"

    @property
    def short_name(self) -> str:
        """`<workflow ID>[~<key>]`, which the CLI accepts for the newest such saga."""
        return f"{self.workflow_id}~{self.key}" if self.key else self.workflow_id


def parse_saga_id(saga: str) -> SagaId:
    """Split a saga ID into its parts."""
    workflow_id, _, suffix = saga.rpartition("/")
    run, _, key = suffix.partition("~")
    first_run_id, _, execution = run.partition("@")
    return SagaId(workflow_id, first_run_id, execution, key)


def split_saga_id(saga: str) -> tuple[str, str]:
    """Return a saga ID's workflow ID, which may itself contain slashes, and its first run ID."""
    parts = parse_saga_id(saga)
    return parts.workflow_id, parts.first_run_id


def escape_saga_key(key: str) -> str:
    """Escape a key for a saga ID, so that it needs no shell quoting. A long key ends in `+` and a hash.

    An unsafe byte becomes `=XX`. A `%` would reach workflow IDs, which the SDK's loggers put into format strings.

    Only ASCII letters, digits and `_.:-` are safe, so `a/b` becomes `a=2Fb`. A key is long if it has more than 80
    bytes. Commands and the report query accept both the original and the escaped form.
    """
    encoded = key.encode(errors="surrogatepass")
    escaped = _UNSAFE_KEY_BYTE_PATTERN.sub(lambda match: b"=%02X" % ord(match[0]), encoded).decode()
    return shorten_id(escaped, _MAX_SAGA_KEY_BYTES).replace("~", "+")


def prefix_with_saga_key(saga: str, text: str) -> str:
    """Prefix an activity ID, step or summary with `<key>~` if the saga has a key, to make it unique in its workflow."""
    key = parse_saga_id(saga).key
    return f"{key}~{text}" if key else text


def make_effect_key(saga: str, step: str) -> str:
    """Return a step's effect key, which omits the namespace and survives retries, resets and continue-as-new."""
    if get_foreign_namespace_id(saga):  # only a foreign saga's ID starts with its namespace
        _, _, saga = saga.partition("/")
    return f"{saga}/{step}"


def provider_key(key: str) -> str:
    """Hash an effect key into a portable idempotency key: 36 characters from a-z, 0-9 and '-'."""
    return _PROVIDER_KEY_FORMAT.format(digest=hashlib.sha256(key.encode()).hexdigest()[:32])


def provider_undo_key(key: str) -> str:
    """Hash an effect's key to the idempotency key of its compensation."""
    return provider_key(f"{key}/undo")


def compute_request_checksum(request: JsonValue) -> str:
    """Hash a request, whatever the order of its fields, to see whether a replay computes the one in a history."""
    return hashlib.sha256(json.dumps(request, sort_keys=True).encode()).hexdigest()


def approval_digest(tool: str, request: JsonValue, key: str) -> str:
    """Hash the subject of an approval: the tool, the request and the effect key."""
    return hashlib.sha256(to_json([tool, request, key])).hexdigest()


def seal_digest(keys: Iterable[str]) -> str:
    """Hash the applied keys, in any order. Sealing compares this with `standing_keys_digest` in ledger/sql/saga.sql."""
    ordered = sorted(key.encode() for key in set(keys))
    return hashlib.sha256(b"".join(b"%d:%b," % (len(key), key) for key in ordered)).hexdigest()


def get_companion_queue(task_queue: str) -> str:
    """Return the companion queue of an application's task queue."""
    return shorten_id(task_queue, MAX_ID_BYTES - len(_COMPANION_SUFFIX)) + _COMPANION_SUFFIX


def get_version_queue(task_queue: str, version: str) -> str:
    """Return the queue on which one deployment version settles and undoes the steps of a task queue."""
    suffix = _VERSION_SEPARATOR + shorten_id(version, _MAX_VERSION_BYTES)
    return shorten_id(task_queue, MAX_ID_BYTES - len(_COMPANION_SUFFIX) - len(suffix.encode())) + suffix


def split_version_queue(task_queue: str) -> tuple[str, str | None]:
    """Return the application's task queue and, for a version queue, the version. Long names stay shortened."""
    queue, _, version = task_queue.removesuffix(_COMPANION_SUFFIX).partition(_VERSION_SEPARATOR)
    return queue, version or None


def get_application_queue(task_queue: str) -> str:
    """Return the application's task queue for a queue name from a workflow history."""
    return split_version_queue(task_queue)[0]
