"""The application's activities, which pass each call on to the world, and their declarations."""

from collections.abc import Callable
from contextvars import ContextVar
from datetime import timedelta
from typing import Any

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
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind.evidence import Refused, http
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


def declare(declaration: Declaration) -> Tool[Any, Any]:
    """Return a new tool, which has not seen its lookup run."""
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


def _declare_undoable(declaration: Declaration) -> Tool[Any, Any]:
    options: dict[str, Any] = {"rejected": [Declined], "classify_error": http.proves}
    if "catch-all" in declaration.traits:
        options = {"rejected": [Declined, httpx.HTTPError]}
    if declaration.provider != "unstated":
        options["idempotent"] = declaration.is_idempotent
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
        undoes_remainder=declaration.undoes_remainder,
        undo_if_unsure=declaration.undo == "unsure",
        undo_retries=Retries(tries=UNDO_ATTEMPTS),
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
        kind, payment = _send("find", call.key)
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
