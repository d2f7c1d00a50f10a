"""A `conftest.py` that serves the example's fake Stripe, and points the manual's Stripe step at it."""

import os
import socket
import threading
from contextlib import ExitStack

import uvicorn
from localstripe.resources import Charge, PaymentIntent

from embedded.stripe.front import application
from rescind.testing import own_database
from tests.support.polling import wait_until

list_all_payments = PaymentIntent._api_list_all
initialize_charge = Charge._initialize_charge


def list_payments(url, customer, **paging):
    """Filter by customer, as Stripe does and localstripe does not."""
    page = list_all_payments(url, **paging)
    page._list = [payment for payment in reversed(page._list) if payment.customer == customer]
    return page


def keep_debit_pending(charge, *callbacks, **named_callbacks):
    if not charge._is_async_payment_method():
        initialize_charge(charge, *callbacks, **named_callbacks)


def pytest_configure(config):
    Charge._initialize_charge = keep_debit_pending
    PaymentIntent._api_list_all = staticmethod(list_payments)
    cleanup = ExitStack()
    config.add_cleanup(cleanup.close)
    app = application(cleanup.enter_context(own_database()))
    listener = cleanup.enter_context(socket.create_server(("127.0.0.1", 0)))
    server = uvicorn.Server(uvicorn.Config(app, log_level="error", ws="none"))
    thread = threading.Thread(target=server.run, args=[[listener]])
    thread.start()
    cleanup.callback(thread.join)
    cleanup.callback(setattr, server, "should_exit", True)
    wait_until(lambda: server.started, 150)
    os.environ["STRIPE_URL"] = f"http://127.0.0.1:{listener.getsockname()[1]}"
    os.environ["STRIPE_API_KEY"] = "sk_test_manual"
