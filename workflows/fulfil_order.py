"""Example saga that fulfils an order across a CRM, Stripe and email."""

from typing import Annotated

from pydantic import BaseModel, Field, ValidationError, model_validator
from temporalio import workflow

from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from activities.crm import SET_STATUS, SetStatus
    from activities.operations import NOTICES
    from activities.smtp_emails import SEND_EMAIL, Address, SendEmail
    from activities.stripe_invoices import CREATE_INVOICE, CreateInvoice
    from rescind.tools.money import Amount, Currency, format_amount, with_currency
    from workflows._input import ValidatedInput


class CustomerOrder(ValidatedInput):
    """The input of `FulfilOrder`.

    Attributes:
        order: The order ID in the CRM.
        customer: The Stripe customer ID.
        email: The recipient of the confirmation.
        amount: The price in minor units, or with a currency, such as `42.00 EUR`.
        currency: The Stripe currency code, such as `eur`.
        description: The description of the purchase in the invoice and the email.
        status: The CRM status to set.
    """

    order: Annotated[str, Field(pattern=r"^[\w.-]{1,64}$", examples=["order-1001"])]
    customer: Annotated[str, Field(pattern=r"^cus_[A-Za-z0-9]+$", examples=["cus_1001"])]
    email: Address
    amount: Amount
    currency: Currency = "eur"
    description: Annotated[str, Field(min_length=1, max_length=500)]
    status: Annotated[str, Field(min_length=1, max_length=64)] = "confirmed"

    _parse_amount_with_currency = model_validator(mode="before")(with_currency)


class Fulfilled(BaseModel):
    """The result of `FulfilOrder`: the IDs of the order, the invoice and the confirmation email."""

    order: str
    invoice: str
    message_id: str


# Fail the workflow on invalid input instead of retrying the workflow task.
@workflow.defn(failure_exception_types=[ValidationError])
class FulfilOrder:
    """Sets the CRM status, creates an invoice and emails a confirmation. Any failure rolls back all steps."""

    @workflow.run
    async def run(self, order: CustomerOrder) -> Fulfilled:
        """Fulfil the order, and notify the operations team if it fails.

        Raises:
            SagaUndone: A step failed and all earlier steps were undone.
            UndoIncomplete: A step failed and some effects may remain. The report lists them.
        """
        order.require()
        locks = [f"crm/{order.order}"]
        async with Saga(locks=locks, reference=f"Order {order.order}", on_failure=NOTICES) as saga:
            await saga.step(SET_STATUS, SetStatus(order=order.order, status=order.status))
            invoice = await saga.step(CREATE_INVOICE, _build_invoice_request(order))
            text = _build_confirmation_email(order, invoice.number or invoice.invoice)
            mail = await saga.step(SEND_EMAIL, text, name="send_email")
            # This commit becomes final when the workflow completes. If more work follows, pass `final=True`.
            await saga.commit()
        return Fulfilled(order=order.order, invoice=invoice.invoice, message_id=mail.message_id)


def _build_invoice_request(order: CustomerOrder) -> CreateInvoice:
    return CreateInvoice(
        customer=order.customer,
        order=order.order,
        amount=order.amount,
        currency=order.currency,
        description=order.description,
    )


def _build_confirmation_email(order: CustomerOrder, invoice: str) -> SendEmail:
    # This text is part of the request digest: changing it would break a reset of an existing run.
    cost = format_amount(order.amount, order.currency, at_stripe=True)
    return SendEmail(
        to=order.email,
        subject=f"Your order {order.order} is confirmed",
        text=f"We have confirmed your order {order.order}: {order.description}.\n\nThe invoice {invoice} over {cost} "
        "is on its way.",
        correction=f"Your order {order.order} is not confirmed after all, and the invoice {invoice} does not hold. "
        "You owe us nothing for it.",
    )
