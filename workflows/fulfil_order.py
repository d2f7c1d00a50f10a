"""Confirms an order in the CRM, invoices it in Stripe and emails the customer."""

from pydantic import ValidationError
from temporalio import workflow

from rescind import Saga

with workflow.unsafe.imports_passed_through():
    from activities.crm import SET_STATUS, SetStatus
    from activities.operations import NOTICES
    from activities.smtp_emails import SEND_EMAIL, SendEmail
    from activities.stripe_invoices import CREATE_INVOICE, CreateInvoice
    from rescind.tools.money import format_amount
    from workflows.models import CustomerOrder, Fulfilled


@workflow.defn(failure_exception_types=[ValidationError])  # bad input fails the workflow, not just its task
class FulfilOrder:
    """Fulfils an order. A failed step undoes the earlier ones and notifies the operations team."""

    @workflow.run
    async def run(self, order: CustomerOrder) -> Fulfilled:
        """Each step goes on a stack. Without a commit, the block's `finally` undoes them in reverse, with retries."""
        order.require()  # rejects an ambiguous amount, such as 42.00
        locks = [f"crm/{order.order}"]  # another saga for this order waits its turn
        async with Saga(locks=locks, reference=f"Order {order.order}", on_failure=NOTICES) as saga:
            status = SetStatus(order=order.order, status=order.status)
            await saga.step(SET_STATUS, status)  # undo: set_status_back
            invoice = await saga.step(CREATE_INVOICE, _build_invoice_request(order))  # undo: cancel_invoice
            email = _build_confirmation_email(order, invoice.number or invoice.invoice)
            sent = await saga.step(SEND_EMAIL, email, name="send_email")  # undo: correct_email
            await saga.commit()  # becomes final when the workflow completes
        return Fulfilled(order=order.order, invoice=invoice.invoice, message_id=sent.message_id)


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


__all__ = ["CustomerOrder", "FulfilOrder", "Fulfilled"]
