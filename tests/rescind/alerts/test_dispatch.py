"""Which channels get a reconciliation's alerts and its all-clear. The tests decide when and how each delivery ends."""

import asyncio
import logging
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from temporalio import exceptions
from temporalio.exceptions import ApplicationError, RetryState, TimeoutType

from rescind._core._timings import TIMINGS
from rescind._core.alerts import _dispatch
from rescind._core.alerts._dispatch import SEND_ALERT_ACTIVITY
from rescind._core.protocol._payloads import UndoSpec
from rescind._core.protocol._system_workflows import ReconcileInput, ReconciliationProgress
from rescind._core.reconciliation import _activity_caller, _reconciler
from rescind._core.reconciliation._payloads import ReconciliationStatus, UnresolvedStep
from rescind._core.saga import _patches
from rescind._core.saga._scheduling import make_activity_error
from rescind.reconciliation import Alert, Pace, Question, Severity
from tests.support.polling import run_until_blocked

ORDER = ReconcileInput(saga="order/run", task_queue="orders")
UNDO = UndoSpec(compensate="refund", settle="find", start_to_close=1, first_wait=1, longest_wait=1)
UNFINISHED = Question(key="unfinished", what="its workflow has stopped", world="", to_do="")
STOPPED = {"pivot": "ship#1", "has_stopped": True, "unfinished": UNFINISHED}
PACE = Pace(alert_for=timedelta(minutes=3))
DOWN, CANCELLED = ApplicationError("down"), exceptions.CancelledError()


def timeout(kind: TimeoutType) -> Exception:
    return exceptions.TimeoutError("timed out", type=kind, last_heartbeat_details=[])


def step(tool: str = "charge", **facts) -> UnresolvedStep:
    stuck = {
        "state": "stuck",
        "how": "failed",
        "since": 5,
        "reversal": UNDO,
        "summary": tool,
        "known": "E500",
    }
    return UnresolvedStep(step=f"{tool}#1", seq=(1,), tool=f"activity.{tool}", **stuck | facts)


def status(*steps: UnresolvedStep, **facts) -> ReconciliationStatus:
    usual = {"state": "unwinding", "total": len(steps), "channels": ["chat", "pager"], "pace": PACE}
    return ReconciliationStatus(epoch=0, steps=list(steps), **usual | facts)


STUCK, RESOLVED = status(step()), status()


class Run:
    """Takes the place of `temporalio.workflow` and of the activity that sends an alert.

    A delivery waits while its channel is `held`, and then fails if the channel has an entry in `failures`.
    """

    logger, wait = logging.getLogger(__name__), staticmethod(asyncio.wait)

    def __init__(self) -> None:
        self.sent: list[tuple[str, Alert]] = []
        self.held: dict[str, asyncio.Event] = {}
        self.failures: dict[str, Exception] = {}
        self.timers: dict[float, asyncio.Future] = {}
        self.markers: list[str] = []
        self.children: list[_dispatch.SweepAlertInput] = []
        self.child_ids: list[str] = []
        self.first_run, self.is_patched, self.has_news = "first", True, False
        self.time = datetime(2026, 1, 1, tzinfo=UTC)
        self.restart()

    def restart(self, params: ReconcileInput = ORDER, **progress) -> None:
        self.progress = ReconciliationProgress(**progress)
        self.dispatcher = _dispatch.AlertDispatcher(params, self.send, self.progress)

    def info(self) -> SimpleNamespace:
        return SimpleNamespace(first_execution_run_id=self.first_run)

    def now(self) -> datetime:
        return self.time

    def patched(self, marker: str) -> bool:
        self.markers.append(marker)
        return self.is_patched or marker != "rescind-alerts-idle-channels"

    async def wait_condition(self, condition) -> None:
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0)

    async def start_child_workflow(self, _name, params, **options) -> None:
        self.children.append(params)
        self.child_ids.append(options["id"])

    async def sleep(self, seconds: float, **_) -> None:
        await self.timers.setdefault(seconds, asyncio.Future())

    async def send(self, channel: str, alert: Alert, limit: timedelta) -> None:
        assert limit == PACE.alert_for
        self.sent.append((channel, alert))
        try:
            if channel in self.held:
                await self.held[channel].wait()
            cause = self.failures.get(channel)
        except asyncio.CancelledError:
            cause = self.failures.get(channel, CANCELLED)
        if cause:
            raise make_activity_error("rescind.alert", "failed", RetryState.TIMEOUT) from cause

    async def alert(self, number: int = 1, current: ReconciliationStatus = STUCK) -> Alert:
        self.dispatcher.start_delivery(current, number)
        await run_until_blocked()
        assert not any(task.exception() for task in self.dispatcher._deliveries if task.done())
        return self.sent[-1][1]

    async def start_all_clear(self, current: ReconciliationStatus = RESOLVED) -> asyncio.Task:
        task = asyncio.create_task(self.dispatcher.send_all_clear(current, lambda: self.has_news))
        await run_until_blocked()
        return task

    async def clear(self, current: ReconciliationStatus = RESOLVED) -> None:
        (await self.start_all_clear(current)).result()

    def list_numbers(self, channel: str) -> list[int]:
        return [alert.number for name, alert in self.sent if name == channel]


@pytest.fixture
async def run(monkeypatch):
    run = Run()
    for module in (_dispatch, _patches, _reconciler):
        monkeypatch.setattr(module, "workflow", run)
    yield run
    run.has_news = True
    for event in run.held.values():
        event.set()
    await run_until_blocked()


async def test_alert_carries_the_facts_of_its_saga_and_steps(run: Run) -> None:
    run.restart(
        ORDER.model_copy(update={"reference": "17"}), closed={"book#1": "waived", "mail#1": "resolved"}
    )
    facts = {"summary": "charge cents=5", "known": "E503", "result": "ch_1", "compensation": "refund"}
    saga = {"error": "no stock", "failed_at": "pack#1"}

    alert = await run.alert(
        4, status(step(**facts), disputed=[step("mail", how="disputed")], **saga, **STOPPED)
    )

    assert dict(alert).items() >= (saga | {"saga": "order/run", "reference": "17", "pivot": "ship#1"}).items()
    assert (alert.number, alert.total, alert.questions, alert.closed) == (
        4,
        3,
        [UNFINISHED],
        ["book#1: waived"],
    )
    assert [(line.step, line.how) for line in alert.effects] == [
        ("charge#1", "undo failed"),
        ("mail#1", "disputed"),
    ]
    assert dict(alert.effects[0]).items() >= (facts | {"since": step().since}).items()
    assert "rescind retry order/run" in alert.effects[0].to_do


async def test_alert_lists_thirty_steps_and_counts_the_rest(run: Run) -> None:
    alert = await run.alert(1, status(*[step()] * 30, disputed=[step("mail")], total=70))
    assert [line.step for line in alert.effects] == ["charge#1"] * 30
    assert (alert.total, alert.reference, alert.questions) == (71, "order", [])


@pytest.mark.parametrize("is_encrypted", [False, True])
async def test_encrypted_values_reach_neither_a_channel_nor_the_log(
    run: Run, caplog, is_encrypted: bool
) -> None:
    await run.alert(1, status(step(known="card 4242"), is_encrypted=is_encrypted))
    await run.clear(status(error="card 4242", is_encrypted=is_encrypted))
    texts = [caplog.text, *(alert.model_dump_json() for _, alert in run.sent)]
    assert ["card 4242" in text for text in texts] == [not is_encrypted] * 5


IRREVERSIBLE = step("mail", reversal=UNDO.model_copy(update={"compensate": None}), since=9)
CAUSES = {
    "a failed undo": (STUCK, "undo-failed/charge", "high"),
    "a later irreversible step": (status(IRREVERSIBLE, step()), "undo-failed/charge", "critical"),
    "a resolved irreversible step": (status(step(), disputed=[IRREVERSIBLE]), "undo-failed/charge", "high"),
    "an earlier dispute": (
        status(step(), disputed=[step("mail", how="disputed", since=1)]),
        "disputed/mail",
        "high",
    ),
    "a stop after a failure": (
        status(step(state="absent", has_failed=True), **STOPPED),
        "failed/charge",
        "high",
    ),
    "a stop alone": (status(**STOPPED), "unfinished", "high"),
}


@pytest.mark.parametrize(("current", "group", "severity"), CAUSES.values(), ids=CAUSES)
async def test_alert_and_all_clear_are_grouped_by_the_first_cause(
    run: Run, caplog, current, group, severity
) -> None:
    run.restart(group_key="an earlier cause")
    alert = await run.alert(1, current)
    await run.clear()

    assert {(each.group_key, each.incident_key) for _, each in run.sent} == {(group, alert.incident_key)}
    assert [each.is_all_clear for _, each in run.sent] == [False, False, True, True]
    assert alert.severity is Severity(severity)
    assert caplog.records[0].levelname == {"high": "ERROR", "critical": "CRITICAL"}[severity]


async def test_all_clear_for_an_earlier_reconciliation_has_a_group(run: Run) -> None:
    run.restart(told=["pager"])
    await run.clear()
    assert [alert.group_key for _, alert in run.sent] == ["resolved"]


async def test_only_deliveries_of_the_same_alert_share_a_key(run: Run) -> None:
    first = await run.alert(1)
    await run.alert(2)
    for _ in range(3):  # an operator corrects a decision twice
        await run.clear()
    run.restart()
    assert (await run.alert(1)).key == first.key
    run.first_run = "a later reconciliation"
    await run.alert(1)
    run.restart(ReconcileInput(saga="other/run"))
    await run.alert(1)
    assert len({alert.key for _, alert in run.sent}) == 7


ENDINGS = {
    "it was delivered": (None, True, [1, 0]),
    "the channel refused it": (DOWN, True, [1]),
    "its worker never reported": (timeout(TimeoutType.START_TO_CLOSE), True, [1, 0]),
    "its worker never reported, in an old history": (timeout(TimeoutType.START_TO_CLOSE), False, [1]),
    "the server failed it": (exceptions.ServerError("too large"), True, [1]),
    "no worker took it": (timeout(TimeoutType.SCHEDULE_TO_START), True, [1]),
    "it was cancelled between attempts": (CANCELLED, True, [1]),
}


@pytest.mark.parametrize(("failure", "is_patched", "numbers"), ENDINGS.values(), ids=ENDINGS)
async def test_all_clear_follows_an_alert_that_may_have_arrived(
    run: Run, failure, is_patched, numbers
) -> None:
    run.failures["chat"], run.is_patched = failure, is_patched
    await run.alert()
    await run.clear()

    assert (run.list_numbers("chat"), run.list_numbers("pager")) == (numbers, [1, 0])
    assert run.dispatcher.was_interrupted is (failure is CANCELLED)
    assert list(run.dispatcher.delivery_errors) == ([] if failure in (None, CANCELLED) else ["chat"])


RENAMES = {
    "the URL before it was removed": ("https#12", "https", True, [0]),
    "a URL was put before it": ("https", "https#2", True, [0]),
    "another scheme was alerted": ("http#2", "https#2", True, []),
    "a number is inside the name": ("team#1-chat", "team#2-chat", True, []),
    "it was renamed in an old history": ("https#2", "https", False, []),
}


@pytest.mark.parametrize(("told", "name", "is_patched", "numbers"), RENAMES.values(), ids=RENAMES)
async def test_all_clear_follows_a_renumbered_url(run: Run, told, name, is_patched, numbers) -> None:
    run.restart(told=[told])
    run.is_patched = is_patched
    await run.clear(status(channels=[name]))
    assert (run.list_numbers(name), run.list_numbers(told)) == (numbers, [])


async def test_failed_channel_gets_the_reminder_and_then_has_no_error(run: Run) -> None:
    run.failures["chat"] = DOWN
    await run.alert(1)
    assert (run.dispatcher.delivery_errors, run.progress.told) == ({"chat": "down"}, ["pager"])
    run.failures.clear()
    await run.alert(2)
    assert (run.dispatcher.delivery_errors, run.progress.told) == ({}, ["pager", "chat"])


@pytest.mark.parametrize(("is_patched", "numbers"), [(True, [1, 2, 3]), (False, [1, 3])])
async def test_channel_that_still_retries_is_skipped_and_holds_up_no_other(
    run: Run, is_patched, numbers
) -> None:
    run.held["chat"], run.is_patched = asyncio.Event(), is_patched
    await run.alert(1)
    await run.alert(2)
    run.held["chat"].set()
    await run_until_blocked()
    await run.alert(3)
    assert (run.list_numbers("chat"), run.list_numbers("pager")) == ([1, 3], numbers)


async def test_cancellation_waits_for_an_attempt_that_then_succeeds(run: Run) -> None:
    run.held["chat"], run.failures["chat"] = asyncio.Event(), None
    await run.alert(1)
    await run.alert(2)
    await run.dispatcher.cancel_pending()
    assert run.progress.told == ["pager", "chat"]


async def test_alert_that_is_cancelled_before_it_starts_leaves_its_channels_free(run: Run) -> None:
    run.dispatcher.start_delivery(STUCK, 1)
    await run.dispatcher.cancel_pending()
    await run.alert(2)
    assert (run.dispatcher.was_interrupted, run.list_numbers("pager")) == (True, [2])


async def test_failing_all_clear_is_given_up_only_after_news_and_a_grace(run: Run) -> None:
    await run.alert()
    run.held["chat"] = asyncio.Event()
    all_clear = await run.start_all_clear()
    assert (all_clear.done(), run.timers, run.list_numbers("pager")) == (False, {}, [1, 0])

    run.has_news = True
    await run_until_blocked()
    assert not all_clear.done()

    run.timers[TIMINGS.all_clear_grace_seconds].set_result(None)
    await run_until_blocked()
    assert all_clear.result() is None


async def test_all_clear_that_arrives_together_with_the_end_of_its_grace_fails_nothing(run: Run) -> None:
    """The SDK has no activity left to cancel then, so the delivery gets the bare cancellation."""
    await run.alert()
    run.dispatcher._send, run.has_news = lambda *_: asyncio.Future(), True
    all_clear = await run.start_all_clear()
    run.timers[TIMINGS.all_clear_grace_seconds].set_result(None)
    await run_until_blocked()
    assert (all_clear.cancelled(), all_clear.done(), run.children) == (False, True, [])


async def test_news_starts_no_timer_after_the_delivery_or_in_an_old_history(run: Run) -> None:
    await run.alert()
    run.has_news = True
    await run.clear()
    run.held["chat"], run.is_patched = asyncio.Event(), False
    assert ((await run.start_all_clear()).done(), run.timers) == (False, {})


async def test_all_clear_that_arrives_within_the_grace_cancels_its_timer(run: Run) -> None:
    await run.alert()
    run.held["chat"], run.has_news = asyncio.Event(), True
    all_clear = await run.start_all_clear()
    run.held["chat"].set()
    await run_until_blocked()
    assert (all_clear.done(), run.timers[TIMINGS.all_clear_grace_seconds].cancelled()) == (True, True)


async def test_reminder_without_an_idle_channel_writes_no_patch_marker(run: Run) -> None:
    run.held = dict.fromkeys(STUCK.channels, asyncio.Event())
    await run.alert(1)
    await run.alert(2)
    assert (len(run.sent), run.markers) == (2, [])


def test_activity_outlasts_a_delivery_and_is_retried_every_minute() -> None:
    spec, retries = SEND_ALERT_ACTIVITY, SEND_ALERT_ACTIVITY.retry_policy
    assert spec.start_to_close.total_seconds() > TIMINGS.alert_delivery_seconds
    assert (retries.initial_interval.total_seconds(), retries.maximum_interval.total_seconds()) == (1, 60)
    assert (retries.maximum_attempts, spec.wait_for_cancellation) == (0, True)


@pytest.fixture
def reconciler(run: Run, monkeypatch) -> _reconciler.Reconciler:
    """A reconciliation whose first alert is due."""

    async def start_activity(spec, params, *_, queue, schedule_to_close_timeout=None) -> None:
        assert queue == "orders"
        if spec.name == "rescind.alert":
            await run.send(params.channel, params.alert, schedule_to_close_timeout)

    monkeypatch.setattr(_activity_caller, "start_internal_activity", start_activity)
    reconciler = _reconciler.Reconciler(ORDER)
    observe(reconciler, STUCK)
    return reconciler


def observe(reconciler: _reconciler.Reconciler, current: ReconciliationStatus) -> None:
    reconciler.status = current
    reconciler._track_new_steps(current)


NEWS = {
    "nothing": (STUCK, [0, 15, 75]),
    "another step": (status(step("mail"), step()), [0, 15, 20, 35]),
    "a stop of the workflow": (status(step(), **STOPPED), [0, 15, 20, 35]),
    "a handover by a repair": (status(step(is_handed_over=True)), [0, 15, 20, 35]),
}


@pytest.mark.parametrize(("later", "minutes"), NEWS.values(), ids=NEWS)
async def test_news_after_twenty_minutes_restarts_the_reminders(run: Run, reconciler, later, minutes) -> None:
    sent_at: dict[int, int] = {}
    for minute in range(0, 80, 5):
        observe(reconciler, STUCK if minute < 20 else later)
        reconciler.alert_if_due()
        await run_until_blocked()
        sent_at.setdefault(run.list_numbers("pager")[-1], minute)
        run.time += timedelta(minutes=5)
    assert sent_at == dict(enumerate(minutes, 1))


@pytest.mark.parametrize(("held", "minutes"), [([], 15), (["chat"], 0)])
async def test_next_run_repeats_only_an_interrupted_alert(run: Run, reconciler, held, minutes) -> None:
    run.held = dict.fromkeys(held, asyncio.Event())
    reconciler.alert_if_due()
    await run_until_blocked()
    await reconciler.cancel_pending_alerts()
    assert reconciler.progress.next_alert == run.time + timedelta(minutes=minutes)
    assert "pager" in reconciler.progress.told


async def test_reconciliation_ends_a_pending_alert_before_its_all_clear(run: Run, reconciler) -> None:
    run.held["chat"], run.failures["chat"] = asyncio.Event(), None
    reconciler.alert_if_due()
    await run_until_blocked()
    run.held.clear()
    observe(reconciler, RESOLVED)
    await reconciler.close(lambda: False)
    assert run.list_numbers("chat") == run.list_numbers("pager") == [1, 0]


@pytest.mark.parametrize(
    ("failure", "is_retried"),
    [
        (DOWN, True),
        (timeout(TimeoutType.START_TO_CLOSE), True),
        (None, False),
        (CANCELLED, False),
        (ApplicationError("never", non_retryable=True), False),
    ],
)
async def test_failed_all_clear_is_left_to_another_workflow_for_a_day(
    run: Run, reconciler, failure, is_retried
) -> None:
    reconciler.alert_if_due()
    await run_until_blocked()
    run.failures["chat"] = failure
    observe(reconciler, RESOLVED)
    await reconciler.close(lambda: False)
    expected = (run.sent[-1][1], ["late-delivery/chat"], timedelta(days=1), "orders")
    assert [(each.alert, each.channels, each.limit, each.task_queue) for each in run.children] == [
        expected
    ] * is_retried


async def test_each_late_all_clear_has_its_own_workflow_which_names_the_saga(run: Run) -> None:
    """With one ID, a second all-clear would be dropped while the first is still being retried."""
    await run.alert()
    run.failures["chat"] = DOWN
    await run.clear()
    await run.clear()
    assert len(set(run.child_ids)) == 2
    assert all(ORDER.saga in each for each in run.child_ids)


async def test_alert_names_the_type_of_an_error_once(run: Run) -> None:
    alert = await run.alert(1, status(step(known="Closed: Closed: the carrier is closed")))
    assert alert.effects[0].known == "Closed: the carrier is closed"
