"""The application's tools and activities. Only the worker process imports this module.

Each release changes the format of a tool's result and the default argument of an `undoable` activity.
"""

import os
import time
from contextvars import ContextVar
from datetime import timedelta
from typing import Any

from temporalio import activity

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Retries,
    SetFields,
    Tool,
    Unknown,
    idempotency_key,
    remember,
    time_left,
    undoable,
    undoable_remote,
)
from rescind.evidence import NothingHappened, Refused
from tests.system.model.dimensions.provider import LATE_SECONDS, ProviderCall, send_message

PORT = int(os.environ.get("MODEL_PROVIDER_PORT", "0"))
RELEASE = int(os.environ.get("MODEL_RELEASE", "1"))
STORE: ContextVar[str] = ContextVar("store")
"""The store of the worker that runs the current activity."""

TIMEOUT = timedelta(seconds=4)
RETRIES = Retries(maximum_attempts=6, initial_interval=timedelta(milliseconds=100))
_OPTIONS: dict[str, Any] = {
    "max_provider_delay": timedelta(seconds=LATE_SECONDS + 0.3),
    "undo_timeout": TIMEOUT,
    "undo_retries": Retries(maximum_attempts=3, initial_interval=timedelta(milliseconds=100)),
}
_SHELF = f"shelf{RELEASE}"


async def _send(action: str, step: str, key: str = "", **fields: Any) -> str:
    fields |= {"store": STORE.get(), "release": RELEASE, "deadline": time.time() + time_left()}
    response = await send_message(PORT, ProviderCall(action=action, step=step, key=key, **fields))
    if error := {"lost": ConnectionResetError, "busy": NothingHappened, "rejected": Refused}.get(response):
        raise error(response)
    return response


class CreateItem(Request):
    """Create an item. The provider does not deduplicate."""

    step: str


class Item(Result):
    """An item, addressed as `<release>:<key>`."""

    address: str


def _upgrade_item(_version: int, stored: dict[str, Any]) -> dict[str, Any]:
    if result := stored["result"]:
        return stored | {"result": result | {"address": f"{RELEASE}:{result['address'].partition(':')[2]}"}}
    return stored


def _build_item_tool(kind: str) -> Tool[Any, Any]:
    @activity.defn(name=f"create_{kind}")
    async def create(call: Call[CreateItem]) -> Item:
        await _send("apply", call.request.step, call.key)
        return Item(address=f"{RELEASE}:{call.key}")

    @activity.defn(name=f"delete_{kind}")
    async def delete(receipt: Receipt[CreateItem, Item]) -> Restoration:
        await _send("remove", receipt.call.request.step, receipt.result.address.removeprefix(f"{RELEASE}:"))
        return Restoration.exact()

    @activity.defn(name=f"find_{kind}")
    async def find(call: Call[CreateItem]) -> Applied[Item] | Absent | Unknown:
        is_found = await _send("find", call.request.step, call.key) == "found"
        return Applied(result=Item(address=f"{RELEASE}:{call.key}")) if is_found else Absent()

    return _build_tool(
        kind,
        forward=create,
        compensate=delete,
        lookup=find,
        quick=kind == "quick",
        version=RELEASE,
        upgrade=_upgrade_item if RELEASE > 1 else None,
    )


class WriteRecord(Request):
    """Set a shared record."""

    step: str
    record: str
    value: str


class RecordResult(Result):
    """The result of a write."""


def _build_record_tool(kind: str, **options: Any) -> Tool[Any, Any]:
    @activity.defn(name=f"write_{kind}")
    async def write(call: Call[WriteRecord]) -> RecordResult:
        step, value = call.request.step, call.request.value
        fields = await remember(SetFields.of({"value": await _send("read", step, value=value)}, value=value))
        if fields.changes:
            await _send("apply", step, call.key, value=value, expected=fields.was["value"])
        return RecordResult(changed=fields.changes)

    @activity.defn(name=f"restore_{kind}")
    async def restore(receipt: Receipt[WriteRecord, RecordResult]) -> Restoration:
        step, fields = receipt.call.request.step, receipt.before_as(SetFields)
        assert fields is not None
        current = await _send("read", step)
        value = fields.back({"value": current}).get("value", current)
        await _send("remove", step, receipt.call.key, value=value, expected=current)
        return Restoration.exact()

    @activity.defn(name=f"find_{kind}")
    async def find(call: Call[WriteRecord]) -> Applied[RecordResult] | Absent | Unknown:
        is_found = await _send("find", call.request.step, call.key) == "found"
        return Applied(result=RecordResult()) if is_found else Absent()

    return _build_tool(kind, forward=write, compensate=restore, lookup=find, **options)


def _build_tool(kind: str, **options: Any) -> Tool[Any, Any]:
    options |= _OPTIONS | {"is_reversible": True, "timeout": TIMEOUT, "retries": RETRIES}
    tool: Tool[Any, Any] = Tool(name=f"model.{kind}", description="Change the fake provider.", **options)
    return tool


TOOLS = {
    "tool": _build_item_tool("tool"),
    "quick": _build_item_tool("quick"),
    "set": _build_record_tool("set", acts_on=("records/{record}",)),
    "set_locked": _build_record_tool("set_locked", acts_on=("records/{record}",), lock=True),
    "pay": _build_record_tool("pay", detect_conflicts=False),
}


@activity.defn
async def reserve(step: str, shelf: str = _SHELF) -> str:
    """Create an item on a shelf."""
    await _send("apply", step, f"{shelf}/{idempotency_key()}")
    return idempotency_key()


@activity.defn
async def release(step: str, shelf: str, key: str) -> None:
    """Remove an item from a shelf."""
    await _send("remove", step, f"{shelf}/{key}")


async def find_reservation(step: str, shelf: str = _SHELF) -> str | None:
    """Return the key of this call's item."""
    return idempotency_key() if await _send("find", step, f"{shelf}/{idempotency_key()}") == "found" else None


undoable(
    reserve,
    undo=release,
    undo_args=lambda call, key: [call.step, call.shelf, key],
    lookup=find_reservation,
    idempotent=False,
    **_OPTIONS,
)
undoable_remote(
    "book",
    parameters=["step"],
    undo="cancel_booking",
    lookup="find_booking",
    lookup_by_key=True,
    idempotent=True,
    refused=["rejected"],
    **(_OPTIONS | {"undo_timeout": 5 * TIMEOUT}),  # includes the workflow that makes the call
)
