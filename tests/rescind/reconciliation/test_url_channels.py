"""URLs as alert channels, against local servers. The services with fixed hosts are pointed at those servers."""

import json
import logging
import sys
import threading
import traceback
from base64 import b64decode
from datetime import timedelta
from email import message_from_bytes, policy
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from aiosmtpd.controller import Controller
from apprise.plugins import pagerduty, slack
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind._core._timings import TIMINGS
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE
from rescind._core.reconciliation._url_channels import build_channels
from rescind._core.recovery._sweep_alerts import SendSweepAlert, SweepAlertInput
from rescind.reconciliation import Alert, OpenLine, Question, Severity
from rescind_dev.ports import any_free
from tests.rescind.reconciliation.pager import Pager
from tests.rescind.sagas import eventually

pytestmark = pytest.mark.ci

SECRET = "S3CRETT0KEN"
HOSTILE = "<!channel> @here <@U1> <b>x</b> ``` [pay](http://evil.invalid) ada@example.com"
STEP = OpenLine(
    step="charge#1", summary="charge", how="undo failed", since="2026-01-01T00:00Z", known=HOSTILE, to_do="x"
)
STUCK = Alert(
    key="first",
    number=1,
    severity=Severity.HIGH,
    reference="@all order",
    saga="order/run",
    total=1,
    effects=[STEP],
    group_key="undo-failed/charge",
    url="http://127.0.0.1:1/saga?id=a",
)
ALL_CLEAR = STUCK.model_copy(update={"key": "last", "number": 0, "total": 0, "effects": []})


class Hook(ThreadingHTTPServer):
    """Keeps each request, and answers with `status` once `gate` is set."""

    def __init__(self) -> None:
        self.status, self.gate, self.requests = 200, threading.Event(), []
        self.statuses = []  # these come first
        self.gate.set()
        hook = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                hook.requests.append((self.path, self.headers, body))
                hook.gate.wait()
                self.send_response(hook.statuses.pop(0) if hook.statuses else hook.status)
                for name, value in (("Retry-After", "1"), ("Location", "/moved"), ("Content-Length", "2")):
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(b"ok")

            def do_GET(self) -> None:
                self.send_response(200)
                self.end_headers()

            def log_message(self, *_) -> None: ...

        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_port}"

    def handle_error(self, *_) -> None:
        """The client of a hanging request has gone."""

    @property
    def bodies(self) -> list:
        return [body for *_, body in self.requests]


@pytest.fixture
def hook(monkeypatch):
    with Hook() as server:
        monkeypatch.setattr(slack.NotifySlack, "webhook_url", f"http://{server.address}")
        monkeypatch.setitem(pagerduty.PAGERDUTY_API_LOOKUP, "us", f"http://{server.address}")
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield server
        server.gate.set()
        server.shutdown()


@pytest.fixture(autouse=True)
def _no_secret_is_logged(caplog):
    caplog.set_level(1)
    caplog.set_level(logging.ERROR, "mail.log")  # the test's own server
    caplog.handler.setLevel(1)
    yield
    assert not [record for record in caplog.get_records("call") if SECRET in record.getMessage()]


def open_channel(url, hook=None):
    [channel] = build_channels([url.format(hook and hook.address)], "test")
    return channel


async def read_failure(channel) -> ApplicationError:
    with pytest.raises(ApplicationError) as raised:
        await channel.send(STUCK)
    error = raised.value
    assert (error.non_retryable, error.__context__) == (False, None)
    assert SECRET not in "".join(traceback.format_exception(error)) + channel.name
    return error


WEBHOOK, MATTERMOST, SLACK = f"http://{{}}/{SECRET}", f"mmost://{{}}/{SECRET}", f"slack://T1/B1/{SECRET}"


async def test_webhook_gets_the_documented_json_and_the_login(hook) -> None:
    await open_channel(f"http://ops:{SECRET}%2F@{{}}/in?team=a,b", hook).send(STUCK)
    [(path, headers, body)] = hook.requests
    assert (path, b64decode(headers["Authorization"][6:]).decode()) == ("/in?team=a,b", f"ops:{SECRET}/")
    assert body == {
        "key": "first",
        "headline": STUCK.headline,
        "text": STUCK.text,
        "saga": "order/run",
        "reference": "@all order",
        "severity": "high",
        "url": STUCK.url,
        "group_key": "undo-failed/charge",
        "incident_key": STUCK.incident_key,
        "is_all_clear": False,
    }


@pytest.mark.release
async def test_all_clear_resolves_only_its_own_incident_in_pagerduty(hook) -> None:
    finding = Question(key="second-undo/refund#1", what="refunded twice", world="", to_do="")
    notice = STUCK.model_copy(update={"key": "notice", "effects": [], "questions": [finding]})
    unfinished = notice.model_copy(update={"key": "unfinished", "pivot": "ship#1"})
    neighbour = STUCK.model_copy(update={"key": "other", "saga": "other/run"})
    disputed = neighbour.model_copy(update={"number": 0})
    channel, incidents = open_channel(f"pagerduty://{SECRET}@key"), set()
    hook.status = 202
    for alert in (STUCK, notice, neighbour, unfinished, disputed, ALL_CLEAR):
        await channel.send(alert)
    for event in hook.bodies:
        {"trigger": incidents.add, "resolve": incidents.remove}[event["event_action"]](event["dedup_key"])
    assert incidents == {notice.incident_key, neighbour.incident_key}
    assert len(incidents) == 2


@pytest.mark.parametrize("url", [MATTERMOST, SLACK])
@pytest.mark.parametrize("steps", [1, 500])
async def test_chat_gets_one_code_block_without_mentions(hook, url, steps) -> None:
    await open_channel(url, hook).send(STUCK.model_copy(update={"effects": [STEP] * steps, "total": steps}))
    [body] = hook.bodies
    before, block, after = body.get("attachments", [body])[0]["text"].split("```")
    assert (before, after.strip()) == ("", STUCK.url)
    assert "ada@example.com" in block
    assert not [each for each in ("<!", "<@", "@here", "@all") if each in json.dumps(body)]
    assert len(block) < 8000


@pytest.mark.parametrize("url", [WEBHOOK, MATTERMOST, SLACK])
@pytest.mark.parametrize("status", [302, 429, 500])
async def test_refused_delivery_names_the_status_and_can_be_repeated(hook, url, status) -> None:
    channel, hook.status = open_channel(url, hook), status
    error = await read_failure(channel)
    assert f"HTTP {status}" in error.message
    assert error.next_retry_delay == (timedelta(seconds=1) if url == WEBHOOK else None)
    hook.status = 200
    await channel.send(STUCK)
    assert len(hook.requests) == 2


@pytest.mark.release
async def test_hanging_server_takes_no_activity_slot_and_its_failure_is_retried(
    hook, connect_app, task_queue
) -> None:
    """The worker has a single slot, which the second channel needs while the first one hangs."""
    pager = Pager()
    hook.gate.clear()
    client = await connect_app(
        own_namespace="urls", alerts=[WEBHOOK.format(hook.address), pager], sweeping=None
    )
    alert = STUCK.model_copy(update={"saga": None})

    async def start(channel: str):
        params = SweepAlertInput(
            alert=alert, channels=[channel], limit=timedelta(hours=1), task_queue=task_queue
        )
        return await client.start_workflow(
            SendSweepAlert.run, params, id=channel, task_queue=OPERATIONS_QUEUE
        )

    async with Worker(client, task_queue=task_queue, max_concurrent_activities=1):
        hanging = await start("http")
        await eventually(lambda: hook.requests)
        assert await (await start("pager")).result() == []
        assert len(hook.requests) == 1
        hook.statuses = [500, 200]
        hook.gate.set()
        assert await hanging.result() == []
    assert len(hook.requests) == 2
    assert SECRET not in str([*(await hanging.fetch_history()).events])


@pytest.mark.parametrize("url", [WEBHOOK, MATTERMOST])
async def test_hanging_delivery_fails_within_its_activity(hook, url, monkeypatch) -> None:
    monkeypatch.setattr(TIMINGS, "alert_delivery_seconds", 0.1)
    hook.gate.clear()
    assert "Timeout" in (await read_failure(open_channel(url, hook))).message


async def test_email_is_plain_text_and_a_refusal_is_reported() -> None:
    class Inbox:
        answer, mails = "451 try again later", []

        async def handle_DATA(self, _server, _session, envelope):  # noqa: N802
            self.mails.append(message_from_bytes(envelope.content, policy=policy.default))
            return self.answer

    server = Controller(inbox := Inbox(), "127.0.0.1", any_free())
    channel = open_channel(f"mailto://127.0.0.1:{server.port}?from={SECRET}@example.com&to=ops@example.com")
    assert "ConnectionRefusedError" in (await read_failure(channel)).message
    server.start()
    try:
        await read_failure(channel)
        inbox.answer = "250 OK"
        await channel.send(STUCK)
    finally:
        server.stop()
    mail = inbox.mails[-1]
    assert (mail.get_content_type(), mail["Subject"]) == ("text/plain", STUCK.headline)
    assert mail.get_content().splitlines() == STUCK.text.splitlines()


@pytest.mark.parametrize("url", [f"{MATTERMOST}?channel=ops,sales", f"{SLACK}/ops/sales"])
async def test_each_recipient_is_a_channel_of_its_own(hook, url) -> None:
    for channel in build_channels([url.format(hook.address)], "test"):
        await channel.send(STUCK)
        assert len(hook.requests) == (2 if channel.name.endswith("#2") else 1)
    assert sorted(body["channel"].lstrip("#") for body in hook.bodies) == ["ops", "sales"]
    assert (
        len(build_channels("mailto://mail.example.com?from=a@example.com&to=b@example.com,c@example.com", ""))
        == 2
    )


@pytest.mark.parametrize(
    ("url", "advice"),
    [
        (SECRET, "scheme"),
        ("", "scheme"),
        (f"https:///{SECRET}", "host"),
        (f"https://ops:{SECRET}/x@pager.invalid/", "port"),
        (f"https://[{SECRET}/", "host"),
        (f"https://pager.invalid/{SECRET} x", "percent-encoded"),
        (f"https://hooks.slack.com/services/T/B/{SECRET}", "slack://"),
        (f"slack://{SECRET}", "Apprise"),
        (f"unknown://{SECRET}", "Apprise"),
        (f"mailto://ops:{SECRET}@mail.example.com?to=nobody", "Apprise"),
        (f"opsgenie://{SECRET}", "https://"),
    ],
)
@pytest.mark.parametrize("option", ["alerts", "approval_alerts"])
def test_malformed_url_is_refused_without_quoting_it(url, advice, option) -> None:
    with pytest.raises(ValueError, match=advice) as raised:
        RescindPlugin(**{option: ["https://pager.invalid/", url]})
    assert "Entry 2" in str(raised.value)
    assert SECRET not in "".join(traceback.format_exception(raised.value))


def test_only_chat_and_email_need_the_extra(monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "rescind._core.reconciliation._apprise", None)
    assert open_channel("https://pager.invalid/").name == "https"
    with pytest.raises(ValueError, match=r"\[apprise\]"):
        open_channel(SLACK)


def test_names_are_distinct_and_survive_a_new_secret() -> None:
    for secret in ("old", "new"):
        urls = f" https://a.invalid/{secret},https://b.invalid/?to=a,b\nslack://T/B/{secret} https://b.invalid/?to=a,b\n"
        channels = build_channels([urls, Pager("slack")], "test")
        assert [channel.name for channel in channels] == ["https", "https#2", "slack#2", "slack"]


async def test_variable_is_read_by_a_worker_whose_plugin_omits_alerts(monkeypatch) -> None:
    async def create_worker(plugin: RescindPlugin) -> None:
        client = await Client.connect(f"127.0.0.1:{any_free()}", lazy=True, plugins=[plugin])
        Worker(client, task_queue="orders")

    monkeypatch.setenv("RESCIND_ALERT_URLS", SECRET)
    plugin = RescindPlugin()  # a client needs no channels
    with pytest.raises(ValueError, match="RESCIND_ALERT_URLS"):
        await create_worker(plugin)
    with pytest.raises(RuntimeError, match="Lazy clients"):  # Temporal's own check, after the plugin's
        await create_worker(RescindPlugin(alerts=[]))
