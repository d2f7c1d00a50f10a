"""Charges a customer's saved card at Stripe.

Set `STRIPE_API_KEY`, and set `STRIPE_URL` to `https://api.stripe.com` or to the address of a fake.
"""

import os

import stripe
from temporalio import activity

from rescind import Applied, Create, idempotency_key, undoable
from rescind.evidence import Unproven
from rescind.evidence.stripe import proves

client = stripe.StripeClient(
    os.environ["STRIPE_API_KEY"],
    base_addresses={"api": os.environ["STRIPE_URL"]},
    http_client=stripe.RequestsClient(timeout=15),  # shorter than the activity's timeout
    max_network_retries=0,
)


@activity.defn
def charge_card(customer: str, card: str, cents: int) -> str:
    payment = client.v1.payment_intents.create(
        {
            "customer": customer,
            "payment_method": card,
            "amount": cents,
            "currency": "eur",
            "confirm": True,
            "off_session": True,
            "metadata": {"step_key": idempotency_key()},
        },
        {"idempotency_key": idempotency_key()},
    )
    if payment.status != "succeeded":
        raise Unproven(f"{payment.id} is {payment.status}")
    return payment.id


def find_payment(customer: str) -> Applied[str] | None:
    payments = client.v1.payment_intents.list({"customer": customer, "expand": ["data.latest_charge"]})
    for payment in payments.auto_paging_iter():
        is_ours = payment.metadata.to_dict().get("step_key") == idempotency_key()
        if is_ours and payment.status in ("succeeded", "processing") and not payment.latest_charge.refunded:
            return Applied(result=payment.id, partial=payment.status == "processing")
    return None


@activity.defn
def refund(payment: str) -> None:
    try:
        client.v1.refunds.create({"payment_intent": payment})
    except stripe.InvalidRequestError as error:
        if error.code != "charge_already_refunded":
            raise


undoable(
    charge_card,
    undo=refund,
    writes=Create(lookup=find_payment),
    idempotent=False,
    undoes_remainder=True,
    classify_error=proves,
)
