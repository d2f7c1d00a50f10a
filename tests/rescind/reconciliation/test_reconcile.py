"""What stuck, doubtful and irrevocable effects come to: alerted, answered by people, and closed in the ledger."""

import asyncio
import uuid

import pytest
from temporalio.client import WorkflowUpdateFailedError

from rescind import Outcome, RecordState, SagaState
from rescind._core.contract._errors import get_cause_message
from rescind._core.protocol._saga_activities import STATE_ATTRIBUTE
from rescind._core.protocol._system_workflows import REFRESH_SIGNAL
from rescind.reconciliation import Answer, Severity, ensure_reconciliation
from tests.compat.patches.scenario_cancelled_alert import Activities, close_during_alert
from tests.rescind.alerts.pager import SlowChannel
from tests.rescind.reconciliation.driver import B, ReconciliationDriver
from tests.rescind.recovery.staged import open_stage
from tests.rescind.sagas import eventually, hold_ledger_call, until
from tests.rescind.toy_world import MAKE_BLIND, TELL_WORLD, World


async def test_failing_compensation_alerts_and_operator_retry_undoes_it(
    desk: ReconciliationDriver, world: World
) -> None:
    """It is stuck, visible and alerted; what was before it is undone meanwhile; a person's retry ends it clean."""
    handle = await desk.leave_unresolved(world, b=["fail"] * 3)
    assert list(world.things) == ["b"]
    (alert,) = await desk.alerts(handle, 1)
    assert (alert.severity, alert.reference, alert.error) == (Severity.HIGH, handle.id, "planned failure")
    assert [(line.step, line.how) for line in alert.effects] == [(B, "undo failed")]
    assert "the provider is away" in alert.text
    assert "the provider is away" in await desk.details(handle)
    assert (
        await (await desk.reconciliation(handle).describe()).static_summary()
        == f"{handle.id} needs an operator"
    )
    states = "RescindSeverity = 'high' AND RescindState = 'needs a person'"
    query = f"RescindSaga = '{desk.saga(handle)}' AND {states}"

    async def is_listed() -> bool:
        found = [each.id async for each in desk.client.list_workflows(query)]
        return found == [desk.reconciliation(handle).id]

    await until(is_listed)
    assert (await handle.describe()).typed_search_attributes[STATE_ATTRIBUTE] == "not clean"
    answer = await desk.send_action(handle, "retry", B, note="the provider is back")
    assert (answer.state, answer.words) == (RecordState.UNDONE, "undone; retry by anna")
    assert (await desk.wait_until_closed(handle)).closed == {B: "undone; retry by anna"}
    assert world.things == {}
    assert STATE_ATTRIBUTE not in (await desk.reconciliation(handle).describe()).typed_search_attributes
    view, report = await desk.view(handle), await desk.read_ledger_report(handle)
    assert (view.state, report.outcome, report.left) == (SagaState.CLOSED, Outcome.UNDONE, [])
    assert view.report == report.model_dump(mode="json")
    (said,) = await desk.journal(handle, "resolve")
    assert (said["who"], said["verdict"], said["note"]) == ("anna", "retry", "the provider is back")
    last = (await desk.alerts(handle, 2))[-1]
    assert (last.number, last.headline) == (0, f"{handle.id}: all resolved")


async def test_retry_that_fails_during_a_refresh_neither_closes_the_step_nor_alerts_again(
    desk: ReconciliationDriver, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The ledger does not list a step during its retry, and that answer can arrive after the retry has ended."""
    handle = await desk.leave_unresolved(world, b=["conflict", "held"])
    await desk.alerts(handle, 1)
    retry = asyncio.create_task(desk.send_action(handle, "retry", B))
    await eventually(lambda: world.log.count("unmake b") == 2)
    was_read, may_answer = hold_ledger_call(monkeypatch, "open_effects")
    await desk.reconciliation(handle).signal(REFRESH_SIGNAL)
    await was_read.wait()

    world.things["b"] = "another owner"
    world.release("unmake b")
    assert (await retry).state is RecordState.STUCK
    was_read_again, may_answer_again = hold_ledger_call(monkeypatch, "open_effects")
    may_answer.set()
    await was_read_again.wait()
    assert await desk.list_unresolved_steps(handle) == [B]

    may_answer_again.set()
    await desk.send_action(handle, "waive", B, note="they keep it")
    await desk.wait_until_closed(handle)
    assert [alert.number for alert in await desk.alerts(handle, 2)] == [1, 0]


async def test_alert_that_arrives_as_it_is_cancelled_gets_its_all_clear(
    stack_environment: dict[str, str],
) -> None:
    activities = Activities()
    await close_during_alert(stack_environment["TEMPORAL_ADDRESS"], str(uuid.uuid4()), activities)
    assert activities.numbers == {1, 0}


async def test_alert_outlasts_an_outage_and_is_followed_by_the_all_clear(
    desk: ReconciliationDriver, world, monkeypatch
) -> None:
    """That holds even if the step is closed before the channel has confirmed the alert."""
    monkeypatch.setattr(desk.pager, "outages", 2)
    monkeypatch.setattr(desk.pager, "gate", gate := asyncio.Event())
    handle = await desk.leave_unresolved(world, b=["conflict"])
    await desk.alerts(handle, 1)

    await desk.send_action(handle, "waive", B, note="they keep it")
    await desk.until(desk.reconciliation(handle), "activity_task_cancel_requested")
    gate.set()
    await desk.wait_until_closed(handle)

    assert [alert.number for alert in await desk.alerts(handle, 2)] == [1, 0]
    report = await desk.read_ledger_report(handle)
    assert (list(world.things), report.outcome, [step.step for step in report.left]) == (
        ["b"],
        Outcome.LEFT,
        [B],
    )


@pytest.mark.release
async def test_alert_whose_worker_never_reported_is_followed_by_the_all_clear(
    desk: ReconciliationDriver, world, monkeypatch
) -> None:
    """A worker can be killed just after the pager has opened the incident."""
    monkeypatch.setattr(desk.pager, "gate", gate := asyncio.Event())
    handle = await desk.leave_unresolved(world, b=["conflict"])
    await desk.alerts(handle, 1)
    await desk.send_action(handle, "waive", B, note="they keep it")

    async def has_timed_out() -> bool:
        history = await desk.reconciliation(handle).fetch_history()
        return any(event.HasField("activity_task_timed_out_event_attributes") for event in history.events)

    await until(has_timed_out, within=90)
    gate.set()
    await desk.wait_until_closed(handle)
    assert [alert.number for alert in await desk.alerts(handle, 1)] == [1, 0]


@pytest.mark.ci
async def test_reopened_step_is_alerted_while_its_all_clear_is_still_retried(
    desk: ReconciliationDriver, world: World, monkeypatch
) -> None:
    handle = await desk.leave_unresolved(world, b=["conflict"])
    await desk.alerts(handle, 1)
    send, refused = desk.pager.send, asyncio.Event()

    async def refuse_all_clear(alert) -> None:
        if alert.is_all_clear and not refused.is_set():
            refused.set()
            await SlowChannel().send(alert)
        await send(alert)

    monkeypatch.setattr(desk.pager, "send", refuse_all_clear)
    await desk.send_action(handle, "waive", B, note="they keep it")
    await refused.wait()
    await desk.send_action(handle, "reopen", B, note="the wrong order")
    await desk.alerts(handle, 2)
    await desk.send_action(handle, "waive", B, note="the right one after all")
    assert [alert.is_all_clear for alert in await desk.alerts(handle, 3)] == [False, False, True]


async def test_failed_retry_says_that_its_key_is_unchanged(desk: ReconciliationDriver, world: World) -> None:
    answer = await desk.send_action(await desk.leave_unresolved(world, b=["fail"] * 6), "retry", B)
    assert (answer.state, "idempotency key" in answer.words) == (RecordState.STUCK, True)


async def test_retry_after_a_conflict_calls_the_compensation_without_a_lookup(
    desk: ReconciliationDriver, world: World
) -> None:
    """A lookup could not tell a removed effect from one that somebody else has changed."""
    handle = await desk.leave_unresolved(world, b=["conflict"])
    key, world.things["b"] = world.things["b"], "somebody else"

    answer = await desk.send_action(handle, "retry", B)
    assert (answer.state, world.things) == (RecordState.STUCK, {"b": "somebody else"})

    world.things["b"] = key
    assert (await desk.send_action(handle, "retry", B)).state is RecordState.UNDONE
    assert world.things == {}


@pytest.mark.ci
async def test_resolve_that_the_lookup_contradicts_is_not_clean(
    desk: ReconciliationDriver, world: World
) -> None:
    handle = await desk.leave_unresolved(world, b=["conflict"])

    answer = await desk.send_action(handle, "resolve", B, note="deleted it")

    assert (answer.state, answer.disagreement) == (RecordState.RESOLVED, "the lookup still finds the effect")
    assert (await desk.read_ledger_report(handle)).outcome is Outcome.LEFT


@pytest.mark.parametrize(
    ("tool", "action", "state", "calls"),
    [
        (MAKE_BLIND, "confirm", "undone", ["unmake thing-1"]),
        (TELL_WORLD, "confirm", "stuck", []),
        (MAKE_BLIND, "absent", "absent", []),
    ],
)
async def test_step_in_doubt_is_undone_only_if_it_is_confirmed(
    desk: ReconciliationDriver, world, ledger_dsn, tool, action, state, calls
) -> None:
    """An irreversible step then still needs an operator."""
    decision = {
        "step": "step#1",
        "who": "anna",
        "result": {"name": "thing-1"} if action == "confirm" else None,
    }
    async with open_stage(desk.client, ledger_dsn, world) as stage:
        saga = await stage.add("in_doubt", "unwinding", "gone", tool=tool, queue=desk.task_queue)
        reconciliation = await ensure_reconciliation(desk.client, saga.name)

        answer = await reconciliation.execute_update(action, decision, result_type=Answer)

        assert (answer.state, (await stage.read(saga)).split()[-1], world.log) == (state, state, calls)


REFUSED: list[tuple[str, object, str]] = [
    ("retry", "nonsense", "retry takes one JSON object"),
    ("retry", None, "retry takes one JSON object"),
    ("retry", {"step": B}, "who: Field required"),
    ("retry", {"step": B, "who": "  "}, "who: "),
    ("retry", {"step": B, "who": 7}, "who: Input should be a valid string"),
    ("retry", {"step": B, "who": "anna", "why": "x"}, "why: Extra inputs are not permitted"),
    ("resolve", {"step": B, "who": "anna"}, "resolve needs a note"),
    ("waive", {"step": B, "who": "anna"}, "waive needs a note"),
    ("waive", {"step": B, "who": "anna", "note": "x", "result": {}}, "waive takes no result"),
    ("retry", {"step": "thing#9", "who": "anna"}, f"is named 'thing#9'; unresolved steps: {B}"),
    ("confirm", {"step": B, "who": "anna"}, f"confirm is not allowed for {B}, which is stuck (conflict)"),
    ("absent", {"step": B, "who": "anna"}, "allowed actions: retry, resolve, waive. Nothing was changed"),
]


async def test_words_that_are_refused(desk: ReconciliationDriver, world: World) -> None:
    """Malformed ones and such that do not fit are answered with what is wrong and what is possible; nothing changes."""
    handle = await desk.leave_unresolved(world, b=["conflict"])
    await desk.alerts(handle, 1)
    for verb, word, why in REFUSED:
        assert why in await desk.get_rejection(handle, verb, word), (verb, word)
    assert await desk.list_unresolved_steps(handle) == [B]
    assert await desk.journal(handle, "resolve") == []


@pytest.mark.ci
async def test_two_people_at_once(desk: ReconciliationDriver, world: World) -> None:
    """One is heard; the other is told what the first did, and has changed nothing."""
    handle = await desk.leave_unresolved(world, a=["conflict"], b=["conflict"])
    await desk.alerts(handle, 1)
    del world.things["b"]  # a resolve that the lookup disputes could be corrected
    answers = await asyncio.gather(
        desk.send_action(handle, "waive", B, note="keep it"),
        desk.send_action(handle, "resolve", B, who="bert", note="deleted"),
        return_exceptions=True,
    )
    refused = [each for each in answers if isinstance(each, WorkflowUpdateFailedError)]
    taken = [each for each in answers if isinstance(each, Answer)]
    assert (len(refused), len(taken)) == (1, 1), answers
    assert (
        get_cause_message(refused[0].cause) == f"{B} is already closed: {taken[0].words}. Nothing was changed"
    )
    assert len(await desk.journal(handle, "resolve")) == 1
