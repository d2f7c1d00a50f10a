"""What stuck, doubtful and irrevocable effects come to: alerted, answered by people, and closed in the ledger."""

import asyncio

import pytest
from temporalio.client import WorkflowExecutionStatus, WorkflowUpdateFailedError

from rescind import Outcome, RecordState, SagaState
from rescind._core.contract._errors import get_cause_message
from rescind._core.protocol._saga_activities import STATE_ATTRIBUTE
from rescind.reconciliation import Answer, Severity
from tests.rescind.reconciliation.driver import ReconciliationDriver
from tests.rescind.sagas import until
from tests.rescind.toy_workflows import Plan
from tests.rescind.toy_world import World

B = "make_thing#2"


def stuck(world: World, *, fails: int = 3) -> Plan:
    """A plan whose second thing can't be unmade so many times."""
    world.plan["unmake b"] = ["fail"] * fails
    return Plan(world=world.name, things=["a", "b"], fail=True)


async def test_failing_compensation_alerts_and_operator_retry_undoes_it(
    desk: ReconciliationDriver, world: World
) -> None:
    """It is stuck, visible and alerted; what was before it is undone meanwhile; a person's retry ends it clean."""
    handle = await desk.run_until_unresolved(stuck(world))
    assert list(world.things) == ["b"]
    (alert,) = await desk.alerts(handle, 1)
    assert (alert.severity, alert.reference, alert.error) == (Severity.HIGH, handle.id, "planned failure")
    assert [(line.step, line.how) for line in alert.effects] == [(B, "undo failed")]
    assert "the provider is away" in alert.text
    states = "RescindSeverity = 'high' AND RescindState = 'needs a person'"
    query = f"RescindSaga = '{desk.saga(handle)}' AND {states}"

    async def is_listed() -> bool:
        found = [each.id async for each in desk.client.list_workflows(query)]
        return found == [desk.reconciliation(handle).id]

    await until(is_listed)
    assert (await handle.describe()).typed_search_attributes[STATE_ATTRIBUTE] == "not clean"
    answer = await desk.send_action(handle, "retry", B, note="the provider is back")
    assert (answer.state, answer.words) == (RecordState.UNDONE, "undone: exact; retry by anna")
    assert (await desk.wait_until_closed(handle)).closed == {B: "undone: exact; retry by anna"}
    assert world.things == {}
    assert STATE_ATTRIBUTE not in (await desk.reconciliation(handle).describe()).typed_search_attributes
    view, report = await desk.view(handle), await desk.read_ledger_report(handle)
    assert (view.state, report.outcome, report.left) == (SagaState.CLOSED, Outcome.UNDONE, [])
    assert view.report == report.model_dump(mode="json")
    (said,) = await desk.journal(handle, "resolve")
    assert (said["who"], said["verdict"], said["note"]) == ("anna", "retry", "the provider is back")
    last = (await desk.alerts(handle, 2))[-1]
    assert (last.number, last.headline) == (0, f"{handle.id}: all resolved")


async def test_web_ui_details_show_table_of_unresolved_steps(
    desk: ReconciliationDriver, world: World
) -> None:
    """They say what is open, since when, what is known and what to do, in a table."""
    handle = await desk.run_until_unresolved(stuck(world))
    await desk.alerts(handle, 1)
    described = await desk.reconciliation(handle).describe()
    assert await described.static_summary() == f"{handle.id} needs an operator"
    details = await desk.details(handle)
    assert "| step | summary | state | since (UTC) | details | action |" in details
    assert "the provider is away" in details
    await desk.send_action(handle, "waive", B, note="the test is over")


@pytest.mark.release
async def test_undo_is_retried_automatically_after_provider_outage(
    hasty: ReconciliationDriver, world: World
) -> None:
    """An alert; when the provider is back the undo succeeds by itself, after its lookup was asked; and again."""
    handle = await hasty.run_until_unresolved(stuck(world, fails=5))
    assert [alert.number for alert in await hasty.alerts(handle, 1)] == [1]
    await hasty.wait_until_closed(handle)
    assert world.things == {}
    assert world.log.count("unmake b") == 6
    assert world.log[-2:] == ["find b", "unmake b"]
    assert (await hasty.view(handle)).state is SagaState.CLOSED
    assert (await hasty.view(handle)).effects[1].undo_try == 6


async def test_it_was_taken_away_by_hand_while_the_undo_fails(
    hasty: ReconciliationDriver, world: World
) -> None:
    """The lookup finds nothing of it any more, so it is undone with nothing, and the compensation is not called."""
    handle = await hasty.run_until_unresolved(stuck(world, fails=99))
    del world.things["b"]
    assert "the lookup no longer finds the effect" in (await hasty.wait_until_closed(handle)).closed[B]
    (_, effect) = (await hasty.view(handle)).effects
    assert (effect.state, effect.restoration) == (
        RecordState.UNDONE,
        {"grade": "nothing", "detail": "the lookup no longer finds the effect"},
    )
    assert (await hasty.read_ledger_report(handle)).outcome is Outcome.UNDONE


@pytest.mark.release
async def test_it_is_alerted_again_on_a_schedule(hasty: ReconciliationDriver, world: World) -> None:
    """A second alert comes after the first wait, with its own key; a channel that never works holds up nothing."""
    handle = await hasty.run_until_unresolved(stuck(world, fails=999))
    first, second = await hasty.alerts(handle, 2)
    assert (first.number, second.number) == (1, 2)
    assert first.key != second.key
    assert "not delivered to broken" in await hasty.details(handle)
    await hasty.send_action(handle, "waive", B, note="the test is over")
    await hasty.wait_until_closed(handle)
    assert [alert.number for alert in await hasty.alerts(handle, 3)] == [1, 2, 0]


@pytest.mark.release
async def test_alert_is_delivered_once_after_channel_outage(desk: ReconciliationDriver, world: World) -> None:
    """It is tried again, and told once."""
    handle = await desk.start_paused_saga(world)
    desk.posts.troubles[handle.id] = 2
    world.things["b"] = "somebody else"
    await desk.let_fail(handle)
    (alert,) = await desk.alerts(handle, 1)
    assert desk.posts.refused.count(handle.id) == 2
    assert alert.number == 1
    await desk.send_action(handle, "waive", B, note="the test is over")
    await desk.wait_until_closed(handle)


@pytest.mark.release
async def test_closed_while_it_is_being_told(
    desk: ReconciliationDriver, world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Who has got the alert, although the channel has not answered yet, hears of the end, too."""
    monkeypatch.setattr(desk.posts, "slow", 2)
    handle = await desk.conflict(world)
    await desk.alerts(handle, 1)
    await desk.send_action(handle, "waive", B, note="they keep it")
    await desk.wait_until_closed(handle)
    assert [alert.number for alert in await desk.alerts(handle, 2)] == [1, 0]


async def test_waived_conflict_keeps_effect_and_is_not_reported_clean(
    desk: ReconciliationDriver, world: World
) -> None:
    """Nothing is destroyed and nothing tried by itself; a waived effect stays, is on record, and is never clean."""
    handle = await desk.conflict(world)
    (alert,) = await desk.alerts(handle, 1)
    assert [line.how for line in alert.effects] == ["conflict"]
    answer = await desk.send_action(handle, "waive", B, note="they keep it")
    assert answer.words == "waived by anna: they keep it"
    await desk.wait_until_closed(handle)
    assert world.things == {"b": "somebody else"}
    view, report = await desk.view(handle), await desk.read_ledger_report(handle)
    assert (view.state, report.outcome) == (SagaState.CLOSED, Outcome.LEFT)
    assert [step.step for step in report.left] == [B]
    assert view.report == report.model_dump(mode="json")
    (summary,) = await desk.ledger.sagas(view.id)
    assert (summary.standing, summary.left_standing) == (0, 1)


async def test_conflict_is_not_retried_automatically(hasty: ReconciliationDriver, world: World) -> None:
    """A person must decide: its lookup and its undo are left alone until one says retry."""
    handle = await hasty.conflict(world)
    await hasty.alerts(handle, 2)  # three seconds, in which a failed undo would be tried three times
    assert world.log.count("unmake b") == 1
    del world.things["b"]
    answer = await hasty.send_action(handle, "retry", B)
    assert answer.words == "undone: nothing (it was gone already); retry by anna"
    await hasty.wait_until_closed(handle)
    assert (await hasty.view(handle)).state is SagaState.CLOSED


async def test_retry_that_conflicts_again_leaves_step_stuck(desk: ReconciliationDriver, world: World) -> None:
    """It is still open, says why, and can be retried as often as people like."""
    handle = await desk.conflict(world)
    for _ in range(4):
        answer = await desk.send_action(handle, "retry", B)
        assert (answer.state, "somebody else's now" in answer.words) == (RecordState.STUCK, True)
    assert await desk.status_of_reconciliation(handle) is WorkflowExecutionStatus.RUNNING
    assert world.things == {"b": "somebody else"}
    world.things["b"] = next(iter(world.keys["b"]))
    assert (await desk.send_action(handle, "retry", B)).state is RecordState.UNDONE
    await desk.wait_until_closed(handle)
    assert world.things == {}


async def test_resolved_by_hand(desk: ReconciliationDriver, world: World) -> None:
    """The lookup agrees, and the saga is closed and undone."""
    handle = await desk.conflict(world)
    del world.things["b"]
    answer = await desk.send_action(handle, "resolve", B, note="deleted it")
    assert (answer.state, answer.words, answer.disagreement) == (
        RecordState.RESOLVED,
        "resolved by anna: deleted it",
        None,
    )
    await desk.wait_until_closed(handle)
    report = await desk.read_ledger_report(handle)
    assert (report.outcome, report.left) == (Outcome.UNDONE, [])
    (said,) = await desk.journal(handle, "resolve")
    assert said["seen"] == {"words": "the lookup does not find the effect", "disagrees": False}


async def test_resolve_contradicted_by_lookup_records_disagreement(
    desk: ReconciliationDriver, world: World
) -> None:
    """The word is taken, and the disagreement is in the answer, in the journal and in the report: not clean."""
    handle = await desk.run_until_unresolved(stuck(world))
    answer = await desk.send_action(handle, "resolve", B, note="deleted it")
    assert answer.disagreement == "the lookup still finds the effect"
    await desk.wait_until_closed(handle)
    (said,) = await desk.journal(handle, "resolve")
    assert said["seen"] == {"words": "the lookup still finds the effect", "disagrees": True}
    report = await desk.read_ledger_report(handle)
    assert report.outcome is Outcome.LEFT
    assert "but the lookup still finds the effect" in str(report.steps[1].restoration)


def doubtful(world: World) -> Plan:
    """A plan whose second thing is made at a provider that can't be asked, and the reply is lost."""
    world.plan["make b"] = ["lose_reply"]
    return Plan(world=world.name, things=["a", "b"], tool="toy.make_blind")


async def test_in_doubt_and_confirmed(desk: ReconciliationDriver, world: World) -> None:
    """A person says that it took effect, with its result; it is compensated, and the saga is closed clean."""
    handle = await desk.run_until_unresolved(doubtful(world))
    (alert,) = await desk.alerts(handle, 1)
    assert "check with the provider" in alert.effects[0].known
    answer = await desk.send_action(handle, "confirm", "make_blind#2", result={"name": "b"})
    assert answer.state is RecordState.UNDONE
    await desk.wait_until_closed(handle)
    assert world.things == {}
    assert (await desk.view(handle)).state is SagaState.CLOSED
    assert (await desk.read_ledger_report(handle)).outcome is Outcome.UNDONE


async def test_in_doubt_and_absent(desk: ReconciliationDriver, world: World) -> None:
    """A person says that it took no effect; nothing is called for it."""
    handle = await desk.run_until_unresolved(doubtful(world))
    answer = await desk.send_action(handle, "absent", "make_blind#2", note="asked them")
    assert answer.words == "declared absent by anna: asked them"
    await desk.wait_until_closed(handle)
    assert "unmake b" not in world.log
    assert (await desk.view(handle)).state is SagaState.CLOSED


@pytest.mark.release
async def test_in_doubt_until_the_lookup_can_tell(hasty: ReconciliationDriver, world: World) -> None:
    """Nobody guesses; the lookup is asked again by itself, and what it finds is undone."""
    world.plan["make a"], world.plan["find a"] = ["lose_reply"], ["fail"] * 5
    handle = await hasty.run_until_unresolved(Plan(world=world.name, things=["a"]))
    await hasty.wait_until_closed(handle)
    assert world.things == {}
    assert (await hasty.view(handle)).state is SagaState.CLOSED


@pytest.mark.release
async def test_absent_against_the_lookup(desk: ReconciliationDriver, world: World) -> None:
    """It is refused, since it would be called clean; confirming needs no result then."""
    world.plan["make a"], world.plan["find a"] = ["lose_reply"], ["fail"] * 2
    handle = await desk.run_until_unresolved(Plan(world=world.name, things=["a"]))
    why = await desk.get_rejection(handle, "absent", {"step": "make_thing#1", "who": "anna"})
    assert why == (
        "make_thing#1 cannot be declared absent: the lookup finds the effect. "
        "Run `rescind confirm` to have it undone. Nothing was changed"
    )
    assert (await desk.send_action(handle, "confirm", "make_thing#1")).state is RecordState.UNDONE
    await desk.wait_until_closed(handle)
    assert world.things == {}


async def test_irreversible_step_alerts_as_critical_and_rejects_retry(
    desk: ReconciliationDriver, world: World
) -> None:
    """It is critical, can't be retried, and a person closes it; what can be undone was."""
    plan = Plan(world=world.name, things=["a"], tell="hello", approved=["toy.tell_world"], fail=True)
    handle = await desk.run_until_unresolved(plan)
    (alert,) = await desk.alerts(handle, 1)
    assert (alert.severity, alert.effects[0].how) == (Severity.CRITICAL, "no undo")
    why = await desk.get_rejection(handle, "retry", {"step": "tell_world#1", "who": "anna"})
    assert (
        "retry is not allowed for tell_world#1, which is stuck (no undo); allowed actions: resolve, waive"
        in why
    )
    await desk.send_action(handle, "resolve", "tell_world#1", note="told them that it was a mistake")
    await desk.wait_until_closed(handle)
    assert (await desk.view(handle)).state is SagaState.CLOSED
    assert list(world.things) == ["hello"]


async def test_in_doubt_and_confirmed_at_a_point_of_no_return(
    desk: ReconciliationDriver, world: World
) -> None:
    """Nothing can undo it, so it is open still, for a person to make good."""
    world.plan["tell hello"] = ["lose_reply"]
    plan = Plan(world=world.name, things=["a"], tell="hello", approved=["toy.tell_world"])
    handle = await desk.run_until_unresolved(plan)
    answer = await desk.send_action(handle, "confirm", "tell_world#1", result={"name": "hello"})
    assert (answer.state, "irreversible" in answer.words) == (RecordState.STUCK, True)
    await desk.send_action(handle, "waive", "tell_world#1", note="let it be")
    await desk.wait_until_closed(handle)
    assert (await desk.read_ledger_report(handle)).outcome is Outcome.LEFT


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
    handle = await desk.conflict(world)
    await desk.alerts(handle, 1)
    for verb, word, why in REFUSED:
        assert why in await desk.get_rejection(handle, verb, word), (verb, word)
    assert await desk.list_unresolved_steps(handle) == [B]
    assert await desk.journal(handle, "resolve") == []
    await desk.send_action(handle, "waive", B, note="the test is over")


async def test_confirm_rejects_invalid_or_missing_result(desk: ReconciliationDriver, world: World) -> None:
    """A confirmed result is checked against the tool's model; none at all is asked for where there is no lookup."""
    handle = await desk.run_until_unresolved(doubtful(world))
    word = {"step": "make_blind#2", "who": "anna"}
    why = await desk.get_rejection(handle, "confirm", word | {"result": {"nonsense": 1}})
    assert "the result is not a valid Thing: name: Field required" in why
    assert "confirm needs the result of make_blind#2" in await desk.get_rejection(handle, "confirm", word)
    assert "allowed actions: confirm, absent, resolve, waive" in await desk.get_rejection(
        handle, "retry", word
    )
    assert await desk.states(handle) == ["undone", "in_doubt"]
    await desk.send_action(handle, "waive", "make_blind#2", note="the test is over")


async def test_two_people_at_once(desk: ReconciliationDriver, world: World) -> None:
    """One is heard; the other is told what the first did, and has changed nothing."""
    handle = await desk.run_until_unresolved(stuck(world))
    await desk.alerts(handle, 1)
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
    await desk.wait_until_closed(handle)
