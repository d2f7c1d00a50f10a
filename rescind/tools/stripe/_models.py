"""The request and before-image models, shared by the tool and its helper modules."""

from typing import Annotated

from pydantic import BaseModel, ConfigDict, Field

from rescind import Request
from rescind.tools.money import Amount, Currency


class CreateInvoice(Request):
    """Create an invoice for a single amount.

    Attributes:
        customer: Stripe customer ID.
        order: Order ID, stored in the invoice metadata.
        amount: Amount in the currency's smallest unit.
        currency: Lowercase currency code, such as `eur`.
        description: What is being billed.
        days_until_due: Days until payment is due.
    """

    customer: Annotated[str, Field(pattern=r"^cus_[A-Za-z0-9]+$", examples=["cus_ada"])]
    order: Annotated[str, Field(pattern=r"^[\w.-]{1,64}$", examples=["O-1001"])]
    amount: Amount
    currency: Currency
    description: Annotated[str, Field(min_length=1, max_length=500)]
    days_until_due: Annotated[int, Field(ge=1, le=365)] = 30


class Begun(BaseModel):
    """Marker recorded before the first request. Once it exists, an invoice with this key may exist too."""

    model_config = ConfigDict(frozen=True)

    key: str


class IndeterminateDraft(Begun):
    """The marker, with whether Stripe failed the request for the draft and may still complete it.

    The ledger lets a later attempt add a member of this name to the first before-image.
    """

    rescind_indeterminate: bool = False
