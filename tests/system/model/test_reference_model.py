"""The reference model accepts correct ledger rows and names each wrong one."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from rescind import RecordState, SagaState
from rescind._core.ledger._views import EffectView, JournalLine
from tests.system.model.oracle import Rule
from tests.system.model.provider import Provider, ProviderCall
from tests.system.model.reference_model import (
    check_adoptions,
    check_unguarded_repeats,
    check_unrepeated_undos,
    compare_outcome,
    compare_rows,
)
from tests.system.model.scenarios import Group, Outcome, Program, SagaProgram, Scenario, Step

STEP = "n1-a-0-0"


def row(state: RecordState) -> EffectView:
    """The ledger's row of the step `s0`."""
    return EffectView(
        key="k",
        seq=(1,),
        tool="toy.make_thing",
        version=1,
        repeat=None,
        digest="",
        request={"name": "s0"},
        state=state,
        fenced=False,
        attempt=1,
        unproven=(),
        before=None,
        result=None,
        changed=True,
        found=False,
        undo_try=0,
        dirty=False,
        restoration=None,
        error=None,
    )


@pytest.mark.parametrize(
    ("is_live", "recorded", "state", "message"),
    [
        (True, RecordState.APPLIED, SagaState.COMMITTED, None),
        (False, RecordState.UNDONE, SagaState.CLOSED, None),
        (True, RecordState.RESOLVED, SagaState.CLOSED, None),
        (True, RecordState.STUCK, SagaState.UNWINDING, None),
        (True, None, None, "remains, but the ledger has nothing"),
        (True, RecordState.ABSENT, SagaState.CLOSED, "remains, but the ledger has absent"),
        (True, RecordState.UNDONE, SagaState.COMMITTED, "remains, but the ledger has undone"),
        (False, RecordState.APPLIED, SagaState.COMMITTED, "is committed, but has no effect"),
        (True, RecordState.APPLIED, SagaState.CLOSED, "is applied in a closed saga"),
        (False, RecordState.STUCK, SagaState.COMMITTED, "is stuck in a committed saga"),
    ],
)
async def test_row_that_contradicts_the_provider_is_named(
    is_live: bool, recorded: RecordState | None, state: SagaState | None, message: str | None
) -> None:
    """A correct row gives no message."""
    groups = [Group(kind="sequence", members=[Step(name=STEP, kind="tool")])]
    saga = SagaProgram(name="n1-a-0", groups=groups, ending="commit")
    provider = Provider(Scenario(name="n1", first=Program(shape="one saga", layout="single", sagas=[saga])))
    if is_live:
        await provider.handle(ProviderCall(action="apply", step=STEP))
    rows = [replace(row(recorded), request={"step": STEP})] if recorded else []
    assert list(compare_rows(provider, saga, rows, state)) == ([f"{STEP} {message}"] if message else [])


@pytest.mark.parametrize(
    ("outcome", "state", "agrees"),
    [
        ("committed", SagaState.COMMITTED, True),
        ("committed", SagaState.SEALED, False),
        ("committed", SagaState.CLOSED, False),
        ("undone", None, True),
        ("undone", SagaState.UNWINDING, False),
        ("incomplete", SagaState.UNWINDING, True),
        ("incomplete", None, False),
        ("abandoned", SagaState.COMMITTED, False),
    ],
)
def test_outcome_that_contradicts_the_ledger_is_named(
    outcome: Outcome, state: SagaState | None, agrees: bool
) -> None:
    """Only an outcome that is not clean can precede the saga's final state."""
    assert (not list(compare_outcome(outcome, state))) == agrees


@pytest.mark.parametrize(
    ("kind", "requests", "alerts", "is_listed", "rule"),
    [
        ("keyless undo", 1, 1, True, None),
        ("keyless undo", 1, 0, False, Rule.UNREPORTED),
        ("keyless undo", 1, 2, True, Rule.WRONG_ALERT),
        ("keyless undo", 1, 1, False, Rule.LEDGER_DISAGREES),
        ("keyless undo", 0, 1, True, Rule.WRONG_ALERT),
        ("keyless undo, no lookup", 2, 1, True, Rule.WRONG_ALERT),
        ("keys", 2, 0, False, None),
        ("keys", 2, 1, True, Rule.WRONG_ALERT),
        ("keys", 1, 0, False, Rule.UNREPORTED),
    ],
)
async def test_only_a_compensation_that_never_returned_has_one_alert(
    kind, requests: int, alerts: int, is_listed: bool, rule: Rule | None
) -> None:
    """The response to the compensation's first request is lost."""
    step = Step(name=STEP, kind="undoable", provider=kind, undo_faults=["lost response"])
    saga = SagaProgram(name="n1-a-0", groups=[Group(kind="sequence", members=[step])], ending="failure")
    scenario = Scenario(name="n1", first=Program(shape="one saga", layout="single", sagas=[saga]))
    provider = Provider(scenario, unrepeated={"k": set(map(str, range(alerts)))})
    for action in ("apply", *["remove"] * requests):
        await provider.handle(ProviderCall(action=action, step=STEP))
    undone = replace(row(RecordState.UNDONE), request={"step": STEP}, undo_try=2, is_unrepeated=is_listed)
    assert {each.rule for each in check_unrepeated_undos(provider, [undone])} == {rule} - {None}


@pytest.mark.parametrize(
    ("requests", "lost", "rules"), [(1, 1, [Rule.WRONG_ALERT]), (3, 3, []), (3, 2, [Rule.WRONG_ALERT])]
)
async def test_tool_may_alert_only_after_all_attempts_failed(requests, lost, rules):
    step = Step(name=STEP, kind="checked", undo_faults=["lost response"] * lost)
    saga = SagaProgram(name="n1-a-0", groups=[Group(kind="sequence", members=[step])], ending="failure")
    scenario = Scenario(name="n1", first=Program(shape="one saga", layout="single", sagas=[saga]))
    provider = Provider(scenario, unrepeated={"k": {"0"}})
    for action in ("apply", *["remove"] * requests):
        await provider.handle(ProviderCall(action=action, step=STEP))
    undone = replace(row(RecordState.UNDONE), request={"step": STEP}, undo_try=requests, is_unrepeated=True)
    assert [each.rule for each in check_unrepeated_undos(provider, [undone])] == rules


@pytest.mark.parametrize(("state_before", "rules"), [("undone", []), ("stuck", [Rule.WRONG_ALERT])])
async def test_operator_may_resolve_a_step_after_its_alert_only_if_it_was_undone(state_before, rules):
    step = Step(name=STEP, kind="checked", undo_faults=["lost response"] * 3)
    saga = SagaProgram(name="n1-a-0", groups=[Group(kind="sequence", members=[step])], ending="failure")
    scenario = Scenario(name="n1", first=Program(shape="one saga", layout="single", sagas=[saga]))
    provider = Provider(scenario, unrepeated={"k": {"0"}})
    for action in ("apply", *["remove"] * 3):
        await provider.handle(ProviderCall(action=action, step=STEP))
    resolved = replace(row(RecordState.RESOLVED), request={"step": STEP}, undo_try=3)
    line = JournalLine(1, datetime.now(UTC), "undo_finish", {"key": "k", "effect": {"state": state_before}})
    assert [each.rule for each in check_unrepeated_undos(provider, [resolved], [line])] == rules


@pytest.mark.parametrize(
    ("states", "rules"),
    [
        ("stuck undoing undone stuck resolved stuck applied undoing undone", []),
        ("stuck resolved stuck applied undoing undone", [Rule.WRONG_ALERT]),
    ],
)
async def test_operator_may_reopen_a_step_whose_alert_they_have_answered(states, rules):
    step = Step(name=STEP, kind="checked", undo_faults=["lost response"] * 3)
    provider = await _play(step, "remove remove remove remove")
    provider.unrepeated = {"k": {"0"}}
    undone = replace(row(RecordState.UNDONE), request={"step": STEP}, undo_try=1)
    journal = [
        JournalLine(1, datetime.now(UTC), "event", {"key": "k", "effect": {"state": state}})
        for state in states.split()
    ]
    assert [each.rule for each in check_unrepeated_undos(provider, [undone], journal)] == rules


@pytest.mark.parametrize(("outages", "rules"), [(["deploy"], []), ([], [Rule.WRONG_ALERT])])
async def test_step_that_changed_nothing_is_listed_only_after_an_outage(outages, rules):
    step = Step(name=STEP, kind="set", value="initial", undo_faults=["down until alert"])
    saga = SagaProgram(name="n1-a-0", groups=[Group(kind="sequence", members=[step])], ending="failure")
    scenario = Scenario(name="n1", first=Program(shape="one saga", layout="single", sagas=[saga]))
    provider = Provider(scenario, unrepeated={"k": {"0"}})
    for outage in outages:
        provider.append_log(outage)
    for action in ("read", "remove"):
        await provider.handle(ProviderCall(action=action, step=STEP, value="initial"))
    undone = replace(row(RecordState.UNDONE), request={"step": STEP}, undo_try=6, is_unrepeated=True)
    assert [each.rule for each in check_unrepeated_undos(provider, [undone])] == rules


async def _play(step: Step, events: str, key: str = "") -> Provider:
    """Apply the step, and then play its compensation's requests and what happens around them."""
    saga = SagaProgram(name="n1-a-0", groups=[Group(kind="sequence", members=[step])], ending="failure")
    provider = Provider(Scenario(name="n1", first=Program(shape="one saga", layout="single", sagas=[saga])))
    for event in ("apply", *events.split()):
        if event == "confirm":
            provider.confirmed.add(STEP)
        elif event == "resolve":
            provider.repaired.add(STEP)
            provider.effects[0].removed_at = provider.append_log(event)
        elif event == "deploy":
            provider.append_log(event)
        else:
            await provider.handle(ProviderCall(action=event, step=STEP, key=key))
    return provider


@pytest.mark.parametrize(
    ("kind", "key", "events", "alerts", "rule"),
    [
        ("keyless undo", "manual-1", "confirm remove remove", 1, None),
        ("keyless undo", "manual-1", "confirm remove remove", 2, Rule.WRONG_ALERT),
        ("keyless undo", "manual-1", "confirm remove", 1, Rule.WRONG_ALERT),
        ("keyless undo, no lookup", "rsc-1", "confirm remove remove", 1, None),
        ("keyless undo, no lookup", "rsc-1", "remove remove", 1, Rule.WRONG_ALERT),
        ("keys", "manual-1", "confirm remove remove", 1, Rule.WRONG_ALERT),
    ],
)
async def test_only_a_repeated_refund_of_confirmed_work_may_alert(kind, key, events, alerts, rule):
    provider = await _play(Step(name=STEP, kind="undoable", provider=kind), events, key)
    provider.unguarded["k"] = set(map(str, range(alerts)))
    undone = replace(row(RecordState.UNDONE), request={"step": STEP}, undo_try=events.count("remove"))
    assert {each.rule for each in check_unguarded_repeats(provider, [undone])} == {rule} - {None}


@pytest.mark.parametrize(
    ("kind", "lost", "attempts", "alerts", "rule"),
    [
        ("keys", 2, 2, 1, None),
        ("keys", 2, 2, 0, Rule.UNREPORTED),
        ("keys", 2, 2, 2, Rule.WRONG_ALERT),
        ("keys", 1, 1, 0, None),
        ("keys", 1, 1, 1, Rule.WRONG_ALERT),
        ("keyless undo", 1, 2, 1, Rule.WRONG_ALERT),
        ("several writes", 2, 2, 0, None),
        ("several writes", 2, 2, 1, Rule.WRONG_ALERT),
    ],
)
async def test_adoption_alerts_only_after_several_lost_responses(kind, lost, attempts, alerts, rule):
    step = Step(name=STEP, kind="undoable", provider=kind, faults=["lost response"] * lost)
    provider = await _play(step, "apply " * (lost - 1))
    provider.adopted["k"] = set(map(str, range(alerts)))
    kept = replace(row(RecordState.APPLIED), request={"step": STEP}, attempt=attempts)
    assert {each.rule for each in check_adoptions(provider, [kept])} == {rule} - {None}


_OTHER_ACCOUNT = {"kind": "undoable", "provider": "other account"}


@pytest.mark.parametrize(
    ("fields", "events", "attempts", "is_listed", "rule"),
    [
        ({"undo_faults": ["lost response"] * 3}, "remove remove remove", 4, False, Rule.UNREPORTED),
        ({"undo_faults": ["lost response", "rejected"]}, "remove remove", 2, False, None),
        ({"undo_faults": ["lost response", "rejected"]}, "remove remove", 2, True, Rule.WRONG_ALERT),
        ({"undo_faults": ["lost response", "exception group"]}, "remove remove", 2, True, None),
        ({"undo_faults": ["lost response", "exception group"]}, "remove remove", 2, False, Rule.UNREPORTED),
        ({"undo_faults": ["lost response", "exception group"]}, "remove", 2, True, Rule.WRONG_ALERT),
        ({"undo_faults": ["lost request", "exception group"]}, "remove remove", 2, True, Rule.WRONG_ALERT),
        ({"undo_faults": ["exception group", "lost response"]}, "remove remove", 2, True, Rule.WRONG_ALERT),
        ({"undo_faults": ["error"]}, "remove", 4, True, Rule.WRONG_ALERT),
        ({}, "remove deploy", 4, True, None),
        ({}, "remove deploy", 3, True, Rule.WRONG_ALERT),
        ({}, "remove", 4, True, Rule.WRONG_ALERT),
        (_OTHER_ACCOUNT | {"changes_account": True}, "resolve", 2, True, None),
        (_OTHER_ACCOUNT | {"changes_account": True}, "", 2, True, Rule.WRONG_ALERT),
        (_OTHER_ACCOUNT, "resolve", 2, True, Rule.WRONG_ALERT),
    ],
)
async def test_step_is_listed_only_if_nothing_explains_its_absence(fields, events, attempts, is_listed, rule):
    provider = await _play(Step(name=STEP, **{"kind": "checked"} | fields), events)
    provider.unrepeated = {"k": {"0"}} if is_listed else {}
    undone = replace(
        row(RecordState.UNDONE), request={"step": STEP}, undo_try=attempts, is_unrepeated=is_listed
    )
    assert {each.rule for each in check_unrepeated_undos(provider, [undone])} == {rule} - {None}


@pytest.mark.parametrize(("times_stuck", "rules"), [(1, [Rule.WRONG_ALERT]), (2, [])])
async def test_tool_with_unused_attempts_is_listed_only_after_a_failed_retry(times_stuck, rules):
    provider = await _play(Step(name=STEP, kind="checked", undo_faults=["lost response"]), "remove")
    provider.unrepeated = {"k": {"0"}}
    undone = replace(row(RecordState.UNDONE), request={"step": STEP}, undo_try=2, is_unrepeated=True)
    line = JournalLine(1, datetime.now(UTC), "undo_finish", {"key": "k", "effect": {"state": "stuck"}})
    assert [each.rule for each in check_unrepeated_undos(provider, [undone], [line] * times_stuck)] == rules
