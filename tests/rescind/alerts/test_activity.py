"""The activity that sends one alert to one channel, and the slow deliveries that outlast it."""

import asyncio
import threading
from contextlib import nullcontext
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from temporalio.activity import _CompleteAsyncError
from temporalio.exceptions import ApplicationError
from temporalio.service import RPCError, RPCStatusCode
from temporalio.testing import ActivityEnvironment

from rescind._core._timings import TIMINGS
from rescind._core.alerts._delivery_errors import DeliveryError
from rescind._core.alerts._dispatch import SendAlertInput
from rescind._core.alerts._models import AlertConfig
from rescind._core.alerts._url_channels import _UrlChannel, finish_deliveries, send_to_channel
from rescind._core.ledger._errors import LedgerError
from rescind._core.reconciliation import _activities
from tests.rescind.alerts.pager import Pager
from tests.rescind.alerts.test_alerts import DISPUTED, FINDING, build_alert

ALERT, ALL_CLEAR = build_alert(questions=[FINDING]), build_alert(number=0)
OUTAGE = RPCError("down", RPCStatusCode.UNAVAILABLE, b"")

DELIVERIES = {
    "an all-clear": ("pager", ALL_CLEAR, None, True),
    "an all-clear of a saga that lacks a worker again": ("pager", ALL_CLEAR, "a worker", False),
    "an alert of such a saga": ("pager", ALERT, "a worker", True),
    "an all-clear while Temporal is down": ("pager", ALL_CLEAR, OUTAGE, True),
    "an all-clear while the ledger is down": ("pager", ALL_CLEAR, LedgerError("down"), True),
    "a pending request": ("approvers/pager", ALERT, "the request", True),
    "a decided request": ("approvers/pager", ALERT, None, False),
}


@pytest.mark.parametrize(("name", "alert", "found", "is_sent"), DELIVERIES.values(), ids=DELIVERIES)
async def test_alert_is_sent_with_its_link_unless_it_is_outdated(
    monkeypatch, name, alert, found, is_sent
) -> None:
    question = "find_awaited_worker" if name == "pager" else "find_pending_request"
    monkeypatch.setattr(_activities, question, AsyncMock(side_effect=[found]))
    monkeypatch.setattr(_activities, "add_current_facts", AsyncMock(return_value=alert))
    monkeypatch.setattr(_activities, "get_client", Mock())
    runtime = SimpleNamespace(ledger=AsyncMock(), ledger_saga_id="ns/{}".format)
    config = AlertConfig((Pager(),), console_url="https://console.invalid", approval_channels=(Pager(),))

    await _activities._deliver_alert(runtime, config, SendAlertInput(channel=name, alert=alert))

    linked = alert.model_copy(update={"url": "https://console.invalid/saga?id=ns%2Forder%2Frun"})
    assert config.find_channel(name).alerts == ([linked] if is_sent else [])


async def test_worker_without_the_channel_leaves_the_alert_to_another() -> None:
    with pytest.raises(ApplicationError) as raised:
        await _activities._deliver_alert(Mock(), AlertConfig(), SendAlertInput(channel="pager", alert=ALERT))
    assert (raised.value.type, raised.value.non_retryable) == ("NoSuchChannel", False)


async def test_quick_delivery_ends_within_its_activity(monkeypatch) -> None:
    monkeypatch.setattr(TIMINGS, "alert_slot_seconds", 60)
    deliver = Mock(side_effect=[OSError("the URL's secret"), None])
    channel = _UrlChannel("https", deliver)

    with pytest.raises(ApplicationError, match=r"https.*OSError") as raised:
        await send_to_channel(channel, ALERT, Mock())
    await send_to_channel(channel, ALERT, Mock())

    assert "secret" not in raised.value.message
    deliver.assert_called_with(ALERT)


@pytest.mark.parametrize("audience", ["channels", "approval_channels"])
@pytest.mark.parametrize("ending", ["delivered", "refused", "Temporal is down"])
async def test_slow_delivery_frees_its_slot_and_reports_before_shutdown(
    monkeypatch, audience, ending
) -> None:
    def deliver(_alert) -> None:
        if not answered.wait(60) or ending == "refused":
            raise DeliveryError("HTTP 500")

    monkeypatch.setattr(TIMINGS, "alert_slot_seconds", 0)
    answered, channel = threading.Event(), _UrlChannel("https", deliver)
    client, environment = Mock(), ActivityEnvironment()
    with_context = client.get_async_activity_handle.return_value.with_context
    handle = with_context.return_value = AsyncMock()
    handle.complete.side_effect = OUTAGE if ending == "Temporal is down" else None

    with pytest.raises(_CompleteAsyncError):
        await environment.run(send_to_channel, channel, ALERT, client)
    [completion] = channel.completions
    answered.set()
    await finish_deliveries(AlertConfig(**{audience: (Pager(), _UrlChannel("idle", deliver), channel)}))

    assert (completion.exception(), channel.completions) == (None, set())
    client.get_async_activity_handle.assert_called_once_with(task_token=environment.info.task_token)
    assert with_context.call_args.args[0].workflow_id == environment.info.workflow_id
    [(method, [value], _)] = handle.mock_calls
    expected = ("fail", "AlertNotDelivered") if ending == "refused" else ("complete", None)
    assert (method, value and value.type) == expected


async def test_hanging_server_takes_sixteen_threads_of_its_own_and_gets_no_late_alert(monkeypatch) -> None:
    """An alert that still waited for a thread could arrive after its all-clear."""

    def deliver(_alert) -> None:
        threads.append(threading.current_thread().name)
        started.release()
        answered.wait(60)

    threads, started, answered = [], threading.Semaphore(0), threading.Event()
    channel = _UrlChannel("https", deliver)
    hanging = asyncio.gather(*(channel.send(ALERT) for _ in range(16)))
    try:
        await asyncio.sleep(0)
        assert all(started.acquire(timeout=60) for _ in range(16))
        monkeypatch.setattr(TIMINGS, "alert_delivery_seconds", 0)
        with pytest.raises(ApplicationError, match="Timeout"):
            await channel.send(ALERT)
    finally:
        answered.set()
        await hanging
    channel._threads.shutdown()
    assert ["https" in name for name in threads] == [True] * 16


DISPUTE = build_alert(number=0, effects=[DISPUTED])

LATE_DELIVERIES = {
    "the saga is still resolved": (ALL_CLEAR, Mock(total=0, has_stopped=False), "sent"),
    "the saga was purged": (ALL_CLEAR, None, "sent"),
    "another step is stuck": (ALL_CLEAR, Mock(total=1, has_stopped=False), "retried"),
    "the saga is unfinished": (ALL_CLEAR, Mock(total=0, has_stopped=True), "retried"),
    "the ledger is down": (ALL_CLEAR, LedgerError("down"), "retried"),
    "a dispute remains": (DISPUTE, Mock(total=1, has_stopped=False), "sent"),
    "a dispute was settled": (DISPUTE, Mock(total=0, has_stopped=False), "dropped"),
}


@pytest.mark.parametrize(("alert", "saga", "outcome"), LATE_DELIVERIES.values(), ids=LATE_DELIVERIES)
async def test_late_message_is_sent_only_while_it_is_true(monkeypatch, alert, saga, outcome) -> None:
    monkeypatch.setattr(_activities, "add_current_facts", AsyncMock(return_value=alert))
    monkeypatch.setattr(_activities, "get_client", Mock())
    runtime, pager = Mock(ledger=AsyncMock(open_effects=AsyncMock(side_effect=[saga]))), Pager()
    params = SendAlertInput(channel="late-delivery/pager", alert=alert)
    with pytest.raises((ApplicationError, LedgerError)) if outcome == "retried" else nullcontext():
        await _activities._deliver_alert(runtime, AlertConfig((pager,)), params)
    assert pager.alerts == [alert] * (outcome == "sent")


@pytest.mark.parametrize(("minutes", "is_obeyed"), [(9, True), (11, False)])
async def test_server_cannot_ask_for_a_retry_every_second_all_day(minutes, is_obeyed) -> None:
    channel = _UrlChannel("https", Mock(side_effect=DeliveryError("HTTP 503", timedelta(seconds=1))))
    environment = ActivityEnvironment()
    now = environment.info.scheduled_time + timedelta(minutes=minutes)
    environment.info = replace(environment.info, started_time=now)
    with pytest.raises(ApplicationError) as raised:
        await environment.run(channel.send, ALERT)
    assert bool(raised.value.next_retry_delay) == is_obeyed


@pytest.mark.parametrize(
    ("cause", "remedy"),
    [
        ("HTTP 401", "login"),
        ("SMTPAuthenticationError", "login"),
        ("SSLError", "TLS"),
        ("HTTP 308", "redirect"),
        ("HTTP 500", "its server"),
    ],
)
async def test_failed_delivery_says_what_to_check(cause, remedy) -> None:
    with pytest.raises(ApplicationError, match=f"{cause}.*{remedy}"):
        await _UrlChannel("https", Mock(side_effect=DeliveryError(cause))).send(ALERT)
