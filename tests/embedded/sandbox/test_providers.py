"""What the sandbox's providers do when nothing is wrong: keys, tombstones and concurrent calls."""

import asyncio
import uuid
from typing import Any

import pytest

from tests.embedded.sandbox.conftest import ProviderClients


def flight(who: str) -> dict[str, Any]:
    return {"flight": "LH123", "passenger": who}


def room(who: str) -> dict[str, Any]:
    return {"hotel": "Grand", "guest": who, "nights": 2}


WISHES = {"flights": ("/flights/bookings", flight), "hotels": ("/hotels/bookings", room)}


def generate_id() -> str:
    return uuid.uuid4().hex


async def create_booking(ask: ProviderClients, system: str, key: str) -> str:
    """The reference of a new booking."""
    path, wish = WISHES[system]
    answer = await ask.http.post(path, json=wish("Ada"), headers={"Idempotency-Key": key})
    assert answer.status_code == 201, answer.text
    return str(answer.json()["reference"])


def order(name: str) -> dict[str, Any]:
    return {"id": name, "customer": "Ada", "email": "ada@example.com", "total": 100}


@pytest.mark.parametrize("system", WISHES)
async def test_twenty_calls_at_once_with_one_key(ask: ProviderClients, system: str) -> None:
    """There is one booking, and all twenty are answered with it."""
    path, wish = WISHES[system]
    key, who = generate_id(), generate_id()
    calls = [ask.http.post(path, json=wish(who), headers={"Idempotency-Key": key}) for _ in range(20)]
    answers = await asyncio.gather(*calls)
    assert {one.status_code for one in answers} == {201}
    assert len({one.json()["reference"] for one in answers}) == 1
    assert [one.headers.get("idempotent-replayed") for one in answers].count(None) == 1
    assert (await ask.http.get(path)).text.count(who) == 1


@pytest.mark.parametrize("system", WISHES)
async def test_booking_with_reused_or_missing_key_returns_422(ask: ProviderClients, system: str) -> None:
    """It is refused with 422 and nothing is booked; no key is 422 too."""
    path, wish = WISHES[system]
    key, who = generate_id(), generate_id()
    await create_booking(ask, system, key)
    answer = await ask.http.post(path, json=wish(who), headers={"Idempotency-Key": key})
    assert (answer.status_code, answer.json()["detail"]["code"]) == (422, "key_reused")
    assert (await ask.http.post(path, json=wish(who))).status_code == 422
    assert who not in (await ask.http.get(path)).text


@pytest.mark.parametrize("system", WISHES)
async def test_cancellation_charges_fee_once_and_leaves_tombstone(ask: ProviderClients, system: str) -> None:
    """It has its fee once, leaves a tombstone by reference and by key, and the key books nothing new."""
    path, wish = WISHES[system]
    key = generate_id()
    reference = await create_booking(ask, system, key)
    first, second = [await ask.http.delete(f"{path}/{reference}") for _ in range(2)]
    assert (first.status_code, first.json()) == (200, second.json())
    assert first.json()["fee"] > 0
    for where in (reference, f"by-key/{key}"):
        found = await ask.http.get(f"{path}/{where}")
        assert (found.status_code, found.json()) == (410, first.json())
    again = await ask.http.post(path, json=wish("Ada"), headers={"Idempotency-Key": key})
    assert (again.json()["reference"], again.headers["idempotent-replayed"]) == (reference, "true")
    assert (await ask.http.get(f"{path}/{reference}")).status_code == 410
    for method in ("GET", "DELETE"):
        assert (await ask.http.request(method, f"{path}/NOBODYS1")).status_code == 404


@pytest.mark.parametrize("system", WISHES)
async def test_booking_and_cancelling_one_key_at_once(ask: ProviderClients, system: str) -> None:
    """Whichever comes first, nothing stands in the end."""
    path, wish = WISHES[system]
    for _ in range(10):
        key = generate_id()
        await asyncio.gather(
            ask.http.post(path, json=wish("Ada"), headers={"Idempotency-Key": key}),
            ask.http.delete(f"{path}/by-key/{key}"),
        )
        assert (await ask.http.get(f"{path}/by-key/{key}")).status_code in (404, 410)


async def test_supplier_without_keys_books_every_call_and_has_no_lookup(ask: ProviderClients) -> None:
    """Every call books, and there is nothing to look a booking up by."""
    guest, key = generate_id(), {"Idempotency-Key": generate_id()}
    for _ in range(2):
        await ask.http.post("/hotels/blind/bookings", json=room(guest), headers=key)
    assert (await ask.http.get("/admin/blind/bookings")).text.count(guest) == 2
    for path in ("/hotels/blind/bookings", f"/hotels/blind/bookings/by-key/{key['Idempotency-Key']}"):
        assert (await ask.http.get(path)).status_code in (404, 405)


async def test_concurrent_updates_with_same_etag_have_one_winner(ask: ProviderClients) -> None:
    """Of ten changes at once on one ETag one wins; the others are 412, and an unknown order is 404."""
    name = generate_id()
    made = await ask.http.post("/crm/orders", json=order(name))
    assert (await ask.http.post("/crm/orders", json=order(name))).status_code == 409
    tag = {"If-Match": made.headers["etag"]}
    changes = [{"status": "confirmed", "reference": str(number)} for number in range(10)]
    answers = await asyncio.gather(
        *(ask.http.patch(f"/crm/orders/{name}", json=change, headers=tag) for change in changes)
    )
    assert sorted(one.status_code for one in answers) == [200] + [412] * 9
    won = next(one for one in answers if one.status_code == 200)
    now = await ask.http.get(f"/crm/orders/{name}")
    assert (now.json(), now.headers["etag"]) == (won.json(), won.headers["etag"])
    assert (await ask.http.get(f"/crm/orders/{generate_id()}")).status_code == 404
    assert (await ask.http.patch(f"/crm/orders/{generate_id()}", json={"status": "new"})).status_code == 404
