"""Read-only tool that fetches an order from the CRM."""

from datetime import timedelta
from typing import Annotated
from urllib.parse import quote

from pydantic import BaseModel, ConfigDict, Field
from temporalio import activity

from activities._http import get_uncached
from activities.settings import settings
from rescind import Call, Request, Result, Tool
from rescind.evidence import Refused
from rescind.evidence.http import proves


class FindOrder(Request):
    """Read an order by its ID."""

    order: Annotated[str, Field(pattern=r"^[\w.-]{1,64}$", examples=["O-1001"])]


class Order(Result):
    """The current state of an order.

    Attributes:
        customer: The customer's name, which is not a Stripe customer ID.
        total: Amount in the currency's smallest unit.
    """

    order: str
    status: str
    customer: str
    email: str
    total: int
    currency: str


class _OrderDetailsResponse(BaseModel):
    model_config = ConfigDict(extra="ignore")

    status: str
    customer: str
    email: str
    total: int
    currency: str


@activity.defn
async def read_order(call: Call[FindOrder]) -> Order:
    """Fetch the order, bypassing caches. Raise `Refused` if it does not exist."""
    name = call.request.order
    url = f"{settings().required('crm_url').rstrip('/')}/orders/{quote(name, safe='')}"
    response = await get_uncached("the CRM", url, expected=(200, 404))
    if response.status == 404:
        raise Refused(f"the CRM has no order {name!r}. Check the order ID")
    return Order(changed=False, order=name, **response.parse_as(_OrderDetailsResponse).model_dump())


FIND_ORDER: Tool[FindOrder, Order] = Tool(
    name="crm.find",
    description=(
        "Read an order's status, customer, email address and total from the CRM. Fails if the order does not exist."
    ),
    forward=read_order,
    read_only=True,
    timeout=timedelta(seconds=8),
    classify_error=proves,
)
