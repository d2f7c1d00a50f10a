"""Each fault reaches a real client as declared, and leaves an effect only if it says so.

Tests of Rescind rely on both. The HTTP providers share one fault injector, so one write for each protocol suffices.
"""

import asyncio
import uuid
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import aiosmtplib
import httpx
import pytest
import stripe

from embedded.sandbox.faults import Fault
from tests.embedded.sandbox.conftest import ProviderClients
from tests.rescind.sagas import until

# Stripe's client uses a form that httpx has deprecated.
pytestmark = pytest.mark.filterwarnings("ignore:Use 'content=:DeprecationWarning")

OUTCOMES = {  # as an HTTP client, Stripe's client and a mail client see them
    Fault.REFUSE: ("403", "PermissionError", "550"),
    Fault.UNAVAILABLE: ("503, retry later", "APIError", "451"),
    Fault.THROTTLED: ("429, retry later", "RateLimitError", "421"),
    Fault.DROP_BEFORE: ("dropped", "APIConnectionError", "dropped"),
    Fault.ERROR_BEFORE: ("503", "APIError", "451"),
    Fault.ERROR_AFTER: ("503", "APIError", "451"),
    Fault.DROP_AFTER: ("dropped", "APIConnectionError", "dropped"),
    Fault.FORGET: ("dropped", "APIConnectionError", "dropped"),
    Fault.GARBAGE: ("unreadable", "APIError", "unreadable"),
    Fault.NO_HTTP: ("unreadable", "APIConnectionError", "unreadable"),
    Fault.HUGE: ("huge", "ok", "unreadable"),
    Fault.SLOW: ("201", "ok", "ok"),
    Fault.STALE: ("201", "ok", "ok"),
}


@dataclass(frozen=True)
class Write:
    """A prepared call, which returns its outcome, and the check for its effect."""

    call: Callable[[], Awaitable[str]]
    has_effect: Callable[[], Awaitable[bool]]


async def prepare_booking(ask: ProviderClients) -> Write:
    key = uuid.uuid4().hex

    async def call() -> str:
        try:
            body = {"flight": "LH123", "passenger": "Ada"}
            answer = await ask.http.post("/flights/bookings", json=body, headers={"Idempotency-Key": key})
            if len(answer.content) >= 3_000_000:
                return "huge"
            answer.json()
        except (httpx.RemoteProtocolError, httpx.ReadError) as error:
            return "unreadable" if "illegal" in str(error) else "dropped"
        except ValueError:
            return "unreadable"
        return f"{answer.status_code}{', retry later' if 'retry-after' in answer.headers else ''}"

    async def has_effect() -> bool:
        return (await ask.http.get(f"/flights/bookings/by-key/{key}")).status_code == 200

    return Write(call, has_effect)


async def prepare_invoice(ask: ProviderClients) -> Write:
    params: Any = {"customer": (await ask.stripe.v1.customers.create_async({"name": "Ada"})).id}

    async def call() -> str:
        try:
            await ask.stripe.v1.invoices.create_async(params)
        except stripe.StripeError as error:
            return type(error).__name__
        return "ok"

    async def has_effect() -> bool:
        return len((await ask.stripe.v1.invoices.list_async(params)).data) == 1

    return Write(call, has_effect)


async def prepare_mail(ask: ProviderClients) -> Write:
    message_id = f"<{uuid.uuid4()}@example.com>"

    async def call() -> str:
        client = aiosmtplib.SMTP(hostname="127.0.0.1", port=ask.mail_port, timeout=60)
        try:
            await client.connect()
            await client.sendmail("a@example.com", ["b@example.com"], f"Message-ID: {message_id}\r\n\r\nHi")
        except (aiosmtplib.SMTPRecipientsRefused, aiosmtplib.SMTPResponseException) as error:
            code = getattr(error, "recipients", [error])[0].code
            return str(code) if code in (421, 451, 550) else "unreadable"
        except aiosmtplib.SMTPServerDisconnected:
            return "dropped"
        finally:
            client.close()  # QUIT would wait for a reply, even after a cancellation.
        return "ok"

    async def has_effect() -> bool:
        return len((await ask.http.get("/mails", params={"message_id": message_id})).json()) == 1

    return Write(call, has_effect)


WRITES = {
    "flights.book": (prepare_booking, 0),
    "stripe.create_invoice": (prepare_invoice, 1),
    "mail.rcpt": (prepare_mail, 2),
    "mail.end": (prepare_mail, 2),
}
"""By operation: the write, and its column in `OUTCOMES`."""


def should_take_effect(operation: str, fault: Fault) -> bool:
    """A mail is stored only at the end of its data, and never with an error reply (RFC 5321, 4.2.5)."""
    if fault in (Fault.SLOW, Fault.STALE):
        return True
    return fault.acts and operation != "mail.rcpt" and (operation, fault) != ("mail.end", Fault.ERROR_AFTER)


@pytest.mark.parametrize("fault", OUTCOMES)
@pytest.mark.parametrize("operation", WRITES)
async def test_fault_reaches_the_client_and_leaves_an_effect_only_if_it_acts(
    ask: ProviderClients, operation: str, fault: Fault
) -> None:
    prepare, column = WRITES[operation]
    write = await prepare(ask)
    await ask.plan(operation, fault)
    assert await write.call() == OUTCOMES[fault][column]
    assert await write.has_effect() == should_take_effect(operation, fault)
    assert [call["fault"] for call in await ask.list_calls(operation)] == [fault]


@pytest.mark.parametrize("fault", sorted(set(Fault) - set(OUTCOMES)))
@pytest.mark.parametrize("operation", WRITES)
async def test_hanging_call_takes_effect_at_once_after_its_client_has_left_or_never(
    ask: ProviderClients, operation: str, fault: Fault
) -> None:
    write = await WRITES[operation][0](ask)
    await ask.plan(operation, fault, seconds=0.1)
    call = asyncio.ensure_future(write.call())

    async def has_arrived() -> bool:
        return bool(await ask.list_calls(operation))

    async def has_ended() -> bool:
        return not (await ask.list_calls(operation))[0]["under_way"]

    await until(has_arrived)
    if fault is Fault.HANG_AFTER and should_take_effect(operation, fault):
        await until(write.has_effect)
    else:
        assert not await write.has_effect()
    assert not call.done()
    call.cancel()
    await asyncio.gather(call, return_exceptions=True)
    await until(has_ended)
    assert await write.has_effect() == should_take_effect(operation, fault)


@pytest.mark.parametrize(
    ("prepare", "read"), [(prepare_booking, "flights.find"), (prepare_invoice, "stripe.list_invoices")]
)
async def test_stale_read_misses_a_recent_write_once(ask: ProviderClients, prepare, read: str) -> None:
    write = await prepare(ask)
    await write.call()
    await ask.plan(read, "stale", seconds=600)
    assert [await write.has_effect(), await write.has_effect()] == [False, True]


async def read_statuses(ask: ProviderClients, count: int) -> list[int]:
    return [(await ask.http.get("/crm/orders/O-1001")).status_code for _ in range(count)]


async def test_plan_skips_the_first_calls_and_then_affects_so_many(ask: ProviderClients) -> None:
    await ask.plan("crm.get", "unavailable", calls=2, skip=1)
    assert await read_statuses(ask, 4) == [200, 503, 503, 200]


async def test_unlimited_plan_affects_only_its_system_until_it_is_deleted(ask: ProviderClients) -> None:
    plan = await ask.plan("crm", "unavailable", calls=None)
    assert await read_statuses(ask, 3) == [503, 503, 503]
    assert (await ask.http.get("/flights/bookings")).status_code == 200
    await ask.http.delete(f"/admin/faults/{plan['number']}")
    assert await read_statuses(ask, 1) == [200]


async def test_plan_with_a_key_or_body_filter_affects_only_matching_calls(ask: ProviderClients) -> None:
    await ask.plan("flights.book", "refuse", key="k-one")
    await ask.plan("flights.book", "throttled", contains="Grace")

    async def book(key: str, passenger: str) -> int:
        body, headers = {"flight": "LH123", "passenger": passenger}, {"Idempotency-Key": key}
        return (await ask.http.post("/flights/bookings", json=body, headers=headers)).status_code

    calls = [("k-two", "Ada"), ("k-one", "Ada"), ("k-three", "Grace"), ("k-one", "Ada")]
    assert [await book(*call) for call in calls] == [201, 403, 429, 201]


async def test_random_plan_draws_its_calls_and_faults_from_its_seed(ask: ProviderClients) -> None:
    async def draw(seed: int) -> list[int]:
        await ask.reset()
        await ask.plan("crm", "refuse", among=["unavailable", "throttled"], chance=0.5, seed=seed, calls=None)
        return await read_statuses(ask, 20)

    statuses = await draw(1)
    assert set(statuses) == {200, 429, 503}
    assert await draw(1) == statuses
    assert await draw(2) != statuses


async def test_plan_keeps_its_limit_under_concurrent_calls(ask: ProviderClients) -> None:
    await ask.plan("crm.get", "unavailable", calls=5)
    answers = await asyncio.gather(*(ask.http.get("/crm/orders/O-1001") for _ in range(30)))
    assert [answer.status_code for answer in answers].count(503) == 5


async def test_plan_with_an_unknown_operation_or_fault_is_rejected(ask: ProviderClients) -> None:
    """A test with a misspelt plan would test nothing."""
    for body in ({"operation": "crm.fly", "fault": "refuse"}, {"operation": "crm.get", "fault": "explode"}):
        assert (await ask.http.post("/admin/faults", json=body)).status_code == 422
