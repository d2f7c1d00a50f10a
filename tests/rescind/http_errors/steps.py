"""Steps with one mistake each, and correct ones that look similar. Their fake runs in this process."""

from contextlib import suppress
from datetime import timedelta

import httpx
from temporalio import activity, workflow
from temporalio.common import RetryPolicy
from temporalio.exceptions import ActivityError

from docs.samples.errors import labels
from rescind import (
    Absent,
    Applied,
    Call,
    Receipt,
    Request,
    Restoration,
    Result,
    Retries,
    Risk,
    Saga,
    Tool,
    idempotency_key,
    undoable,
)
from rescind.evidence import Refused, http
from tests.rescind.http_errors import provider

ACTIVITIES = [labels.buy_label, labels.void_label]


def answer(request):
    status, value = provider.answer(request.method, str(request.url), request.headers, request.content)
    return httpx.Response(status, json=value)


api = httpx.Client(base_url="http://provider.invalid", transport=httpx.MockTransport(answer))


def create(kind, order, header="Deduplicate"):
    key = idempotency_key()
    response = api.post(f"/{kind}", json={"order": order, "key": key}, headers={header: f"{key}-{kind}"})
    return response.raise_for_status().json()["id"]


def search(**fields):
    return [record["id"] for record in api.get("/", params=fields).raise_for_status().json()]


def remove(record):
    if (response := api.delete(f"/{record}")).status_code != 404:
        response.raise_for_status()


def pay(order):
    return create("payment", order)


def find_payment():
    return next(iter(search(key=idempotency_key(), kind="payment")), None)


def remove_all(order):
    for record in search(order=order):
        remove(record)


def declare(name, do=pay, undo=lambda _, payment: remove(payment), **options):
    @activity.defn(name=f"http_{name}")
    def forward(order: str):
        return do(order)

    @activity.defn(name=f"http_undo_{name}")
    def backward(order: str, result):
        undo(order, result)

    defaults = {"idempotent": True, "undoes_remainder": True, "classify_error": http.proves}
    defaults |= {"lookup_by_key": True} if "lookup" in options else {"creates": bool(undo)}
    undoable(forward, undo=undo and backward, **defaults | options)
    ACTIVITIES.extend([forward, backward])


def decline_on(error_type):
    def run(order):
        try:
            return pay(order)
        except error_type as error:
            message = str(error)
        raise Refused(message)

    return run


def pay_with_retry(header):
    def run(order):
        with suppress(httpx.TransportError):
            return create("payment", order, header)
        return create("payment", order, header)

    return run


def pay_and_invoice(order):
    payment = pay(order)
    create("invoice", order)
    return payment


def pay_and_try_receipt(order):
    payment = pay(order)
    with suppress(httpx.HTTPError):
        create("receipt", order)
    return payment


def pay_invoice_and_try_receipt(order):
    payment = pay_and_invoice(order)
    with suppress(httpx.HTTPError):
        create("receipt", order)
    return payment


def log_in_and_pay(order):
    create("token", "nobody")
    return pay(order)


def pay_and_say_if_new(order):
    was_paid = bool(search(order=order))
    payment = pay(order)
    return None if was_paid else payment


def remove_unless_offline(_, payment):
    with suppress(httpx.ConnectError):
        remove(payment)


def remove_payment_then_invoice(order, payment):
    remove(payment)
    remove_all(order)


def fail_twice_then_remove(_, payment):
    if activity.info().attempt < 3:
        raise ConnectionError("the payment is still pending")
    remove(payment)


def find_payment_or_none():
    with suppress(httpx.HTTPError):
        return find_payment()
    return None


def find_payment_and_invoice():
    found = search(key=idempotency_key())
    return Applied(result=found[0], partial=len(found) < 2) if found else None


declare("correct", lookup=find_payment)
declare("status_is_decline", decline_on(httpx.HTTPStatusError))
declare("timeout_is_decline", decline_on(httpx.ReadTimeout))
declare("disconnect_is_decline", decline_on(httpx.RemoteProtocolError))
declare("client_retries", pay_with_retry("Unused"), lookup=find_payment, idempotent=False)
declare("client_retries_with_key", pay_with_retry("Idempotency-Key"), lookup=find_payment, idempotent=False)
declare("two_writes", pay_and_invoice, lambda order, _: remove_all(order))
declare("optional_write", pay_and_try_receipt, lambda order, _: remove_all(order))
declare(
    "optional_write_without_keys",
    pay_and_try_receipt,
    lambda order, _: remove_all(order),
    lookup=find_payment,
    idempotent=False,
)
declare(
    "required_and_optional_write",
    pay_invoice_and_try_receipt,
    lambda order, _: remove_all(order),
    lookup=find_payment,
    idempotent=False,
    classify_error=None,
)
declare("token", log_in_and_pay)
declare("retry_changes_result", pay_and_say_if_new, lambda _, payment: payment and remove(payment))
declare("undo_ignores_status", undo=lambda _, payment: api.delete(f"/{payment}"))
declare(
    "verified_undo_ignores_status",
    undo=lambda _, payment: api.delete(f"/{payment}"),
    lookup=find_payment,
    verify_within=timedelta(seconds=1),
)
declare("undo_ignores_outage", undo=remove_unless_offline)
declare(
    "undo_is_not_repeated",
    pay_and_invoice,
    remove_payment_then_invoice,
    lookup=lambda: find_payment() and find_payment_and_invoice(),
    undoes_remainder=False,
    classify_error=None,
)
declare("lookup_ignores_status", lookup=find_payment_or_none)
declare(
    "wrong_url", undo_retries=Retries(tries=2), undo=lambda *_: api.delete("/no/such/path").raise_for_status()
)
declare(
    "lookup_finds_refunded",
    lookup=lambda: f"refunded {idempotency_key()}",
    verify_within=timedelta(seconds=1),
)
declare("slow_undo", undo=fail_twice_then_remove)
declare(
    "get_or_create_with_wrong_url",
    lambda order: next(iter(search(order=order)), None) or pay(order),
    lambda *_: api.delete("/no/such/path").raise_for_status(),
    lookup=lambda order: next(iter(search(order=order)), None),
    lookup_by_key=False,
    effect_id=lambda args, _: args.order,
    undo_retries=Retries(tries=2),
)
declare("one_attempt", idempotent=False)
declare("empty_undo", undo=lambda *_: None)
declare("irreversible", undo=None, undoes_remainder=False, risk=Risk.HIGH)
declare("unclassified", classify_error=None)
declare("returns_errors", classify_error=None, failed_if=lambda payment: not payment)
declare(
    "catch_all",
    lambda order: labels.create_label(order, reference=idempotency_key()),
    idempotent=False,
    classify_error=None,
    rejected=[labels.ApiError],
)


@activity.defn(name="http_undeclared")
def pay_without_declaration(order: str) -> None:
    api.post("/payment", json={"order": order})


@activity.defn(name="http_confirm")
async def confirm(order: str) -> None:
    """Changes nothing. Its failure rolls the saga back."""


@activity.defn(name="http_ship")
async def ship(order: str) -> None:
    provider.RECORDS[idempotency_key()] = {"order": order, "kind": "parcel"}


@activity.defn(name="http_recall")
async def recall(order: str) -> None:
    for key, record in list(provider.RECORDS.items()):
        if record == {"order": order, "kind": "parcel"}:
            del provider.RECORDS[key]


undoable(ship, undo=recall, idempotent=True, undoes_remainder=True, classify_error=http.proves, creates=True)
ACTIVITIES += [pay_without_declaration, confirm, ship, recall]


class Book(Request):
    """The request of the tool."""

    order: str


class Booking(Result):
    """Its result."""

    id: str


@activity.defn(name="http_book", no_thread_cancel_exception=True)
def book(call: Call[Book]) -> Booking:
    response = api.post("/room", json={"order": call.request.order, "key": call.key})
    return Booking(id=response.raise_for_status().json()["id"])


@activity.defn(name="http_find_booking", no_thread_cancel_exception=True)
def find_booking(call: Call[Book]) -> Applied[Booking] | Absent:
    response = api.get("/", params={"key": call.key})
    found = response.json() if response.is_success else []
    return Applied(result=Booking(id=found[0]["id"])) if found else Absent()


@activity.defn(name="http_cancel", no_thread_cancel_exception=True)
def cancel(receipt: Receipt[Book, Booking]) -> Restoration:
    api.delete(f"/{receipt.result.id}")
    return Restoration.exact()


BOOK = Tool(
    name="http.book",
    description="Book a room. The lookup and the compensation ignore errors.",
    forward=book,
    compensate=cancel,
    lookup=find_booking,
    is_reversible=True,
    risk=Risk.LOW,
)


@workflow.defn(sandboxed=False)
class RunSteps:
    """Calls the named steps. It does without one whose name ends with `?`."""

    @workflow.run
    async def run(self, order: str, names: list[str]) -> None:
        options = {"start_to_close_timeout": timedelta(seconds=60)}
        # The check must shorten this delay.
        options["retry_policy"] = RetryPolicy(initial_interval=timedelta(hours=1))
        async with Saga() as saga:
            for name in names:
                if name == "book":
                    await saga.step(BOOK, Book(order=order))
                    continue
                activity_type = name if name == "buy_label" else f"http_{name.rstrip('?')}"
                with suppress(*[ActivityError] * name.endswith("?")):
                    await workflow.execute_activity(activity_type, order, **options)
            await saga.commit()
