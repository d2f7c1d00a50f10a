"""The sandbox's chat takes what Slack's webhooks take."""

from typing import Any

import pytest

from tests.embedded.sandbox.cases import generate_id
from tests.embedded.sandbox.servers import ProviderClients

pytestmark = pytest.mark.release


async def kept(ask: ProviderClients, hook: str) -> list[dict[str, Any]]:
    """What came to this webhook."""
    return [each["body"] for each in (await ask.http.get("/messages")).json() if each["hook"] == hook]


async def test_json_message_returns_ok_and_is_stored_intact(ask: ProviderClients) -> None:
    """It is answered as Slack answers, and is kept whole."""
    hook, body = generate_id(), {"text": "Done ✓", "channel": "#ops"}
    answer = await ask.http.post(f"/hook/{hook}", json=body)
    assert (answer.status_code, answer.text) == (200, "ok")
    assert await kept(ask, hook) == [body]


async def test_form_encoded_message_is_accepted_and_stored(ask: ProviderClients) -> None:
    """Slack's older way, a form field named payload, is taken too."""
    hook = generate_id()
    assert (await ask.http.post(f"/hook/{hook}", data={"payload": '{"text": "hi"}'})).text == "ok"
    assert await kept(ask, hook) == [{"text": "hi"}]


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (b"", "invalid_payload"),
        (b"{", "invalid_payload"),
        (b'["text"]', "invalid_payload"),
        (b'{"text": 1}', "invalid_payload"),
        (b'{"text": "\\u0000"}', "invalid_payload"),
        (b'{"text": "hi", "more": ["\\u0000"]}', "invalid_payload"),
        (b'{"text": "\\ud800"}', "invalid_payload"),
        (b"{}", "no_text"),
        (b'{"text": ""}', "no_text"),
        (b'{"text": "' + b"x" * 40_001 + b'"}', "msg_too_long"),
    ],
)
async def test_invalid_payload_returns_400_and_is_not_stored(
    ask: ProviderClients, content: bytes, said: str
) -> None:
    """It is refused with 400 and Slack's word for it, and nothing is kept."""
    hook = generate_id()
    answer = await ask.http.post(f"/hook/{hook}", content=content)
    assert (answer.status_code, answer.text) == (400, said)
    assert await kept(ask, hook) == []


async def test_literal_escape_sequence_is_stored_as_text(ask: ProviderClients) -> None:
    """A backslash and what follows it, sent as text, is kept as text."""
    hook = generate_id()
    assert (await ask.http.post(f"/hook/{hook}", json={"text": r"\u0000"})).text == "ok"
    assert await kept(ask, hook) == [{"text": r"\u0000"}]
