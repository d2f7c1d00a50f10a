"""The HTTP recipe's activity for a provider that answers a taken slot with a 409."""

import httpx
import pytest
from temporalio import activity
from temporalio.testing import ActivityEnvironment

from rescind import idempotency_key
from rescind.evidence import REFUSED, UNKNOWN, Refused, classify_error, http


def answer(request):
    return httpx.Response(409, json={"code": "slot_taken" if b"noon" in request.content else "in_progress"})


client = httpx.Client(base_url="http://provider.invalid", transport=httpx.MockTransport(answer))


@activity.defn
def book(slot: str) -> str:
    response = client.post("/bookings", json={"slot": slot, "note": idempotency_key()})
    if response.status_code == 409 and response.json()["code"] == "slot_taken":
        raise Refused(f"{slot} is taken")
    return response.raise_for_status().json()["id"]


@pytest.mark.parametrize(("slot", "evidence"), [("noon", REFUSED), ("evening", UNKNOWN)])
def test_only_the_conflict_about_the_slot_ends_the_step(slot, evidence):
    with pytest.raises((Refused, httpx.HTTPStatusError)) as caught:
        ActivityEnvironment().run(book, slot)
    assert classify_error(caught.value, http.proves) == evidence
