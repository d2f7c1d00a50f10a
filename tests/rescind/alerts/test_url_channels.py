"""URLs as alert channels, against local servers. The services with fixed hosts are pointed at those servers."""

import json
import logging
import socket
import sys
import threading
import traceback
from base64 import b64decode, b64encode
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from email import message_from_bytes, policy
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import typer
from aiosmtpd.controller import Controller
from apprise.plugins import pagerduty, slack
from temporalio.client import Client
from temporalio.exceptions import ApplicationError
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind._core._timings import TIMINGS
from rescind._core.alerts import _url_channels
from rescind._core.alerts._apprise import AppriseSender, _capture_logs
from rescind._core.alerts._dispatch import SweepAlertInput
from rescind._core.alerts._url_channels import build_channels
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUE
from rescind._core.sweeper._delivery import SendSweepAlert
from rescind.cli._doctor import add_doctor_command
from rescind.reconciliation import Alert, OpenLine, Question, Severity
from rescind_dev.ports import any_free
from tests.rescind.alerts.pager import Pager
from tests.rescind.sagas import eventually
from tests.support.commands import invoke

SECRET = "S3CRETT0KEN"
HOSTILE = "<!channel> @here <@U1> <#C1> _@here_ <b>x</b> ``` [pay](http://evil.invalid) ada@example.com"
STEP = OpenLine(
    step="charge#1",
    summary="charge",
    how="undo failed",
    since="2026-01-01T00:00Z",
    known=HOSTILE,
    to_do="`````",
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
PLAIN = Alert(key="plain", number=1, severity=Severity.HIGH, reference="order")


class Hook(ThreadingHTTPServer):
    """Keeps each request, and answers with `status` once `gate` is set."""

    def __init__(self) -> None:
        self.status, self.gate, self.requests = 200, threading.Event(), []
        self.statuses = []  # these come first
        self.headers = {"Retry-After": "1", "Location": "/moved", "Content-Length": "2"}
        self.gate.set()
        hook = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                hook.requests.append((self.path, self.headers, body))
                hook.gate.wait()
                self.send_response(hook.statuses.pop(0) if hook.statuses else hook.status)
                for name, value in hook.headers.items():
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


@pytest.fixture(autouse=True)
def own_ports(monkeypatch, request):
    """Let a channel reach only the test's own servers, even if a fault in the library sends it elsewhere."""
    ports, pools, resolve = set(), [], socket.getaddrinfo

    def resolve_own_server(host, port, *arguments, **options):
        is_stack = "stack" in request.fixturenames and host in ("127.0.0.1", "localhost")
        if not is_stack and (host != "127.0.0.1" or port not in ports):
            raise PermissionError("this is no server of the test")
        return resolve(host, port, *arguments, **options)

    def create_pool(*arguments, **options):
        pools.append(ThreadPoolExecutor(*arguments, **options))
        return pools[-1]

    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr(
        socket, "getaddrinfo", resolve_own_server
    )  # the clients also call it for an IP address
    monkeypatch.setattr(socket, "getfqdn", lambda *_: "test.invalid")
    monkeypatch.setattr(_url_channels, "ThreadPoolExecutor", create_pool)
    yield ports
    for pool in pools:  # no delivery may outlive the patches
        pool.shutdown(cancel_futures=True)


@pytest.fixture
def hook(monkeypatch, own_ports):
    with Hook() as server:
        own_ports.add(server.server_port)
        monkeypatch.setattr(slack.NotifySlack, "webhook_url", f"http://{server.address}")
        monkeypatch.setitem(pagerduty.PAGERDUTY_API_LOOKUP, "us", f"http://{server.address}")
        threading.Thread(target=server.serve_forever, args=[0.002]).start()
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
    assert (error.type, error.non_retryable, error.__context__) == ("AlertNotDelivered", False, None)
    assert SECRET not in "".join(traceback.format_exception(error)) + channel.name
    return error


WEBHOOK, MATTERMOST, SLACK = f"http://{{}}/{SECRET}", f"mmost://{{}}/{SECRET}", f"slack://T1/B1/{SECRET}"
MAIL = f"mailto://{{}}?from={SECRET}@example.com&to=ops@example.com"


async def test_webhook_gets_the_documented_json_and_the_login(hook) -> None:
    await open_channel(f"http://ops:{SECRET}%2F@{{}}/in?team=a,b", hook).send(STUCK)
    [(path, headers, body)] = hook.requests
    assert (path, b64decode(headers["Authorization"][6:]).decode()) == ("/in?team=a,b", f"ops:{SECRET}/")
    assert (headers["Content-Type"], headers["User-Agent"]) == ("application/json", "Rescind")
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


@pytest.mark.parametrize(
    ("login", "sent"), [("", None), ("a%20b@", "a b:"), (":token@", ":token"), ("a:b@c@", "a:b@c")]
)
async def test_webhook_gets_a_login_only_if_its_url_has_one(hook, login, sent) -> None:
    await open_channel(f"HTTP://{login}{{}}/", hook).send(ALL_CLEAR)
    [(_, headers, body)] = hook.requests
    assert headers["Authorization"] == (sent and f"Basic {b64encode(sent.encode()).decode()}")
    assert (body["is_all_clear"], body["incident_key"]) == (True, STUCK.incident_key)


@pytest.mark.parametrize(
    ("header", "seconds"), [("86400", 60), ("0", None), ("1 Jan 2030", None), (None, None)]
)
async def test_webhook_can_delay_its_retry_by_at_most_a_minute(hook, header, seconds) -> None:
    hook.status, hook.headers = 429, {"Retry-After": header} if header else {}
    error = await read_failure(open_channel(WEBHOOK, hook))
    assert (error.next_retry_delay, "HTTP 429" in error.message) == (
        seconds and timedelta(seconds=seconds),
        True,
    )


@pytest.mark.parametrize(
    ("url", "cause"), [(WEBHOOK, "PermissionError"), (SLACK, "ConnectionError"), (MAIL, "PermissionError")]
)
async def test_failed_connection_is_reported_by_its_type(hook, own_ports, url, cause) -> None:
    """This also shows that `own_ports` stops each of the three client libraries."""
    own_ports.clear()
    assert cause in (await read_failure(open_channel(url, hook))).message
    assert hook.requests == []


async def test_each_severity_has_its_colour_in_chat_and_opens_an_incident(hook) -> None:
    for url in (SLACK, f"pagerduty://{SECRET}@key"):
        for severity in Severity:
            await open_channel(url).send(STUCK.model_copy(update={"severity": severity}))
    posts, events = hook.bodies[:3], hook.bodies[3:]
    assert len({post["attachments"][0]["color"] for post in posts}) == 3
    assert [event["event_action"] for event in events] == ["trigger"] * 3
    assert [event["payload"]["severity"] for event in (events[0], events[2])] == ["info", "critical"]


async def test_other_service_gets_the_text_without_a_code_block(hook) -> None:
    await open_channel("json://{}/", hook).send(PLAIN)
    assert [(body["title"], body["message"]) for body in hook.bodies] == [("", PLAIN.text)]


@pytest.mark.parametrize("excess", [0, 1])
async def test_chat_message_is_cut_only_above_the_limit(hook, excess) -> None:
    padding = "x" * (4000 - len(f"```\n{PLAIN.text}\n```") + excess)
    alert = PLAIN.model_copy(update={"key": PLAIN.key + padding})
    await open_channel(MATTERMOST, hook).send(alert)
    [text] = [body["text"] for body in hook.bodies]
    assert (hook.bodies[0]["username"], hook.bodies[0].get("icon_url")) == ("Rescind", None)
    assert (text == f"```\n{alert.text}\n```", len(text) <= 4000) == (not excess, True)


@pytest.mark.parametrize(
    "name", ["apprise", "urllib3.util.retry", "requests_oauthlib.a", "oauthlib.oauth1.a"]
)
def test_logs_of_a_client_are_dropped_only_during_a_delivery(name, caplog, monkeypatch) -> None:
    client, application = logging.getLogger(name), logging.getLogger(__name__)
    monkeypatch.setattr(client, "filters", [])
    with _capture_logs() as causes:
        client.info("error=301")
        client.warning("%s: error=404.", SECRET)
        application.warning("during")
    client.warning("afterwards, error=500")
    assert (causes, caplog.messages) == (["HTTP 404"], ["during", "afterwards, error=500"])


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
@pytest.mark.parametrize("steps", [1, 100])
async def test_chat_gets_one_code_block_without_mentions(hook, url, steps) -> None:
    await open_channel(url, hook).send(STUCK.model_copy(update={"effects": [STEP] * steps, "total": steps}))
    [body] = hook.bodies
    before, block, after = body.get("attachments", [body])[0]["text"].split("```")
    assert (before, after.strip()) == ("", STUCK.url)
    assert "ada@example.com" in block
    assert "\N{FULLWIDTH COMMERCIAL AT}here" in block
    assert not [each for each in ("<!", "<@", "<#", "@here", "@all") if each in json.dumps(body)]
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
    monkeypatch.setattr(TIMINGS, "alert_delivery_seconds", 0.02)
    hook.gate.clear()
    assert "Timeout" in (await read_failure(open_channel(url, hook))).message


def test_hanging_webhook_frees_its_thread(hook, monkeypatch) -> None:
    monkeypatch.setattr(TIMINGS, "alert_delivery_seconds", 0.02)
    hook.gate.clear()
    channel = open_channel(WEBHOOK, hook)
    assert channel._threads.submit(channel._deliver, STUCK).exception(timeout=60)


def test_apprise_is_told_to_start_no_threads_that_could_log_a_secret() -> None:
    asset = AppriseSender(SLACK)._asset
    assert (asset.async_mode, asset._service_timeout) == (False, 0)


async def test_email_is_plain_text_and_a_refusal_is_reported(own_ports) -> None:
    class Inbox:
        answer, mails = "451 try again later", []

        async def handle_DATA(self, _server, _session, envelope):  # noqa: N802
            self.mails.append(message_from_bytes(envelope.content, policy=policy.default))
            return self.answer

    server = Controller(inbox := Inbox(), "127.0.0.1", any_free())
    own_ports.add(server.port)
    channel = open_channel(MAIL.format(f"127.0.0.1:{server.port}"))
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
        (SECRET, "a scheme"),
        ("", "scheme"),
        (f"https:///{SECRET}", "host"),
        (f"https://ops:{SECRET}/x@pager.invalid/", "port"),
        (f"https://[{SECRET}/", "host"),
        (f"https://pager.invalid/{SECRET} x", "percent-encoded"),
        (f"https://hooks.slack.com/services/T/B/{SECRET}", "slack://"),
        (f"https://hooks.slack-gov.com/services/T/B/{SECRET}", "slack://"),
        (f"https://pager.invalid:0/{SECRET}", "port"),
        (f"https://pager..invalid/{SECRET}", "host"),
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
    assert f"Entry 2 of RescindPlugin({option}=" in str(raised.value)
    assert SECRET not in "".join(traceback.format_exception(raised.value))


def test_pagers_that_could_not_close_an_incident_are_refused() -> None:
    by_token = ("betterstack", "firehydrant", "ilert", "jira", "opsgenie", "signl4", "spike", "squadcast")
    others = (
        "goalerts://pager.invalid/12345678-1234-4234-8234-123456789012",
        "incidentio://a/{}",
        "pagertree://int_1234567",
        "victorops://a@{}",
        "xmatters://a:b@pager.invalid/{}",
    )
    for url in (*(scheme + "://{}" for scheme in by_token), *others):
        with pytest.raises(ValueError, match="incidents"):
            build_channels(url.format("a" * 32), "test")


def test_only_chat_and_email_need_the_extra(monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "rescind._core.alerts._apprise", None)
    assert open_channel("https://pager.invalid/").name == "https"
    with pytest.raises(ValueError, match=r"\[apprise\]"):
        open_channel(SLACK)


def test_names_are_distinct_and_survive_a_new_secret() -> None:
    for secret in ("old", "new"):
        urls = f" https://a.invalid/{secret},https://b.invalid/?to=a,b\nslack://T/B/{secret} https://b.invalid/?to=a,b\n"
        channels = build_channels([urls, Pager("slack")], "test")
        assert [channel.name for channel in channels] == ["https", "https#2", "slack#2", "slack"]


def test_every_recipient_takes_a_number_and_only_equal_urls_are_merged() -> None:
    channels = build_channels([Pager(), Pager(), f",{SLACK}/a/b, {SLACK}/X,", f"{SLACK}/X"], "test")
    assert [channel.name for channel in channels] == ["pager", "pager", "slack", "slack#2", "slack#3"]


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


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("", ("error", STUCK.group_key, STUCK.url, {})),
        ("?severity=warning&group=shop&click=wiki&+team=a", ("warning", "shop", "wiki", {"team": "a"})),
    ],
)
async def test_pagerduty_gets_the_whole_alert_and_what_its_url_sets(hook, query, expected) -> None:
    alert = STUCK.model_copy(update={"reference": "order", "effects": [STEP] * 30, "total": 30})
    await open_channel(f"pagerduty://{SECRET}@key{query}").send(alert)
    [(payload, [link])] = [(event["payload"], event["links"]) for event in hook.bodies]
    assert (payload["summary"], payload["custom_details"].pop("alert")) == (alert.headline, alert.text)
    assert (payload["severity"], payload["group"], link["href"], payload["custom_details"]) == expected


@pytest.mark.parametrize(
    ("url", "advice"),
    [
        ("https://{}.westeurope.logic.azure.com:443/workflows/a?sig=b", "workflows://"),
        ("https://a.environment.api.powerplatform.com/{}", "workflows://"),
        ("https://Discord.com/api/webhooks/1/{}", "discord://"),
        ("https://events.eu.pagerduty.com?{}", "pagerduty://"),
        ("https://api.opsgenie.com/v2/alerts?{}", "channel object"),
        ("https://chat.invalid/hooks/" + "a" * 26, "mmosts://"),
        ("tgram://123456789:{}/100/200", "its own URL"),
        (f"{MAIL}&cc=sales@example.com", "its own URL"),
        (f"{MAIL},sales@example.com", None),
        (f"{SLACK}/ops/sales", None),
        ("https://discord.com.invalid/a.discord.com/{}", None),
    ],
)
def test_probable_mistake_is_accepted_with_a_warning(caplog, url, advice) -> None:
    """Nothing is sent."""
    assert build_channels(url.format(SECRET), "test")
    warnings = [each.message for each in caplog.records if each.name.startswith("rescind")]
    assert [advice in each for each in warnings] == [True] * bool(advice)


def send_test_alert(monkeypatch, urls: str) -> tuple[int, list[str]]:
    monkeypatch.setenv("RESCIND_ALERT_URLS", urls)
    add_doctor_command(app := typer.Typer(), None, None)
    result = invoke(app, "--test-alert", "--json")
    assert SECRET not in result.out + result.err
    return result.code, [check["result"] for check in json.loads(result.out)]


def test_doctor_opens_and_closes_a_test_incident_and_reports_each_answer(hook, monkeypatch) -> None:
    urls = f"{WEBHOOK.format(hook.address)} pagerduty://{SECRET}@key"
    assert send_test_alert(monkeypatch, urls) == (0, ["ok"] * 4)
    alert, trigger, all_clear, resolve = hook.bodies
    assert all("TEST" in each["headline"] for each in (alert, all_clear))
    assert (trigger["event_action"], resolve["event_action"]) == ("trigger", "resolve")
    assert trigger["dedup_key"] == resolve["dedup_key"]

    hook.statuses = [404]
    assert send_test_alert(monkeypatch, urls) == (3, ["fail", "ok", "ok", "ok"])


@pytest.mark.parametrize("urls", [" ", SECRET])
def test_doctor_fails_without_a_usable_url(monkeypatch, urls) -> None:
    assert send_test_alert(monkeypatch, urls) == (3, ["fail"])
