"""The application's activities, which pass each call on to the world, and their declarations."""

from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from datetime import timedelta
from typing import Any

import httpcore
import httpx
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
    Tool,
    idempotency_key,
    undoable,
)
from rescind._core.adapters._activity_context import get_current_attempt
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind.evidence import Refused, http
from tests.compat.keywords import new_keywords
from tests.rescind.worker.search.declarations import Declaration
from tests.rescind.worker.search.plain_saga import UNDO_ATTEMPTS
from tests.rescind.worker.search.provider import Answer

ask_world = ContextVar[Callable[..., Any]]("ask_world")

_REQUEST = httpx.Request("POST", "http://provider.invalid/")
"""The client's errors need a request. It is never sent."""


class Declined(Exception):
    """The error that `rejected` lists."""


class ProviderError(Exception):
    """An error that no declaration knows."""


class Order(Request):
    """The request of the `Tool`."""

    order: str


class Charge(Result):
    """Its result, with the field name that the result of an `undoable` activity has."""

    value: str


def _send(method: str, *arguments: str | None, decline: type[Exception] = Declined) -> Answer:
    """Return the provider's answer, or raise what the activity would."""
    answer = ask_world.get()(method, *arguments)
    for name, kind in answer.requests:
        _replay_request(name, kind, key=arguments[-1])
    match answer.kind:
        case "timeout":
            raise httpx.ReadTimeout("timed out", request=_REQUEST)
        case "disconnected":
            raise httpx.RemoteProtocolError("the server disconnected", request=_REQUEST)
        case "declined":
            raise decline("the request was declined")
        case "error":
            raise ProviderError("the request failed")
        case "final":
            raise ApplicationError("the request failed", type="Failed", non_retryable=True)
        case status if status.isdigit():
            httpx.Response(int(status), request=_REQUEST).raise_for_status()
    return answer


def _replay_request(name: str, kind: str, *, key: str | None) -> None:
    """Send a request through httpx's own connection class, on a stream that has the provider's answer or none."""
    status = {"declined": "400", "final": "400", "error": "429"}.get(kind, kind)
    stream = httpcore.MockStream(
        [f"HTTP/1.1 {status} \r\nContent-Length: 0\r\n\r\n".encode()] * status.isdigit()
    )
    connection = httpcore.HTTP11Connection(httpcore.Origin(b"http", b"provider.invalid", 80), stream)
    with suppress(httpcore.RemoteProtocolError):
        connection.request("POST", f"http://provider.invalid/{name}", content=(key or "").encode())


def declare(declaration: Declaration) -> Tool[Any, Any]:
    """Return a new tool."""
    if declaration.provider == "setter":
        return _declare_setter(declaration)
    return _declare_tool(declaration) if "tool" in declaration.traits else _declare_undoable(declaration)


@activity.defn
async def charge(order: str) -> str:
    return _send("call", None).payment


@activity.defn
async def charge_with_key(order: str) -> str:
    return _send("call", idempotency_key()).payment


@activity.defn
async def refund(payment: str | None) -> None:
    _send("undo", payment, None)


@activity.defn
async def refund_with_key(payment: str | None) -> None:
    key = idempotency_key()
    _send("undo", payment, key)


@activity.defn
async def set_plan(order: str, plan: str) -> str | None:
    if get_current_attempt().is_compensation:
        return _send("undo", plan, None).payment
    return _send("call", None).payment


async def get_plan(order: str) -> str:
    return _send("read_plan").payment


def _create_lookup(declaration: Declaration) -> Callable[..., Any] | None:
    def to_result(answer: Answer) -> Any:
        if answer.kind == "partial" or (answer.payment and "explicit" in declaration.traits):
            return Applied(result=answer.payment, partial=answer.kind == "partial")
        return answer.payment

    async def find_by_order(order: str) -> Any:
        return to_result(_send("find", None))

    async def find_by_key(order: str) -> Any:
        key = idempotency_key()
        return to_result(_send("find", key))

    return {"key": find_by_key, "args": find_by_order, "none": None}[declaration.lookup]


def _build_common_options(declaration: Declaration) -> dict[str, Any]:
    options = {"idempotent": declaration.is_idempotent, "undo_retries": Retries(tries=UNDO_ATTEMPTS)}
    if "bare" in declaration.traits:
        return options
    return options | {"rejected": [Declined], "classify_error": http.proves}


def _declare_setter(declaration: Declaration) -> Tool[Any, Any]:
    options = _build_common_options(declaration)
    undoable(set_plan, undo=set_plan, state=get_plan, restores="plan", acts_on=("plans/{order}",), **options)
    return UNDOABLE_ACTIVITIES.pop("set_plan").tool


def _declare_undoable(declaration: Declaration) -> Tool[Any, Any]:
    options = _build_common_options(declaration)
    if declaration.lookup != "none":
        options |= new_keywords(lookup_by_key=declaration.lookup == "key")
    elif declaration.provider == "counter":
        options["detect_conflicts"] = False
    else:
        options |= new_keywords(creates=True)
    if (declaration.lookup, declaration.undo) == ("none", "keyless"):
        options |= new_keywords(undo_idempotent=False)
    if declaration.provider == "named":
        options["effect_id"] = lambda args, _: args.order
    elif declaration.lookup == "args":
        options["effect_id"] = lambda _, payment: payment
    forward = charge_with_key if declaration.provider == "keys" or declaration.lookup == "key" else charge
    undoable(
        forward,
        undo=refund_with_key if declaration.undo == "keyed" else refund,
        undo_args=lambda _, payment: [payment],
        lookup=_create_lookup(declaration),
        authoritative_lookup="authoritative" in declaration.traits,
        undoes_remainder=declaration.undoes_remainder and "bare" not in declaration.traits,
        undo_if_unsure=declaration.undo == "unsure",
        **options,
    )
    return UNDOABLE_ACTIVITIES.pop(forward.__name__).tool


def _declare_tool(declaration: Declaration) -> Tool[Any, Any]:
    @activity.defn
    async def create_charge(call: Call[Order]) -> Charge:
        return Charge(value=_send("call", call.key, decline=Refused).payment)

    @activity.defn
    async def refund_charge(receipt: Receipt[Order, Charge]) -> Restoration:
        key = receipt.call.undo_key if declaration.undo == "keyed" else None
        _send("undo", receipt.result.value, key, decline=Refused)
        return Restoration.exact()

    @activity.defn
    async def find_charge(call: Call[Order]) -> Applied[Charge] | Absent:
        kind, payment, _ = _send("find", call.key)
        return Applied(result=Charge(value=payment), partial=kind == "partial") if payment else Absent()

    return Tool(
        name="shop.charge",
        description="Charge for an order.",
        forward=create_charge,
        compensate=refund_charge,
        lookup=None if declaration.lookup == "none" else find_charge,
        is_reversible=True,
        classify_error=http.proves,
        repeat=Repeat.DEDUPLICATED if declaration.is_idempotent else None,
        retries=Retries(tries=3),
        undo_timeout=timedelta(
            minutes=1
        ),  # With less, the rare polls of a lookup would count as separate outages.
        undo_retries=Retries(tries=UNDO_ATTEMPTS),
    )
