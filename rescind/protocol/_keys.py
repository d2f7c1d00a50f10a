"""Keys: the name of one effect inside Rescind, and its idempotency keys for the outside."""

import hashlib
import re
from collections.abc import Iterable

from pydantic import JsonValue
from pydantic_core import to_json

_PROVIDER_KEY = "rsc-{digest}"


LONGEST_ID = 255
"""Bytes of an id in Temporal: its own limit is 1,000, and its SQL stores hold so many."""


_ERRAND = 40
"""Of these, what may follow a step's name in the id of an activity for it: `/settle-1`."""


_OF_A_STEP = re.compile(r"(.*#\d+)(/[^#]*)?", re.DOTALL)


def shortened(text: str, limit: int = LONGEST_ID) -> str:
    """The text, or its beginning and its hash where it has more than `limit` bytes."""
    if len(text.encode()) <= limit:
        return text
    digest = hashlib.sha256(text.encode()).hexdigest()[:32]
    return f"{text.encode()[: limit - len(digest) - 1].decode(errors='ignore')}~{digest}"


def fitting_activity_id(whole: str) -> str:
    """The id of an activity for a step, whose name is shortened where it is long; the errand after it stays."""
    parts = _OF_A_STEP.fullmatch(whole)
    return f"{shortened(parts[1], LONGEST_ID - _ERRAND)}{parts[2] or ''}" if parts else shortened(whole)


_ELSEWHERE = "elsewhere:"


def elsewhere(saga_id: str) -> str:
    """How an order names a saga of another namespace, or of a server that is gone, by its whole id in the ledger."""
    return f"{_ELSEWHERE}{saga_id}"


def namespace_of(saga: str) -> str | None:
    """The id of the namespace that an order's saga names; None is the worker's own."""
    return saga.removeprefix(_ELSEWHERE).partition("/")[0] if saga.startswith(_ELSEWHERE) else None


def key_of(saga: str, step: str) -> str:
    """The key of a step of a saga, as an order names it: keys have no namespace."""
    return f"{saga.partition('/')[2] if namespace_of(saga) else saga}/{step}"


def effect_key(saga: str, step: str, number: int) -> str:
    """Name one effect: the same across retries, replays, resets and continued runs of one saga.

    Args:
        saga: Workflow id and first execution run id, joined by '/'.
        step: The step's name.
        number: The step's number among those of its name, from 1.
    """
    return f"{saga}/{step}#{number}"


def provider_key(key: str) -> str:
    """Hash an effect's key to the form that every provider takes: 36 of a-z, 0-9 and '-'."""
    return _PROVIDER_KEY.format(digest=hashlib.sha256(key.encode()).hexdigest()[:32])


def provider_undo_key(key: str) -> str:
    """Hash an effect's key to the idempotency key of its compensation."""
    return provider_key(f"{key}/undo")


def approval_digest(tool: str, request: JsonValue, key: str) -> str:
    """Hash what people approve: a tool, its request, and the one effect that it is for."""
    return hashlib.sha256(to_json([tool, request, key])).hexdigest()


def request_digest(tool: str, request: JsonValue) -> str:
    """Hash a tool's name with a request, so that a key cannot be used for another request."""
    return hashlib.sha256(to_json([tool, request])).hexdigest()


def seal_digest(keys: Iterable[str]) -> str:
    """The digest of a run's applied keys that `seal` compares with the keys on record, in any order."""
    ordered = sorted(key.encode() for key in set(keys))
    return hashlib.sha256(b"".join(b"%d:%b," % (len(key), key) for key in ordered)).hexdigest()
