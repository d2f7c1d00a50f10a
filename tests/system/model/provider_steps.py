"""An `undoable` activity for each ordinary provider, declared as the manual recommends."""

import hashlib
from datetime import timedelta
from typing import Any, get_args

from temporalio import activity

from rescind import Applied, idempotency_key, undoable
from rescind.evidence import Refused
from tests.system.model.provider import LATE_SECONDS
from tests.system.model.scenarios import (
    BUSINESS_KEY_PROVIDERS,
    KEYLESS_UNDO_PROVIDERS,
    PARTIAL_PROVIDERS,
    PENDING_PROVIDERS,
    SHARING_PROVIDERS,
    ProviderKind,
    find_step_names,
    get_scenario_name,
)
from tests.system.model.steps import OPTIONS, send


async def _fetch_account(arguments: Any) -> str:
    return await send("account", arguments.step)


_STATEMENTS: dict[ProviderKind, dict[str, Any]] = {
    "get or create": {"effect_id": lambda _, key: key},
    "several writes": {"effect_id": lambda _, key: key},
    "counter": {"detect_conflicts": False},
    "lagging reads": {"idempotent": False, "max_provider_delay": timedelta(seconds=2 * LATE_SECONDS + 0.3)},
    "retrying client": {"idempotent": False},
    "other account": {"system": _fetch_account},
    "keyless undo": {"idempotent": False},
    "keyless undo, no lookup": {"creates": True, "undo_idempotent": False},
    "business key, no lookup": {"creates": True},
    "pending, no keys": {"idempotent": False},
}


def _get_key(kind: ProviderKind, step: str) -> str:
    if kind in BUSINESS_KEY_PROVIDERS:
        return f"pay_{hashlib.sha256(get_scenario_name(step).encode()).hexdigest()[:24]}"
    return step if kind in SHARING_PROVIDERS else idempotency_key()


async def _poll(kind: ProviderKind, step: str, key: str) -> None:
    if kind in PENDING_PROVIDERS and await send("poll", step, key) == "pending":
        raise TimeoutError("the item has not been confirmed")


def _declare(kind: ProviderKind) -> list[Any]:
    """A call returns the key under which the provider has its item, or None as an error value."""
    is_keyed = kind not in (*SHARING_PROVIDERS, *BUSINESS_KEY_PROVIDERS)
    deduplicates = kind not in SHARING_PROVIDERS
    options = OPTIONS | {"idempotent": True} | _STATEMENTS.get(kind, {})

    @activity.defn(name=f"create with {kind}")
    async def create(step: str) -> str | None:
        # Only the activity ID tells a step that `repeats` another from that one.
        step = [step, *find_step_names(activity.info().activity_id)][-1]
        key = _get_key(kind, step)
        try:
            await send("apply", step, key, deduplicate=deduplicates and options["idempotent"])
        except ConnectionResetError:
            if kind != "retrying client":
                raise
            await send("apply", step, key)
        except Refused:
            if kind != "error values":
                raise
            return None
        await _poll(kind, step, key)
        return key

    @activity.defn(name=f"delete with {kind}")
    async def delete(step: str, key: str | None) -> None:
        if key:
            await send(
                "remove", step, key, undo_key="" if kind in KEYLESS_UNDO_PROVIDERS else idempotency_key()
            )

    async def find(step: str) -> Any:
        key = _get_key(kind, step)
        response = await send("find", step, key)
        if response not in ("found", "partial"):
            return None
        return Applied(result=key, partial=response == "partial") if kind in PARTIAL_PROVIDERS else key

    if "no lookup" not in kind:
        options |= {"lookup": find, "lookup_by_key": is_keyed}
        options.setdefault("creates", not (is_keyed or "effect_id" in options))
    undoable(create, undo=delete, undo_args=lambda arguments, key: [arguments.step, key], **options)
    return [create, delete]


ACTIVITIES = [function for kind in get_args(ProviderKind) for function in _declare(kind)]
