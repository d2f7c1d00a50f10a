"""The application's tools and activities. Only the worker process imports this module.

Each release changes the format of a plain tool's result and the default argument of an `undoable` activity.
"""

import asyncio
import os
import sys
import time
from contextlib import suppress
from contextvars import ContextVar
from datetime import timedelta
from typing import Any, get_args

from pydantic import BaseModel
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Repeat,
    Request,
    Restoration,
    Result,
    Retries,
    Risk,
    SetFields,
    Tool,
    Unknown,
    idempotency_key,
    remember,
    time_left,
    undoable,
    undoable_remote,
)
from rescind.evidence import Conflict, NothingHappened, Refused
from tests.system.model.provider import LATE_SECONDS, ProviderCall, send_message
from tests.system.model.scenarios import READ_ONLY_CALL, UNDECLARED_CALLS, SpecialKind

PORT = int(os.environ.get("MODEL_PROVIDER_PORT", "0"))
RELEASE = int(os.environ.get("MODEL_RELEASE", "1"))
STORE: ContextVar[str] = ContextVar("store")
"""The store of the worker that runs the current activity."""

TIMEOUT = timedelta(seconds=4)
RETRIES = Retries(maximum_attempts=10, initial_interval=timedelta(milliseconds=100))
"""Enough to outlast a run's outages, which can follow each other immediately."""

OPTIONS: dict[str, Any] = {
    "max_provider_delay": timedelta(seconds=LATE_SECONDS + 0.3),
    "undo_timeout": TIMEOUT,
    "undo_retries": Retries(maximum_attempts=5, initial_interval=timedelta(milliseconds=100)),
}
_SHELF = f"shelf{RELEASE}"
FEW_RETRIES = Retries(maximum_attempts=3, initial_interval=timedelta(milliseconds=50))
"""A step's faults can exhaust these."""

_FEW_RETRIES: dict[str, Any] = dict.fromkeys(("retries", "undo_retries"), FEW_RETRIES)

_SLOW_SECONDS = {"apply": 2, "remove": 1}
_ERRORS = {
    "lost": ConnectionResetError,
    "busy": NothingHappened,
    "rejected": Refused,
    "conflict": Conflict,
    "exists": FileExistsError,
}


async def send(action: str, step: str, key: str = "", **fields: Any) -> str:
    """Call the provider, and raise its errors."""
    fields |= {"store": STORE.get(), "release": RELEASE, "deadline": time.time() + time_left()}
    call = ProviderCall(action=action, step=step, key=key, **fields)
    try:
        response = await send_message(PORT, call)
    except asyncio.CancelledError:
        with suppress(OSError):  # the declared delay counts from now, and not from the deadline
            await send_message(PORT, call.model_copy(update={"action": "abandon"}))
        raise
    if response == "slow":
        await asyncio.sleep(_SLOW_SECONDS[action])
        return await send(action, step, key, **fields)
    if response.endswith("hang"):
        await asyncio.sleep(60)
    if error := _ERRORS.get(response):
        raise error(response)
    return response


def _raise_bug(response: str) -> None:
    """Raise what is not a provider's error, if the response asks for it."""
    match response:
        case "exit":  # as a command line does that is called as a function
            sys.exit("usage: create ITEM")
        case "cancelled":
            raise asyncio.CancelledError("its connection was closed")
        case "circular cause":
            error = ConnectionResetError("the response was lost")
            raise error from error
        case "stop iteration":
            raise StopIteration
        case "exception group":
            raise ExceptionGroup(
                "unhandled errors in a TaskGroup", [Conflict("taken"), ConnectionResetError("lost")]
            )
        case _:
            pass


class CreateItem(Request):
    """Create an item. The provider does not deduplicate."""

    step: str


class Item(Result):
    """An item, addressed as `<tool version>:<key>`."""

    address: str
    note: str = ""


class ItemBefore(BaseModel):
    """Another party's item with the same name, or `free`."""

    existing: str


def _upgrade_item(_version: int, stored: dict[str, Any]) -> dict[str, Any]:
    if result := stored["result"]:
        return stored | {"result": result | {"address": f"{RELEASE}:{result['address'].partition(':')[2]}"}}
    return stored


def _get_version(kind: str) -> int:
    """A special tool keeps its format, because a result that an operator supplies could race with a deploy."""
    return 1 if kind in get_args(SpecialKind) else RELEASE


def _build_item(kind: str, call: Call[CreateItem], response: str) -> Item:
    _raise_bug(response)
    address = f"{_get_version(kind)}:{call.key}"
    if response == "invalid result":
        return {"nonsense": 1}  # type: ignore[return-value]  # the fault
    if response == "lone surrogate":
        return Item.model_construct(address=address, note="caf\ud83d")
    return Item(address=address, changed=response not in ("duplicate", "as requested"))


async def _create_item(kind: str, call: Call[CreateItem]) -> str:
    step = call.request.step
    if kind in ("checked", "residue", "no_lookup"):
        before = await remember(ItemBefore(existing=await send("inspect", step)))
        if before.existing == "conflicting":
            raise Conflict(f"{step} belongs to another party")
        if before.existing == "as requested":
            return before.existing
    return await send("apply", step, call.key, deduplicate=kind == "deduplicated")


async def _delete_item(kind: str, receipt: Receipt[CreateItem, Item]) -> str:
    key = receipt.result.address.removeprefix(f"{_get_version(kind)}:")
    return await send("remove", receipt.call.request.step, key)


@activity.defn
async def check_item(call: Call[CreateItem]) -> None:
    """Check a precondition that always holds."""
    await send("inspect", call.request.step)


@activity.defn(no_thread_cancel_exception=True)
def create_in_thread(call: Call[CreateItem]) -> Item:
    """Create an item with a blocking client."""
    return _build_item("threaded", call, asyncio.run(_create_item("threaded", call)))


@activity.defn(no_thread_cancel_exception=True)
def delete_in_thread(receipt: Receipt[CreateItem, Item]) -> Restoration:
    """Delete an item with a blocking client."""
    asyncio.run(_delete_item("threaded", receipt))
    return Restoration.exact()


@activity.defn
async def read_item(call: Call[CreateItem]) -> Item:
    """Read without a change."""
    return Item(address=await send("inspect", call.request.step), changed=False)


def _build_item_tool(kind: str, **options: Any) -> Tool[Any, Any]:
    @activity.defn(name=f"create_{kind}")
    async def create(call: Call[CreateItem]) -> Item:
        return _build_item(kind, call, await _create_item(kind, call))

    @activity.defn(name=f"delete_{kind}")
    async def delete(receipt: Receipt[CreateItem, Item]) -> Restoration:
        _raise_bug(await _delete_item(kind, receipt))
        return Restoration.residue("a trace in the register") if kind == "residue" else Restoration.exact()

    @activity.defn(name=f"find_{kind}")
    async def find(call: Call[CreateItem]) -> Applied[Item] | Absent | Unknown:
        response = await send("find", call.request.step, call.key)
        if response == "unknown":
            return Unknown(why="the register is closed")
        return Applied(result=_build_item(kind, call, "ok")) if response == "found" else Absent()

    upgrade = _upgrade_item if _get_version(kind) > 1 else None
    defaults = {
        "forward": create,
        "compensate": delete,
        "lookup": find,
        "version": _get_version(kind),
        "upgrade": upgrade,
    }
    return _build_tool(kind, **(defaults | options))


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
        fields = await remember(SetFields.of({"value": await send("read", step, value=value)}, value=value))
        if fields.changes:
            await send("apply", step, call.key, value=value, expected=fields.was["value"])
        return RecordResult(changed=fields.changes)

    @activity.defn(name=f"restore_{kind}")
    async def restore(receipt: Receipt[WriteRecord, RecordResult]) -> Restoration:
        step, fields = receipt.call.request.step, receipt.before_as(SetFields)
        assert fields is not None
        current = await send("read", step)
        value = fields.back({"value": current}).get("value", current)
        await send("remove", step, receipt.call.key, value=value, expected=current)
        return Restoration.exact()

    @activity.defn(name=f"find_{kind}")
    async def find(call: Call[WriteRecord]) -> Applied[RecordResult] | Absent | Unknown:
        is_found = await send("find", call.request.step, call.key) == "found"
        return Applied(result=RecordResult()) if is_found else Absent()

    return _build_tool(kind, forward=write, compensate=restore, lookup=find, **options)


def _build_tool(kind: str, **options: Any) -> Tool[Any, Any]:
    options = OPTIONS | {"is_reversible": True, "timeout": TIMEOUT, "retries": RETRIES} | options
    tool: Tool[Any, Any] = Tool(name=f"model.{kind}", description="Change the fake provider.", **options)
    return tool


TOOLS = {
    "tool": _build_item_tool("tool"),
    "quick": _build_item_tool("quick", quick=True),
    "checked": _build_item_tool("checked", check=check_item, quick=True, **_FEW_RETRIES),
    "residue": _build_item_tool("residue", **_FEW_RETRIES),
    "no_lookup": _build_item_tool("no_lookup", lookup=None, repeat=Repeat.NEVER, quick=True, **_FEW_RETRIES),
    "deduplicated": _build_item_tool(
        "deduplicated",
        lookup=None,
        check=check_item,
        repeat=Repeat.DEDUPLICATED,
        quick=True,
        **_FEW_RETRIES,
    ),
    "threaded": _build_item_tool(
        "threaded", forward=create_in_thread, compensate=delete_in_thread, lookup=None, quick=True
    ),
    "irreversible": _build_item_tool(
        "irreversible", compensate=None, lookup=None, check=check_item, is_reversible=False, risk=Risk.HIGH
    ),
    "read_only": Tool(name="model.read_only", description="Read an item.", forward=read_item, read_only=True),
    "set": _build_record_tool("set", acts_on=("records/{record}",)),
    "set_locked": _build_record_tool("set_locked", acts_on=("records/{record}",), lock=True),
    "pay": _build_record_tool("pay", detect_conflicts=False),
}


@activity.defn
async def reserve(step: str, shelf: str = _SHELF) -> str:
    """Create an item on a shelf."""
    await send("apply", step, f"{shelf}/{idempotency_key()}")
    return idempotency_key()


@activity.defn
async def release(step: str, shelf: str, key: str) -> None:
    """Remove an item from a shelf."""
    await send("remove", step, f"{shelf}/{key}")


async def find_reservation(step: str, shelf: str = _SHELF) -> str | None:
    """Return the key of this call's item."""
    return idempotency_key() if await send("find", step, f"{shelf}/{idempotency_key()}") == "found" else None


def _build_undeclared_activity(name: str) -> Any:
    @activity.defn(name=name)
    async def call(work: str) -> None:
        if await send_message(PORT, ProviderCall(action="work", step=work)) == "rejected":
            raise ApplicationError("the mail server is down", non_retryable=True)

    return call


UNDECLARED_ACTIVITIES = [
    _build_undeclared_activity(name)
    for name in (UNDECLARED_CALLS["activity"], UNDECLARED_CALLS["failing activity"], READ_ONLY_CALL)
]

undoable(
    reserve,
    undo=release,
    undo_args=lambda call, key: [call.step, call.shelf, key],
    lookup=find_reservation,
    lookup_by_key=True,
    idempotent=False,
    **OPTIONS,
)
undoable_remote(
    "book",
    parameters=["step"],
    undo="cancel_booking",
    lookup="find_booking",
    lookup_by_key=True,
    idempotent=True,
    undo_idempotent=True,
    refused=["rejected"],
    **(OPTIONS | {"undo_timeout": 5 * TIMEOUT}),  # includes the workflow that makes the call
)
