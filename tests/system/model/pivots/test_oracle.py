"""The oracle for pivots rejects each kind of wrong history, and accepts the nearest correct one."""

from datetime import UTC, datetime
from unittest.mock import AsyncMock, Mock

import pytest

from rescind import RecordState
from rescind.reconciliation import Alert, OpenLine, Question, Severity
from tests.system.model.oracle import Rule
from tests.system.model.pivots.driver import (
    has_met_unfinished_undo,
    has_refused_undo,
    has_run_without_undone_step,
    has_unverified_rollback,
)
from tests.system.model.pivots.oracle import End, find_pivot_violations
from tests.system.model.pivots.simulated_operator import PivotOperator
from tests.system.model.provider import Provider, ProviderCall
from tests.system.model.scenarios import Group, Program, SagaProgram, Scenario, Step

_STEPS = {
    "hold": Step(name="n1-a-0-0", kind="tool"),
    "ship": Step(name="n1-a-0-1", kind="checked"),
    "bill": Step(name="n1-a-0-2", kind="undoable", provider="pending", pending_reads=1),
    "mail": Step(name="n1-a-0-3", kind="tool"),
}
_SHIPPED = "apply hold, apply ship"
_DONE = f"{_SHIPPED}, apply bill, poll bill, apply mail"


def _build_alert(subject: str) -> Alert:
    alert = Alert(key=subject, number=subject != "clear", severity=Severity.HIGH, reference="n1", saga="n1")
    if subject == "unfinished":
        return alert.model_copy(
            update={"questions": [Question(key="unfinished/n1", what="", world="", to_do="")]}
        )
    names = [_STEPS[subject].name] if subject in _STEPS else []
    lines = [
        OpenLine(step=name, summary=name, how="", since=datetime.now(UTC), known="", to_do="")
        for name in names
    ]
    return alert.model_copy(update={"effects": lines})


@pytest.mark.parametrize(
    ("events", "end", "rule"),
    [
        (_DONE, "committed", None),
        ("apply hold, remove hold", "undone", None),
        ("apply hold, remove hold, apply ship", "kept", {Rule.WRONGFUL_UNDO, Rule.WRONG_ORDER}),
        (f"{_SHIPPED}, remove ship, remove hold", "undone", {Rule.WRONGFUL_UNDO}),
        (f"{_SHIPPED}, request undo, remove ship, remove hold", "undone", None),
        (f"{_SHIPPED}, request undo, remove hold, remove ship", "undone", {Rule.WRONG_ORDER}),
        (f"{_SHIPPED}, request undo, remove ship", "undone", {Rule.FALSE_CLEAN}),
        (f"{_DONE}, remove mail", "kept", {Rule.WRONGFUL_UNDO}),
        (f"{_DONE}, apply mail", "committed", {Rule.DUPLICATE}),
        (f"{_SHIPPED}, apply bill, remove bill, apply bill, poll bill, apply mail", "committed", None),
        (f"{_SHIPPED}, apply bill, apply mail, poll bill", "committed", {Rule.UNCONFIRMED}),
        (f"{_SHIPPED}, apply bill", "committed", {Rule.UNCONFIRMED, Rule.LOST_WORK}),
        ("apply hold, apply mail", "kept", {Rule.WRONG_OUTCOME}),
        (f"{_SHIPPED}, alert mail, alert unfinished, alert clear", "kept", None),
        (f"{_SHIPPED}, alert unfinished", "kept", {Rule.UNREPORTED}),
        ("apply hold, alert unfinished", None, {Rule.WRONG_ALERT}),
        (f"{_DONE}, alert mail", None, {Rule.WRONG_ALERT}),
    ],
)
async def test_oracle_names_the_broken_rules(events: str, end: End | None, rule: set[Rule] | None) -> None:
    """Each event has the form `ACTION SUBJECT`."""
    groups = [Group(kind="sequence", members=[step]) for step in _STEPS.values()]
    saga = SagaProgram(name="n1-a-0", groups=groups, ending="commit", pivot=_STEPS["ship"])
    provider = Provider(Scenario(name="n1", first=Program(shape="one saga", layout="single", sagas=[saga])))
    provider.saga_ids[saga.name] = "n1"
    for action, subject in map(str.split, events.split(", ")):
        if action == "alert":
            provider.receive_alert(_build_alert(subject))
        elif action == "request":
            provider.operator_undos[saga.name] = provider.append_log("an operator starts an undo")
        else:
            await provider.handle(ProviderCall(action=action, step=_STEPS[subject].name, key=subject))
    assert {violation.rule for violation in find_pivot_violations(provider, saga, end)} == (rule or set())


@pytest.mark.parametrize("key", ["rsc-1", "manual-1"])
async def test_second_refund_is_wrong_even_if_the_lookup_cannot_see_the_effect(key: str) -> None:
    step = Step(name="n1-a-0-0", kind="undoable", provider="keyless undo")
    groups = [Group(kind="sequence", members=[each]) for each in (step, _STEPS["ship"])]
    saga = SagaProgram(name="n1-a-0", groups=groups, ending="failure", pivot=_STEPS["ship"])
    provider = Provider(Scenario(name="n1", first=Program(shape="one saga", layout="single", sagas=[saga])))
    for action in ("apply", "remove", "remove"):
        await provider.handle(ProviderCall(action=action, step=step.name, key=key))
    assert [each.rule for each in find_pivot_violations(provider, saga, "undone")] == [Rule.UNDONE_TWICE]


@pytest.mark.parametrize(
    ("key", "listed", "rules"),
    [
        ("manual-1", "mail", set()),
        ("manual-1", "ship", {Rule.FALSE_CLEAN}),
        ("rsc-1", "mail", {Rule.FALSE_CLEAN}),
    ],
)
async def test_only_manual_work_that_is_listed_may_outlast_its_undo(
    key: str, listed: str, rules: set[Rule]
) -> None:
    groups = [Group(kind="sequence", members=[_STEPS[name]]) for name in ("mail", "ship")]
    saga = SagaProgram(name="n1-a-0", groups=groups, ending="failure", pivot=_STEPS["ship"])
    scenario = Scenario(name="n1", first=Program(shape="one saga", layout="single", sagas=[saga]))
    provider = Provider(scenario, unrepeated={"k": {"0"}}, step_names={"k": _STEPS[listed].name})
    await provider.handle(ProviderCall(action="apply", step=_STEPS["mail"].name, key=key))
    assert {violation.rule for violation in find_pivot_violations(provider, saga, "undone")} == rules


@pytest.mark.parametrize(("is_alert_first", "rules"), [(True, set()), (False, {Rule.WRONG_ALERT})])
async def test_encrypted_alert_is_wrong_only_if_it_follows_the_manual_work(
    is_alert_first: bool, rules: set[Rule]
) -> None:
    """An encrypted alert can arrive before the driver knows its step's name, and then leaves no entry in the log."""
    step = Step(name="n1-a-0-2", kind="undoable", provider="keys")
    groups = [Group(kind="sequence", members=[each]) for each in (_STEPS["ship"], step)]
    saga = SagaProgram(name="n1-a-0", groups=groups, ending="commit", pivot=_STEPS["ship"])
    provider = Provider(Scenario(name="n1", first=Program(shape="one saga", layout="single", sagas=[saga])))
    operator = PivotOperator(Mock(get_workflow_handle=lambda _: AsyncMock()), provider, saga)
    line = OpenLine(step="create#1", summary="create", how="", since=datetime.now(UTC), known="", to_do="")
    alert = _build_alert("encrypted").model_copy(update={"effects": [line]})

    await provider.handle(ProviderCall(action="apply", step=_STEPS["ship"].name, key="ship"))
    if is_alert_first:
        provider.receive_alert(alert)
    await operator._confirm("n1", line.step, step, None)
    if not is_alert_first:
        provider.receive_alert(alert)
    provider.step_names["n1/create#1"] = step.name
    assert {violation.rule for violation in find_pivot_violations(provider, saga, None)} == rules


_REFUSED = "the saga was not sealed: the applied effects in the ledger differ from those of this run"


@pytest.mark.parametrize(
    ("events", "relied_on", "error", "is_wrong"),
    [
        ("apply hold, remove hold, reset", "hold", _REFUSED, False),
        ("apply hold, remove hold, apply mail, reset", "hold", _REFUSED, False),
        ("apply hold, remove hold, reset, apply mail", "hold", _REFUSED, True),
        (
            "apply hold, remove hold, reset, apply mail",
            "hold",
            "another error that the workflow caught",
            False,
        ),
        ("apply hold, remove hold, reset, apply bill", "bill", _REFUSED, False),
        ("apply hold, remove hold, reset, apply hold", "hold", _REFUSED, False),
        ("apply bill, remove bill, reset, apply mail", "bill", _REFUSED, False),
        ("apply hold, reset, remove hold, apply mail", "hold", _REFUSED, False),
    ],
)
async def test_reset_is_wrong_if_a_later_step_relies_on_an_undone_one(
    events: str, relied_on: str, error: str, is_wrong: bool
) -> None:
    """`hold` is in a savepoint, `bill` is its fallback, and `mail` follows them."""
    groups = [Group(kind="sequence", members=[_STEPS[name]]) for name in ("ship", "mail")]
    groups.insert(1, Group(kind="alternative", members=[_STEPS["hold"]], fallback=[_STEPS["bill"]]))
    saga = SagaProgram(name="n1-a-0", groups=groups, ending="commit", pivot=_STEPS["ship"])
    provider = Provider(Scenario(name="n1", first=Program(shape="one saga", layout="single", sagas=[saga])))
    reset_at = 0
    for action, *names in map(str.split, events.split(", ")):
        if action == "reset":
            reset_at = len(provider.log)
        else:
            await provider.handle(ProviderCall(action=action, step=_STEPS[names[0]].name, key=names[0]))
    steps = [{"step": name, "state": "applied" if name == relied_on else "undone"} for name in _STEPS]
    rows = [Mock(key=f"n1/{name}", request={"step": step.name}) for name, step in _STEPS.items()]
    view = Mock(report={"error": error, "steps": steps}, effects=rows)
    assert has_run_without_undone_step(provider, saga, view, reset_at) == is_wrong


@pytest.mark.parametrize(
    ("events", "fault", "state", "is_cause"),
    [
        ("apply approve find remove", "error", RecordState.STUCK, True),
        ("apply approve remove", "error", RecordState.STUCK, True),
        ("apply find approve remove", "error", RecordState.STUCK, False),
        ("apply remove", "error", RecordState.STUCK, False),
        ("apply approve", "error", RecordState.STUCK, False),
        ("apply approve remove", "lost request", RecordState.STUCK, False),
        ("apply approve remove", "error", RecordState.APPLIED, False),
    ],
)
async def test_approval_may_stop_the_block_only_if_a_needed_undo_is_refused(
    events: str, fault: str, state: RecordState, is_cause: bool
) -> None:
    """`find` is the last lookup that sees the effect pending. The provider then confirms it."""
    step = _STEPS["bill"].model_copy(update={"undo_faults": [fault]})
    groups = [Group(kind="sequence", members=[each]) for each in (_STEPS["ship"], step)]
    saga = SagaProgram(name="n1-a-0", groups=groups, ending="commit", pivot=_STEPS["ship"])
    provider = Provider(Scenario(name="n1", first=Program(shape="one saga", layout="single", sagas=[saga])))
    for action in events.split():
        if action == "approve":
            provider.decided[step.name] = len(provider.log)
            provider.unblocked.add(step.name)
        else:
            await provider.handle(ProviderCall(action=action, step=step.name, key="bill"))
    view = Mock(effects=[Mock(request={"step": step.name}, state=state)])
    assert has_refused_undo(provider, view) == is_cause


@pytest.mark.parametrize(
    ("change", "is_cause"),
    [
        ({}, True),
        ({"seconds": 59}, False),
        ({"error": "the lookup still finds the effect"}, False),
        ({"error": "the lookup failed: TypeError"}, False),
        ({"state": "undoing"}, False),
        ({"kind": "tool"}, False),
        ({"group": "sequence"}, False),
        ({"calls": "apply"}, False),
        ({"reported": "undoing"}, True),
        ({"reported": "undone"}, False),
    ],
)
async def test_slow_lookup_may_stop_the_block_only_if_a_remote_rollback_is_overdue(
    change: dict, is_cause: bool
) -> None:
    case = {"kind": "remote", "group": "savepoint", "calls": "apply remove", "state": "stuck", "seconds": 60}
    case |= {"error": "the lookup failed: TimeoutError: the lookup timed out after 20 s", "reported": "stuck"}
    case |= change
    step = Step(name="n1-a-0-2", kind=case["kind"])
    groups = [Group(kind="sequence", members=[_STEPS["ship"]]), Group(kind=case["group"], members=[step])]
    saga = SagaProgram(name="n1-a-0", groups=groups, ending="commit", pivot=_STEPS["ship"])
    provider = Provider(Scenario(name="n1", first=Program(shape="one saga", layout="single", sagas=[saga])))
    for action in case["calls"].split():
        await provider.handle(ProviderCall(action=action, step=step.name, key="book"))
    changes = {
        0: {"state": "undoing"},
        58: {"error": case["error"]},
        case["seconds"]: {"state": case["state"]},
        120: {"state": "undone", "error": None},
    }
    journal = [
        Mock(at=datetime.fromtimestamp(at, UTC), body={"key": "run/book#1", "effect": effect})
        for at, effect in changes.items()
    ]
    row = Mock(key="run/book#1", request={"step": step.name})
    view = Mock(
        effects=[row], journal=journal, report={"steps": [{"step": "book#1", "state": case["reported"]}]}
    )
    assert has_unverified_rollback(provider, saga, view) == is_cause


_FENCED = "{} was not started: the effect is fenced: it is being settled or undone (state: {})"


@pytest.mark.parametrize(
    ("error", "is_approved", "is_cause"),
    [
        (_FENCED.format("bill#1", "undoing"), True, True),
        (_FENCED.format("bill#1", "stuck"), True, True),
        (_FENCED.format("bill#1", "undoing"), False, False),
        (_FENCED.format("bill#1", "undone"), True, False),
        (_FENCED.format("bill#1", "applied"), True, False),
        (_FENCED.format("bill#2", "undoing"), True, False),
        ("bill#1 could not be undone (state: stuck)", True, False),
        (None, True, False),
    ],
)
def test_reset_may_stop_the_block_only_at_an_approved_step_whose_undo_is_unfinished(
    error: str | None, is_approved: bool, is_cause: bool
) -> None:
    name = _STEPS["bill"].name
    provider = Mock(unblocked={name} if is_approved else set())
    view = Mock(effects=[Mock(key="run/bill#1", request={"step": name})], report=error and {"error": error})
    assert has_met_unfinished_undo(provider, view) == is_cause
