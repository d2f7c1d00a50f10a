"""Which requests of a call fail, and for how long."""

import time
from contextlib import suppress
from types import SimpleNamespace

import pytest

from rescind.evidence import Unproven
from rescind.testing.saga._http import _injector
from rescind.testing.saga._http._injector import HttpFault, HttpInjector
from rescind.testing.saga._http._plan import _choose_writes
from rescind.testing.saga._http._requests import Failure, Request
from rescind.testing.saga._http._transports import TRANSPORTS
from tests.rescind.http_errors import provider
from tests.rescind.http_errors.steps import api


@pytest.fixture(autouse=True)
def wrapped_transports():
    provider.RECEIVED.clear()
    with TRANSPORTS.allow_wrapping():
        yield


def post_often(times):
    return lambda _: [api.post("/thing").status_code for _ in range(times)]


@pytest.mark.parametrize(
    ("failure", "statuses", "applied"),
    [
        (Failure.GATEWAY_TIMEOUT, [504] * 5 + [200], 2),
        (Failure.UNAVAILABLE, [503] * 5 + [200], 1),
        (Failure.FORBIDDEN, [403] + [200] * 5, 5),
    ],
)
def test_outage_answers_five_requests_and_applies_no_resend(failure, statuses, applied):
    injector = HttpInjector(HttpFault("pay", failure, 1))
    assert injector.watch_call(post_often(6), "pay")(None) == statuses
    assert len(provider.RECEIVED) == applied
    assert injector.record.was_resent


def test_outage_ends_after_twenty_seconds(monkeypatch):
    times = iter([100, 100, 119, 121])
    monkeypatch.setattr(_injector, "time", SimpleNamespace(monotonic=lambda: next(times, time.monotonic())))
    injector = HttpInjector(HttpFault("pay", Failure.UNAVAILABLE, 1))
    assert injector.watch_call(post_often(3), "pay")(None) == [503, 503, 200]


def test_reads_other_writes_other_steps_and_the_retry_succeed():
    def call(_):
        return [api.request(method, path).status_code for method, path in requests]

    requests = [("GET", "/a"), ("POST", "/a"), ("POST", "/b"), ("POST", "/c")]
    injector = HttpInjector(HttpFault("pay", Failure.UNAVAILABLE, 2))
    assert injector.watch_call(call, "ship")(None) == [200] * 4
    assert injector.watch_call(call, "pay")(None) == [200, 200, 503, 200]
    assert injector.watch_call(call, "pay")(None) == [200] * 4
    assert injector.record.was_ignored


def test_lookup_fails_only_after_the_lost_response_and_for_five_requests():
    injector = HttpInjector(HttpFault("pay", Failure.UNAVAILABLE, None))
    look_up = injector.watch_lookup(lambda _: api.get("/").status_code, "pay")
    assert look_up(None) == 200
    with pytest.raises(Unproven):
        injector.watch_call(post_often(1), "pay")(None)
    assert [look_up(None) for _ in range(6)] == [503] * 5 + [200]


SIGNED_FOR_AWS = {"X-Amz-Date": "20300101T000000Z"}


@pytest.mark.parametrize(
    ("headers", "body", "is_repeated"),
    [
        ({"Idempotency-Key": "k"}, "", True),
        ({"Repeatability-Request-ID": "k"}, "", True),
        ({"PayPal-Request-Id": "k"}, "", True),
        (SIGNED_FOR_AWS, "Action=CreateVolume&ClientToken=k", True),
        (SIGNED_FOR_AWS, '{"clientToken": "k"}', True),
        (SIGNED_FOR_AWS, "<CallerReference>k</CallerReference>", True),
        ({"x-ms-client-request-id": "k"}, "", False),
        ({"X-Request-Token": "k"}, "", False),
        (SIGNED_FOR_AWS | {"Client-Request-Id": "k"}, "", False),
        ({}, '{"client_token": "k"}', False),
        ({}, '{"order": "k"}', False),
    ],
)
def test_key_that_reaches_the_provider_in_two_attempts_is_recorded(headers, body, is_repeated):
    injector = HttpInjector(HttpFault("pay", Failure.READ_TIMEOUT, 1))
    call = injector.watch_call(lambda _: api.post("/thing", headers=headers, content=body), "pay")
    with suppress(Exception):
        call(None)
    assert not injector.record.has_repeated_key
    call(None)
    assert injector.record.has_repeated_key is is_repeated


def test_request_with_a_new_key_is_no_resend():
    first, second = (Request.read("POST", "http://host/pay", {"Idempotency-Key": key}, b"{}") for key in "ab")
    assert first != second


@pytest.mark.parametrize(
    ("counts", "writes"), [([0], []), ([1], [1]), ([2, 1, 1], [1]), ([2], [1, 2]), ([1000], [1, 2, 1000])]
)
def test_at_most_three_of_the_usual_writes_fail(counts, writes):
    runs = [
        SimpleNamespace(injector=SimpleNamespace(http=SimpleNamespace(writes={"pay": n}))) for n in counts
    ]
    assert _choose_writes("pay", runs) == writes
