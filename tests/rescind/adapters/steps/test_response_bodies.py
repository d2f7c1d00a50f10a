"""The error of a step says why the provider has declined it."""

import io

import httpx
import pytest
import requests
from temporalio import activity

from rescind import get_saga_report, undoable
from rescind._core.contract._redaction import is_rescind_activity
from rescind._core.worker.runtime._failures import truncated_message
from rescind.evidence import NothingHappened, Refused, http
from tests.rescind.adapters.steps.app import call, get_outcome, in_saga

URL = "http://seats.invalid/grants"


def fail_with_httpx(**body):
    with pytest.raises(httpx.HTTPStatusError) as raised:
        httpx.Response(422, request=httpx.Request("POST", URL), **body).raise_for_status()
    return raised.value


def fail_with_requests(body, *, is_read=True):
    response = requests.Response()
    response.status_code, response.url, response.raw = 422, URL, io.BytesIO(body)
    if is_read:
        assert response.content == body
    with pytest.raises(requests.HTTPError) as raised:
        response.raise_for_status()
    return raised.value


def wrap(wrapper, cause):
    wrapper.__cause__ = cause
    return wrapper


async def test_report_has_the_masked_body(app, monkeypatch):
    monkeypatch.setenv("SEATS_API_TOKEN", token := "tok-4f9a7c21e8b35d60")

    @activity.defn
    async def grant_seats() -> None:
        raise fail_with_httpx(json={"error": "at most 50 seats", "token": token})

    @activity.defn
    async def revoke_seats() -> None: ...

    undoable(
        grant_seats,
        undo=revoke_seats,
        idempotent=True,
        undo_idempotent=True,
        creates=True,
        classify_error=http.proves,
    )
    async with app.serve(grant_seats, revoke_seats):
        await get_outcome(handle := await app.start(in_saga(lambda: call(grant_seats))))
    for report in (await get_saga_report(handle), await get_saga_report(handle, ledger=app.dsn)):
        assert "at most 50 seats" in report.error
        assert token not in report.model_dump_json()
        assert "mozilla" not in report.error


@pytest.mark.parametrize(
    "build",
    [
        lambda: fail_with_httpx(text="at most\n  50 seats"),
        lambda: fail_with_requests(b"at most 50 seats"),
        lambda: wrap(Refused(""), fail_with_httpx(text="at most 50 seats")),
        lambda: wrap(
            NothingHappened(f"{(error := fail_with_httpx(text='at most 50 seats'))}. Nothing was written"),
            error,
        ),
    ],
)
def test_body_follows_the_client_s_sentence_once(build):
    message = truncated_message(build())
    assert message.endswith(": at most 50 seats")
    assert message.count("seats.invalid") == 1


def test_own_message_and_unread_stream_get_no_body():
    assert truncated_message(wrap(Refused("too many"), fail_with_httpx(text="internal"))) == "too many"
    streamed = fail_with_requests(b"internal", is_read=False)
    assert truncated_message(streamed) == str(streamed)
    assert streamed.response.raw.tell() == 0
    unread = fail_with_httpx(content=iter([b"internal"]))
    assert truncated_message(unread) == str(unread)


def test_long_body_is_cut_after_it_was_masked(monkeypatch):
    monkeypatch.setenv("SEATS_API_TOKEN", token := "tok-4f9a7c21e8b35d60")
    error = fail_with_httpx(text="x" * 285 + f" {token} " + "y" * 1_000_000)
    with is_rescind_activity.set(True):
        message = truncated_message(error)
    assert len(message) < 500
    assert token[:8] not in message
