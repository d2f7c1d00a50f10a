"""An activity for a provider that answers a taken slot with a 409, which `http.proves` treats as an unknown outcome.

Raise `Refused` like this only if no HTTP client or proxy resends your requests. A resent request could get the 409
because the original has booked the slot, and Rescind would never undo that booking.
"""

import httpx
from temporalio import activity

from rescind import idempotency_key
from rescind.evidence import Refused


def answer(request):
    return httpx.Response(409, json={"code": "slot_taken" if b"noon" in request.content else "in_progress"})


client = httpx.Client(base_url="http://provider.invalid", transport=httpx.MockTransport(answer))


@activity.defn
def book(slot: str) -> str:
    response = client.post("/bookings", json={"slot": slot, "note": idempotency_key()})
    if response.status_code == 409 and response.json()["code"] == "slot_taken":
        raise Refused(f"{slot} is taken")
    return response.raise_for_status().json()["id"]
