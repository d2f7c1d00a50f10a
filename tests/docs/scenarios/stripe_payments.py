"""The manual's Stripe step, in the cases that `check_saga` does not inject."""

from dataclasses import replace
from uuid import uuid4

import pytest
import stripe
from stripe_steps import charge_card, client, find_payment, refund
from temporalio.testing import ActivityEnvironment

from rescind.evidence import REFUSED, Unproven, classify_error
from rescind.evidence.stripe import proves


def new_step():
    """Return an environment with an idempotency key of its own."""
    step = ActivityEnvironment()
    step.info = replace(step.info, activity_id=uuid4().hex)
    return step


@pytest.fixture
def customer():
    return client.v1.customers.create().id


def test_declined_card_is_a_decline_and_is_not_found(customer):
    step = new_step()
    with pytest.raises(stripe.CardError) as caught:
        step.run(charge_card, customer, "pm_card_chargeCustomerFail", 5000)
    assert classify_error(caught.value, proves) == REFUSED
    assert step.run(find_payment, customer) is None


def test_refund_by_hand_leaves_nothing_to_undo(customer):
    step = new_step()
    payment = step.run(charge_card, customer, "pm_card_visa", 5000)
    client.v1.refunds.create({"payment_intent": payment})
    assert step.run(find_payment, customer) is None
    new_step().run(refund, payment)
    assert len(client.v1.refunds.list({"payment_intent": payment}).data) == 1


def test_refund_is_retried_under_a_new_key(customer, monkeypatch):
    """Stripe answers a repeated key with its saved response, even if that was a 500."""
    step, keys = new_step(), []
    payment = step.run(charge_card, customer, "pm_card_visa", 5000)
    send = stripe.RequestsClient.request

    def note_key(http_client, method, url, headers, *args, **options):
        keys.append(headers["Idempotency-Key"])
        return send(http_client, method, url, headers, *args, **options)

    monkeypatch.setattr(stripe.RequestsClient, "request", note_key)
    for _ in range(2):
        step.run(refund, payment)
    assert len(set(keys)) == 2


def test_unconfirmed_payment_is_no_success(customer):
    debit = {"type": "sepa_debit", "sepa_debit": {"iban": "DE89370400440532013000"}}
    step = new_step()
    with pytest.raises(Unproven):
        step.run(charge_card, customer, client.v1.payment_methods.create(debit).id, 5000)
    assert step.run(find_payment, customer).partial
