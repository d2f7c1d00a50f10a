"""The tool that posts events against real sockets: one event, and an honest word about what an error proves."""

import json

import pytest

from rescind import Call, Repeat, Risk
from rescind.evidence import NothingHappened, Refused, Unproven, classify_error
from rescind.tools.webhook import POST_EVENT, PostedEvent, PostEvent, post_event
from tests.activities.test_chat import http
from tests.rescind.tools.fake_providers import FakeProviders, make_call
from tests.rescind.tools.webhook import webhook

CALL: Call[PostEvent] = Call(
    request=PostEvent(webhook="shop", event="order.shipped", data={"order": "O-1", "parts": [1, 2]}),
    key="rsc-1",
    undo_key="rsc-2",
)


def know(monkeypatch: pytest.MonkeyPatch, port: int) -> None:
    monkeypatch.setenv("RESCIND_WEBHOOKS", json.dumps({"shop": f"http://127.0.0.1:{port}/hush"}))


async def test_event_is_posted_once_with_call_key_as_id(monkeypatch: pytest.MonkeyPatch) -> None:
    """The other program gets it once, with the call's key as its id, and may answer any status of success."""
    async with webhook() as hook:
        know(monkeypatch, hook.port)
        hook.answer = http("204 No Content")
        assert await post_event(CALL) == PostedEvent(webhook="shop", status=204)
        data = {"order": "O-1", "parts": [1, 2]}
        assert hook.bodies == [{"id": "rsc-1", "event": "order.shipped", "data": data}]


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        (http("400 Bad Request", "no such event"), Refused),
        (http("410 Gone"), Refused),
        (http("429 Too Many", "", "Retry-After: 7"), NothingHappened),
        (http("409 Conflict"), Unproven),
        (http("503 Service Unavailable", "", "Retry-After: 7"), Unproven),
        (http("302 Found", "", "Location: /elsewhere"), Unproven),
        (b"garbage\r\n\r\n", Unproven),
        (b"", Unproven),
    ],
)
async def test_failure_response_is_classified_without_resend_or_url_leak(
    monkeypatch: pytest.MonkeyPatch, answer: bytes, error: type[Exception]
) -> None:
    """It was sent once, the secret URL is nowhere in the error, and the evidence is right."""
    async with webhook() as hook:
        know(monkeypatch, hook.port)
        hook.answer = answer
        with pytest.raises(error) as caught:
            await post_event(CALL)
        assert len(hook.bodies) == 1
    assert "hush" not in f"{caught.value!r} {caught.value.__cause__!r}"
    assert classify_error(caught.value, POST_EVENT.proves).retry_after == (7 if b"429" in answer else None)


async def test_unknown_webhook_is_rejected_with_known_names(monkeypatch: pytest.MonkeyPatch) -> None:
    """The call is refused with the names that it knows, and no URL."""
    know(monkeypatch, 1)
    with pytest.raises(Refused, match=r"known: shop.*RESCIND_WEBHOOKS") as caught:
        await post_event(make_call(PostEvent(webhook="other", event="x")))
    assert "hush" not in str(caught.value)


async def test_event_with_lost_response_is_delivered_once_and_unproven(sandbox: FakeProviders) -> None:
    """It keeps the event, also where its answer is lost, and a person is asked then: it is never posted twice."""
    call = make_call(PostEvent(webhook="ops", event="order.shipped"))
    await sandbox.inject_fault("webhook.post", "drop_after", contains=call.key)
    with pytest.raises(Unproven, match="whether the receiver has this event ID"):
        await post_event(call)
    kept = [each for each in await sandbox.get("/webhooks/events") if each["body"]["id"] == call.key]
    assert len(kept) == 1
    assert (POST_EVENT.repeats, POST_EVENT.risk) == (Repeat.NEVER, Risk.HIGH)
