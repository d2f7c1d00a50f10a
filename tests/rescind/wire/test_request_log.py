"""The rules that turn a call's requests into doubts."""

import pytest

from rescind._core.wire._meanings import find_doubling_command, read_meaning
from rescind._core.wire._request_log import RequestLog

KEY = "rsc-17"
HEADERS = {"keyed": {"idempotency-key": "hashed"}, "node": {"host": "shop-2"}, "soap": {"soapaction": "Get"}}
BODIES = {"own": KEY, "token": "grant_type=client_credentials", "field": "idempotency_key=1"}


def record(script: str, ignored=()) -> RequestLog:
    """Each request is `METHOD/path:status`, perhaps followed by a key of `HEADERS` or `BODIES`."""
    log = RequestLog(ignored, KEY)
    for request in script.split():
        endpoint, status, trait = [*request.split(":"), ""][:3]
        method, _, path = endpoint.partition("/")
        headers = {"host": "shop"} | HEADERS.get(trait, {})
        sent = log.add_http(method, f"/{path}", headers, BODIES.get(trait, "").encode())
        sent.status = None if status == "lost" else int(status)
    return log


def rate(doubt) -> str:
    return "none" if doubt is None else "main" if doubt.is_main else "other"


@pytest.mark.parametrize(
    ("script", "doubt"),
    [
        ("POST/pay:lost", "main"),
        ("POST/pay:504", "main"),
        ("POST/pay:lost POST/pay:409", "main"),
        ("POST/pay:500 POST/pay:400", "main"),
        ("POST/session:200 POST/pay:lost:own", "main"),
        ("POST/token:200:token POST/pay:lost", "main"),
        ("POST/pay:500", "none"),
        ("POST/pay:429 POST/pay:402", "none"),
        ("POST/pay:lost:keyed POST/pay:402:keyed", "none"),
        ("POST/pay:402 POST/track:lost", "none"),
        ("GET/price:lost", "none"),
    ],
)
def test_decline_proves_nothing_after_a_lost_main_write(script, doubt):
    assert rate(record(script).find_lost_write()) == doubt


@pytest.mark.parametrize(
    ("script", "doubt"),
    [
        ("POST/pay:lost POST/pay:200", "main"),
        ("PATCH/pay:502 PATCH/pay:lost", "main"),
        ("POST/pay:500 POST/pay:201", "main"),
        ("POST/ask:500 POST/ask:200 POST/pay:200", "other"),
        ("POST/pay:lost POST/pay:200:node", "main"),
        ("POST/pay?at=1:504 POST/pay?at=2:200", "main"),
        ("POST/pay:lost:field POST/pay:200:field", "main"),
        ("POST/pay:500 POST/pay:200:node", "none"),
        ("POST/rpc:500:soap POST/rpc:200", "none"),
        ("POST/search:lost:own POST/search:200:own POST/pay:200", "none"),
        ("POST/pay:503 POST/pay:200", "none"),
        ("POST/pay:lost POST/pay:409", "none"),
        ("POST/line:200 POST/line:200", "none"),
        ("PUT/file:lost PUT/file:200", "none"),
        ("POST/pay:lost:keyed POST/pay:200:keyed", "none"),
    ],
)
def test_write_that_is_lost_and_sent_again_may_be_doubled(script, doubt):
    assert rate(record(script).find_resent_write()) == doubt


@pytest.mark.parametrize(
    ("script", "error", "doubt"),
    [
        ("POST/bill:201:own POST/send:429", 429, "main"),
        ("POST/bill:201 GET/bill:429", 429, "main"),
        ("GET/bill:404 POST/bill:201 GET/state:503", 503, "main"),
        ("POST/bill:201", "unsent", "main"),
        ("POST/session:200 POST/pay:422", 422, "other"),
        ("POST/rpc:200:soap POST/rpc:429", 429, "other"),
        ("POST/login:200 GET/stock:429", 429, "none"),
        ("POST/pay:200", None, "none"),  # a decline inside a 200
        ("POST/pay:402 POST/track:200", None, "none"),
        ("POST/token:200:token POST/pay:402", 402, "none"),
    ],
)
def test_error_does_not_answer_the_writes_before_it(script, error, doubt):
    assert rate(record(script).find_earlier_write({error}, is_unsent=error == "unsent")) == doubt


@pytest.mark.parametrize("pattern", ["POST shop/session", "POST */session", "* shop/sess*"])
def test_ignored_request_leaves_the_other_as_the_only_write(pattern):
    assert rate(record("POST/session:200 POST/pay:lost", [pattern]).find_lost_write()) == "main"


@pytest.mark.parametrize(
    ("headers", "body", "is_write"),
    [
        ({}, '{"query": "\\n query Stock { id }"}', False),
        ({}, '{"query": "fragment F on Item { id } query { ...F }"}', False),
        ({}, '{"query": "fragment F on Item { id } mutation { order }"}', True),
        ({}, '{"query": "mutation { order }"}', True),
        ({}, '{"query": "query about my invoice"}', True),
        ({}, '{"grant_type": "ISO"}', True),
        ({"x-amz-date": "1", "x-amz-target": "DynamoDB.GetItem"}, "", False),
        ({"x-amz-date": "1"}, "Action=DescribeInstances", False),
        ({"x-amz-date": "1"}, "Action=Publish", True),
        ({}, "Action=DescribeInstances", True),
    ],
)
def test_protocol_shows_a_read_by_post(headers, body, is_write):
    assert read_meaning("POST", "", headers, body).is_write is is_write


@pytest.mark.parametrize(
    ("command", "is_doubled"), [("incrby", True), ("RPUSH", True), ("SET", False), ("GET", False)]
)
def test_redis_command_counts_if_a_repeat_doubles_it(command, is_doubled):
    packed = f"*3\r\n${len(command)}\r\n{command}\r\n$4\r\nINCR\r\n$1\r\n1\r\n".encode()
    assert bool(find_doubling_command([packed])) is is_doubled
