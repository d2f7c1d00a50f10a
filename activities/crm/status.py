"""Tool that sets an order's status in the CRM. The undo applies only if the status has not changed again."""

from datetime import timedelta
from typing import Annotated
from urllib.parse import quote

from pydantic import BaseModel, ConfigDict, Field, JsonValue
from temporalio import activity

from activities._http import Unreadable, get_uncached, identify_by_url, send_request
from activities.settings import settings
from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Risk,
    SetFields,
    Tool,
    Unknown,
    remember,
    remembered,
)
from rescind.evidence import Conflict, NothingHappened, Refused, before_writing
from rescind.evidence.http import proves

_PROVIDER_NAME = "the CRM"
_HTTP_PRECONDITION_FAILED = 412
_NEVER_MATCHING_ETAG = '"no-version"'


class SetStatus(Request):
    """Set the status of an order.

    Attributes:
        order: Order ID.
        status: The CRM knows `new`, `pending`, `confirmed`, `on_hold`, `cancelled` and `shipped`. Use `confirmed` to
            accept or fulfil an order. `shipped` is final, so a rollback could not undo it.
    """

    order: Annotated[str, Field(pattern=r"^[\w.-]{1,64}$", examples=["O-1001"])]
    status: Annotated[str, Field(min_length=1, max_length=64)]


class OrderStatus(Result):
    """An order's new status. `was` is the previous status."""

    order: str
    status: str
    was: str


class StatusBefore(BaseModel):
    """Before-image: the order's status, reference and version."""

    model_config = ConfigDict(frozen=True)

    status: str
    reference: str | None
    version: str

    def left_by(self, call: Call[SetStatus]) -> SetFields:
        """Return the values of the affected fields before and after the call."""
        return SetFields(
            was={"status": self.status, "reference": self.reference},
            left={"status": call.request.status, "reference": call.key},
        )


class _OrderResponse(BaseModel):
    model_config = ConfigDict(extra="ignore")

    status: str
    reference: str | None = None
    tag: str = ""


@activity.defn
async def set_status(call: Call[SetStatus]) -> OrderStatus:
    """Set the status and store the call key as its reference, conditional on the before-image's version.

    Raises:
        Refused: The order does not exist.
        NothingHappened: The order was modified concurrently. The next attempt reads it again.
    """
    name, status = call.request.order, call.request.status
    with before_writing(proves):
        order = await _fetch_order(name)
        if order is None:
            raise Refused(f"the CRM has no order {name!r}. Nothing was changed")
    is_applied = order.reference == call.key
    if order.status == status and not is_applied:
        return OrderStatus(changed=False, order=name, status=status, was=status)
    before = await remember(StatusBefore(status=order.status, reference=order.reference, version=order.tag))
    if not is_applied:
        await _write_status(name, status, call.key, before.version)
    return OrderStatus(order=name, status=status, was=before.status)


@activity.defn
async def set_status_back(receipt: Receipt[SetStatus, OrderStatus]) -> Restoration:
    """Restore the previous status.

    Raises:
        Conflict: The status was modified after the step, or the CRM does not have the order. Nothing was changed.
    """
    call, before = receipt.call, receipt.before_as(StatusBefore)
    order = await _fetch_order(call.request.order)
    if order is None:
        await _require_order_missing(call.request)
        raise Conflict(
            f"the CRM does not have the order {call.request.order!r}, although it never deletes orders. Nothing was "
            "changed. Check RESCIND_CRM_URL and retry"
        )
    if before is not None and order.tag == before.version:
        raise Unreadable(
            f"the CRM returned a stale version of the order {call.request.order!r} from before this step"
        )
    if before is None:
        raise Conflict(
            f"no before-image was recorded for the order {call.request.order!r}. Nothing was changed"
        )
    if before.left_by(call).back(order):
        await _write_status(call.request.order, before.status, before.reference, order.tag)
    return Restoration.exact()


@activity.defn
async def find_status(call: Call[SetStatus]) -> Applied[OrderStatus] | Absent | Unknown:
    """Look up the outcome by comparing the order's reference with the call key."""
    before = remembered(StatusBefore)
    if before is None:
        return Absent()  # the before-image is recorded before any write
    order = await _fetch_order(call.request.order)
    if order is None:
        raise Unreadable(f"the CRM does not find the order {call.request.order!r}, which this step has read")
    # The preview of an undo shows somebody else's status as a conflict.
    is_foreign = order.status not in (call.request.status, before.status)
    observed: dict[str, JsonValue] | None = {"status": order.status} if is_foreign else None
    if order.reference == call.key:
        result = OrderStatus(order=call.request.order, status=call.request.status, was=before.status)
        return Applied(result=result, observed=observed)
    if order.tag == before.version or order.reference == before.reference:
        return Absent(observed=observed)
    return Unknown(
        observed=observed,
        why=(
            f"the status of the order {call.request.order!r} was overwritten with the reference {order.reference!r}, "
            f"so it is unknown whether the call {call.key!r} set it first"
        ),
    )


SET_STATUS: Tool[SetStatus, OrderStatus] = Tool(
    name="crm.set_status",
    description="Set an order's status in the CRM. The undo restores the previous status unless it has changed again.",
    forward=set_status,
    compensate=set_status_back,
    lookup=find_status,
    system=identify_by_url("crm_url"),
    is_reversible=True,
    quick=True,
    acts_on=("crm/{order}",),
    detect_conflicts=True,
    allow_repeats=True,
    risk=Risk.LOW,
    timeout=timedelta(seconds=12),
    undo_timeout=timedelta(seconds=12),
    max_provider_delay=timedelta(seconds=3),
    classify_error=proves,
)


def _build_order_url(order: str) -> str:
    return f"{settings().required('crm_url').rstrip('/')}/orders/{quote(order, safe='')}"


async def _fetch_order(name: str) -> _OrderResponse | None:
    response = await get_uncached(_PROVIDER_NAME, _build_order_url(name), expected=(200, 404))
    if response.status != 200:
        return None
    version = response.headers.get("etag")
    if not version:
        raise Unreadable(
            "the CRM response has no ETag, so a conditional update is impossible. Nothing was changed"
        )
    return response.parse_as(_OrderResponse).model_copy(update={"tag": version})


async def _write_status(order: str, status: str, reference: str | None, version: str) -> None:
    """Write if the order is still at `version`. Versions are never reused, so a delayed write is harmless."""
    body = {"status": status, "reference": reference}
    condition = {"If-Match": version}
    response = await send_request(
        _PROVIDER_NAME,
        "PATCH",
        _build_order_url(order),
        expected=(200, _HTTP_PRECONDITION_FAILED),
        json=body,
        headers=condition,
    )
    if response.status == _HTTP_PRECONDITION_FAILED:
        raise NothingHappened(f"the order {order!r} was modified concurrently. Nothing was written")
    written = response.parse_as(_OrderResponse)
    if (written.status, written.reference) != (status, reference):
        raise Unreadable(
            f"the CRM accepted the status {status!r} for the order {order!r} but returned other values"
        )


async def _require_order_missing(request: SetStatus) -> None:
    """Raise `Unreadable` if the order exists. Reads may be stale, so probe with a write that cannot succeed."""
    body = {"status": request.status, "reference": None}
    condition = {"If-Match": _NEVER_MATCHING_ETAG}
    url = _build_order_url(request.order)
    response = await send_request(
        _PROVIDER_NAME, "PATCH", url, expected=(404, _HTTP_PRECONDITION_FAILED), json=body, headers=condition
    )
    if response.status != 404:
        raise Unreadable(f"the CRM reported the order {request.order!r} as missing, but it exists")
