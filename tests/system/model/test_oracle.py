"""The oracle rejects each kind of wrong external state, and accepts the nearest correct one."""

from types import SimpleNamespace

import pytest
from temporalio.exceptions import ActivityError, ApplicationError, RetryState

from rescind.reconciliation import Alert, Question, Severity
from tests.support.exemptions import Exemption, count_exemptions
from tests.system.model.driver import Driver
from tests.system.model.oracle import Observation, Rule, find_violations, is_original_error
from tests.system.model.provider import (
    LATE_SECONDS,
    OUTSIDE_WRITER,
    Effect,
    Provider,
    ProviderCall,
    is_about_failover,
)
from tests.system.model.scenarios import (
    Group,
    Interruption,
    Outcome,
    Program,
    ProviderKind,
    SagaProgram,
    Scenario,
    Step,
    Work,
    WorkKind,
    classify_failure,
)


def _build_program(saga: str, *steps: Step) -> Program:
    groups = [Group(kind="sequence", members=[*steps])]
    return Program(
        shape="one saga", layout="single", sagas=[SagaProgram(name=saga, groups=groups, ending="commit")]
    )


def _build_notice(saga: str, number: int, text: str, key: str = "calls") -> Alert:
    finding = Question(key=key, what=text, world="", to_do="")
    return Alert(
        key=str(number), number=1, severity=Severity.LOW, reference=saga, saga=saga, questions=[finding]
    )


async def _play(provider: Provider, event: str) -> None:
    match event.split():
        case ["alert", step]:
            provider.alerts["a"] = {step}
        case ["notice", saga, *names]:
            provider.receive_alert(_build_notice(saga, len(provider.log), " ".join(names)))
        case ["kept", saga]:
            provider.receive_alert(_build_notice(saga, len(provider.log), "", "kept-commit"))
        case ["missing", saga]:
            key = "missing-effect/create with error values#1"
            provider.receive_alert(_build_notice(saga, len(provider.log), "", key))
        case ["reopen", step]:
            provider.left_to_operator.add(step)
        case ["reset", saga]:
            provider.sealed_before_reset.add(saga)
        case ["operator", saga]:
            provider.operator_undos[saga] = provider.append_log(event)
        case ["pay", step]:
            await provider.handle(ProviderCall(action="apply", step=step, key="a-1", deduplicate=True))
        case ["database", "failover"]:
            provider.append_log(event)
        case ["waive", step]:
            provider.waived.add(step)
        case ["steal", step]:
            provider.stolen.add(step)
            provider.foreign[step] = "conflicting"
        case ["destroy", step]:
            del provider.foreign[step]
        case [action, step, *store]:
            await provider.handle(ProviderCall(action=action, step=step, key=step, store="".join(store)))


async def _judge(scenario: Scenario, events: str, outcomes: dict[str, Outcome]) -> set[Rule]:
    """Play events of the form `ACTION STEP [STORE]`. The outcomes arrive at `result`, or else last."""
    provider, result_at = Provider(scenario, saga_ids={saga: saga for saga in outcomes}), 100
    for event in filter(None, events.split(", ")):
        if event == "result":
            result_at = provider.append_log(event)
        else:
            await _play(provider, event)
    observations = {saga: Observation(outcome, result_at) for saga, outcome in outcomes.items()}
    return {violation.rule for violation in find_violations(provider, observations)}


@pytest.mark.parametrize(
    ("events", "outcome", "rule"),
    [
        ("apply a-1, apply a-2", "committed", None),
        ("apply a-1, apply a-2, apply a-2", "committed", Rule.DUPLICATE),
        ("apply a-1, apply a-2, result, remove a-1", "committed", Rule.LOST_WORK),
        ("apply a-1, remove a-1", "undone", None),
        ("apply a-1, result, remove a-1", "undone", Rule.FALSE_CLEAN),
        ("apply a-1 east, remove a-1 west", "undone", Rule.FALSE_CLEAN),
        ("apply a-2, alert a-2", "undone", Rule.FALSE_CLEAN),
        ("apply a-2, alert a-2", "incomplete", None),
        ("apply a-2, alert a-1", "incomplete", Rule.STALL),
        ("apply a-1, alert a-1", "incomplete", Rule.STALL),
        ("apply a-1, result, remove a-1", "abandoned", None),
        ("apply a-1, apply a-2", "abandoned", Rule.STALL),
        ("apply a-1, apply a-2", "unknown", None),
        ("apply a-1", "unknown", Rule.STALL),
    ],
)
async def test_oracle_for_one_saga_names_the_broken_rule(
    events: str, outcome: Outcome, rule: Rule | None
) -> None:
    """An effect may remain only if its compensation is rejected, as for `a-2`, and an alert names it."""
    steps = Step(name="a-1", kind="tool"), Step(name="a-2", kind="tool", undo_faults=["error"])
    scenario = Scenario(name="n", first=_build_program("a", *steps))
    assert await _judge(scenario, events, {"a": outcome}) == {rule} - {None}


@pytest.mark.parametrize(
    ("events", "outcome", "rule"),
    [
        ("apply a-1, remove a-1, apply b-1", "committed", None),
        ("apply a-1, apply b-1, remove a-1", "committed", Rule.NOT_ISOLATED),
        ("apply a-1, remove a-1", "undone", Rule.WRONG_OUTCOME),
    ],
)
async def test_oracle_for_a_restart_names_the_broken_rule(
    events: str, outcome: Outcome, rule: Rule | None
) -> None:
    """A healthy restart must wait for its predecessor's undo, and then commit."""
    first, second = (_build_program(saga, Step(name=f"{saga}-1", kind="tool")) for saga in "ab")
    scenario = Scenario(name="n", first=first, second=second, neighbour="restart", interruption="terminate")
    assert await _judge(scenario, events, {"a": "abandoned", "b": outcome}) == {rule} - {None}


@pytest.mark.parametrize(
    ("events", "is_excused"),
    [
        ("read a-1, database failover", True),
        ("read a-1", False),
        ("database failover", False),
        ("read a-1, result, database failover", False),
        ("read a-1, read b-1, database failover", False),
    ],
)
async def test_oracle_lets_a_failover_fail_only_a_waiter_that_never_ran(
    events: str, is_excused: bool
) -> None:
    first, second = (_build_program(saga, Step(name=f"{saga}-1", kind="set_locked")) for saga in "ab")
    scenario = Scenario(name="n", first=first, second=second, neighbour="concurrent saga", locking="step")
    rules = await _judge(scenario, events, {"a": "unknown", "b": "undone"})
    assert (Rule.WRONG_OUTCOME not in rules) is is_excused


@pytest.mark.parametrize(
    ("events", "outcome", "rule"),
    [
        ("apply a-1, waive a-1", "incomplete", None),
        ("apply a-1, alert a-1", "incomplete", Rule.STALL),
        ("apply a-1, waive a-1", "undone", Rule.FALSE_CLEAN),
        ("apply a-1", "committed", None),
        ("apply a-1, destroy a-2", "committed", Rule.LOST_WORK),
        ("steal a-1", "incomplete", None),
        ("steal a-1, destroy a-1", "incomplete", Rule.LOST_WORK),
    ],
)
async def test_oracle_with_an_operator_names_the_broken_rule(
    events: str, outcome: Outcome, rule: Rule | None
) -> None:
    """Only a waived effect may remain, and other parties keep their items."""
    steps = Step(name="a-1", kind="irreversible"), Step(name="a-2", kind="checked", existing="as requested")
    scenario = Scenario(name="n", first=_build_program("a", *steps), decisions=[0])
    assert await _judge(scenario, events, {"a": outcome}) == {rule} - {None}


@pytest.mark.parametrize(
    ("step", "events", "outcome", "rule"),
    [
        ({"provider": "several writes", "fails_halfway": True}, "apply a-1", "committed", Rule.LOST_WORK),
        ({"provider": "several writes", "fails_halfway": True}, "apply a-1, apply a-1", "committed", None),
        ({"provider": "get or create", "existing": "as requested"}, "apply a-1", "abandoned", None),
        (
            {"provider": "get or create", "existing": "as requested"},
            "remove a-1",
            "abandoned",
            Rule.LOST_WORK,
        ),
        ({"provider": "counter"}, "apply a-1, remove a-1, remove a-1", "abandoned", None),
        ({"provider": "counter"}, "remove a-1", "abandoned", Rule.DUPLICATE),
        (
            {"provider": "other account", "changes_account": True},
            "apply a-1, remove a-1",
            "undone",
            Rule.FALSE_CLEAN,
        ),
    ],
)
async def test_oracle_for_an_ordinary_provider_names_the_broken_rule(
    step: dict[str, object], events: str, outcome: Outcome, rule: Rule | None
) -> None:
    """Each provider shows the damage of the mistake that it invites."""
    program = _build_program("a", Step.model_validate({"name": "a-1", "kind": "undoable"} | step))
    scenario = Scenario(name="n", first=program, interruption="terminate")
    assert await _judge(scenario, events, {"a": outcome}) == {rule} - {None}


@pytest.mark.parametrize(
    ("removals", "rule"),
    [
        ("remove a-3, remove a-2, remove a-1", None),
        ("remove a-2, remove a-3, remove a-1", None),
        ("remove a-3, remove a-1, remove a-2", Rule.WRONG_ORDER),
        ("remove a-3, remove a-1, alert a-2, remove a-2", None),
    ],
)
async def test_oracle_for_a_parallel_undo_names_the_broken_rule(removals: str, rule: Rule | None) -> None:
    """Only concurrent or escalated steps may be undone out of order."""
    first, *concurrent = (Step(name=f"a-{number}", kind="tool") for number in (1, 2, 3))
    program = _build_program("a", first)
    program.sagas[0].groups.append(Group(kind="concurrent", members=[*concurrent]))
    scenario = Scenario(name="n", first=program, interruption="terminate")
    events = f"apply a-1, apply a-2, apply a-3, {removals}"
    assert await _judge(scenario, events, {"a": "abandoned"}) == {rule} - {None}


@pytest.mark.parametrize(
    ("is_final", "interruption", "events", "outcome", "rules"),
    [
        (True, "terminate", "work a-w1", "unknown", set()),
        (True, "terminate", "remove a-1", "unknown", set()),
        (True, "terminate", "work a-w1, remove a-1", "unknown", {Rule.WRONGFUL_UNDO, Rule.LOST_WORK}),
        (True, "terminate", "work a-w1", "abandoned", {Rule.WRONG_OUTCOME}),
        (True, "cancel", "work a-w1, operator a, remove a-1", "undone", set()),
        (True, "cancel", "work a-w1, remove a-1, operator a", "undone", {Rule.WRONGFUL_UNDO}),
        (True, "terminate", "work a-w1, notice a ship_parcel", "unknown", {Rule.WRONG_ALERT}),
        (False, "terminate", "work a-w1, remove a-1", "abandoned", {Rule.UNREPORTED}),
        (False, "terminate", "work a-w1, remove a-1, notice a send_mail", "abandoned", {Rule.UNREPORTED}),
        (False, "terminate", "work a-w1, remove a-1, notice a ship_parcel", "abandoned", set()),
        (False, "terminate", "work a-w2, remove a-1", "abandoned", set()),
        (False, "terminate", "remove a-1, notice a check_stock", "abandoned", {Rule.WRONG_ALERT}),
        (False, "cancel", "remove a-1, notice a ship_parcel, notice a", "undone", {Rule.WRONG_ALERT}),
        (
            False,
            "cancel",
            "remove a-1, notice a ship_parcel, notice a ship_parcel+send_mail",
            "undone",
            set(),
        ),
        (False, "cancel", "remove a-1, notice a send_mail, notice a send_mail", "undone", {Rule.WRONG_ALERT}),
        (False, "rollback", "remove a-1, work a-w1", "undone", {Rule.UNREPORTED}),
        (False, "signal", "work a-w1, remove a-1", "undone", set()),
        (False, "signal", "work a-w1, remove a-1, notice a ship_parcel", "undone", {Rule.WRONG_ALERT}),
        (False, "reset", "reset a", "committed", set()),
        (False, "reset", "remove a-1", "unknown", set()),
        (False, "reset", "reset a, remove a-1", "unknown", {Rule.WRONGFUL_UNDO}),
    ],
)
async def test_oracle_for_work_after_a_commit_names_the_broken_rules(
    is_final: bool, interruption: Interruption, events: str, outcome: Outcome, rules: set[Rule]
) -> None:
    """A final commit holds. Others may roll a plain one back, but not silently past a call that changes something."""
    program = _build_program("a", Step(name="a-1", kind="tool"))
    [saga] = program.sagas
    saga.is_final = is_final
    saga.after_commit = [Work(name="a-w1", kind="activity"), Work(name="a-w2", kind="read-only activity")]
    scenario = Scenario(name="n", first=program, interruption=interruption, at_call=0)
    assert await _judge(scenario, f"apply a-1, {events}", {"a": outcome}) == rules


@pytest.mark.parametrize(
    ("faults", "events", "rules"),
    [(["error"], "missing a", set()), ([], "apply a-1, remove a-1, missing a", {Rule.WRONG_ALERT})],
)
async def test_notice_of_a_missing_effect_is_accepted_only_after_an_error_value(faults, events, rules):
    program = _build_program("a", Step(name="a-1", kind="undoable", provider="error values", faults=faults))
    program.sagas[0].ending = "failure"
    assert await _judge(Scenario(name="n", first=program), events, {"a": "undone"}) == rules


@pytest.mark.parametrize("outage", ["database failover", "database crash"])
def test_notice_of_lost_writes_is_accepted_only_after_a_failover(outage):
    provider = Provider(Scenario(name="n", first=_build_program("a", Step(name="a-1", kind="tool"))))
    provider.append_log(outage)
    notice = _build_notice("b", 1, "", "lost-writes#1")
    assert is_about_failover(notice, [provider]) == (outage == "database failover")


@pytest.mark.parametrize(
    ("provider", "events", "rule"),
    [
        ("keyless undo", "remove a-1", None),
        ("keyless undo", "remove a-1, remove a-1", Rule.UNDONE_TWICE),
        ("keyless undo, no lookup", "remove a-1, remove a-1", Rule.UNDONE_TWICE),
        ("keys", "remove a-1, remove a-1", None),
        ("keys", "reopen a-1, remove a-1", Rule.WRONGFUL_UNDO),
    ],
)
async def test_oracle_for_a_further_compensation_names_the_broken_rule(
    provider: ProviderKind, events: str, rule: Rule | None
) -> None:
    """A second refund is always wrong, and any refund is while an operator decides."""
    program = _build_program("a", Step(name="a-1", kind="undoable", provider=provider))
    scenario = Scenario(name="n", first=program, interruption="terminate")
    assert await _judge(scenario, f"apply a-1, {events}", {"a": "abandoned"}) == {rule} - {None}


@pytest.mark.parametrize(
    ("provider", "events", "outcome", "rules"),
    [
        ("business key, no lookup", "pay b-1", "committed", {Rule.UNREPORTED}),
        ("business key, no lookup", "pay b-1, notice a", "committed", {Rule.UNREPORTED, Rule.WRONG_ALERT}),
        ("business key, no lookup", "pay b-1", "undone", {Rule.WRONG_OUTCOME}),
        ("business key", "pay b-1", "undone", set()),
        ("business key", "pay b-1", "committed", {Rule.LOST_WORK, Rule.UNREPORTED}),
    ],
)
async def test_oracle_for_a_restart_on_a_refunded_payment_names_the_broken_rules(
    provider: ProviderKind, events: str, outcome: Outcome, rules: set[Rule]
) -> None:
    """Without a lookup the restart commits and gets an alert. With one, it fails."""
    first, second = (
        _build_program(saga, Step(name=f"{saga}-1", kind="undoable", provider=provider)) for saga in "ab"
    )
    scenario = Scenario(name="n", first=first, second=second, neighbour="restart", interruption="terminate")
    outcomes: dict[str, Outcome] = {"a": "abandoned", "b": outcome}
    assert await _judge(scenario, f"pay a-1, remove a-1, {events}", outcomes) == rules


@pytest.mark.parametrize(
    ("last", "events", "rule"),
    [
        ("rollback", "kept a", None),
        ("rollback", "", Rule.UNREPORTED),
        ("rollback", "kept a, kept a", Rule.WRONG_ALERT),
        ("error", "kept a", Rule.WRONG_ALERT),
    ],
)
async def test_oracle_requires_one_alert_for_a_rollback_after_a_final_commit(
    last: WorkKind, events: str, rule: Rule | None
) -> None:
    program = _build_program("a", Step(name="a-1", kind="tool"))
    [saga] = program.sagas
    saga.is_final, saga.after_commit = (
        True,
        [Work(name="a-w1", kind="activity"), Work(name="a-w2", kind=last)],
    )
    found = await _judge(
        Scenario(name="n", first=program), f"apply a-1, work a-w1, {events}", {"a": "committed"}
    )
    assert found == {rule} - {None}


@pytest.mark.parametrize(
    ("fields", "layout", "ending", "expected"),
    [
        ({"provider": "pending, no keys", "is_local": True}, "single", "commit", ["Unproven"]),
        ({"provider": "pending, no keys", "is_local": True}, "split", "commit", []),
        ({"provider": "pending, no keys"}, "single", "commit", []),
        ({"provider": "pending", "is_local": True, "pending_reads": 9}, "single", "commit", ["TimeoutError"]),
        ({"provider": "pending", "is_local": True}, "single", "commit", []),
        ({"faults": ["error"], "is_local": True}, "single", "commit", ["Refused"]),
        ({"faults": ["error"]}, "single", "commit", []),
        ({"provider": "error values", "faults": ["error"]}, "single", "commit", ["ErrorValue"]),
        ({"provider": "error values"}, "single", "commit", []),
        ({}, "single", "failure", [None]),
        ({"kind": "tool"}, "single", "failure", []),
    ],
)
def test_workflow_fails_only_with_an_error_that_its_scenario_explains(fields, layout, ending, expected):
    program = _build_program("a", Step(**{"name": "a-0", "kind": "undoable", **fields}))
    program.layout, program.sagas[0].ending = layout, ending
    scenario = Scenario(name="n1", first=program)
    types = [None, "ErrorValue", "Refused", "TimeoutError", "Unproven", "KeyError", "SagaTakenOver"]
    accepted = [each for each in types if is_original_error(scenario, ApplicationError("planned", type=each))]
    assert accepted == expected


@pytest.mark.parametrize("faults", [[], ["late call"]])
@pytest.mark.parametrize(
    ("is_abandoned", "held_for", "effects"), [(True, 0.5, 1), (True, 2, 0), (False, 2, 1), (False, 8, 0)]
)
async def test_held_request_takes_effect_only_within_the_declared_delay(
    monkeypatch, faults, is_abandoned, held_for, effects
):
    clock = SimpleNamespace(now=0, time=lambda: clock.now, strftime=str)
    monkeypatch.setattr("tests.system.model.provider.time", clock)
    call = ProviderCall(action="apply", step="a-0", deadline=7)

    async def hold():
        if is_abandoned:
            await provider.handle(call.model_copy(update={"action": "abandon"}))
        clock.now = held_for

    program = _build_program("a", Step(name="a-0", kind="tool", faults=faults))
    provider = Provider(Scenario(name="n1", first=program), hold)
    await provider.handle(call)
    clock.now = max(held_for, LATE_SECONDS) if is_abandoned else held_for + LATE_SECONDS
    provider.apply_late_calls()
    assert (len(provider.effects), provider.has_late_calls) == (effects, False)


_OVERLAP = "read b-0 y, apply a-0 y, apply b-0 y"
_OVERWRITE = f"{_OVERLAP}, remove a-0 initial"


@pytest.mark.parametrize(
    ("calls", "state", "expected"),
    [
        (_OVERWRITE, "stuck", {Exemption.OVERWRITTEN}),
        (
            "read b-0 y, apply a-0 y, apply a-1 x, read b-0 y, apply b-0 y, remove a-1 y, remove a-0 initial",
            "stuck",
            {Exemption.OVERWRITTEN},
        ),
        (f"{_OVERLAP}, remove a-0 y", "stuck", set()),
        (_OVERWRITE, "committed", {Rule.LOST_WORK}),
        (_OVERWRITE, "waived", {Rule.LOST_WORK}),
        (_OVERWRITE, "no alert", {Rule.STALL}),
        ("apply a-0 y, read b-0 y, apply b-0 y, remove a-0 initial", "stuck", {Rule.LOST_WORK}),
        (f"{_OVERLAP}, remove a-0 x", "stuck", {Rule.LOST_WORK}),
        # The calls a-0 and b-0 overlap, but it is the undo of an earlier or a later call that removes the value.
        (f"apply a-1 x, {_OVERLAP}, remove a-0 y, remove a-1 initial", "stuck", {Rule.LOST_WORK}),
        (f"{_OVERLAP}, apply a-1 x, remove a-1 z, remove a-0 initial", "stuck", {Rule.LOST_WORK}),
    ],
)
async def test_undo_may_overwrite_only_an_overlapping_write_that_is_stuck(calls, state, expected):
    """Each call has the form `ACTION STEP VALUE`, and `state` is that of b-0."""
    steps = [Step(name=name, kind="set", value="y") for name in ("a-0", "a-1", "b-0")]
    first, second = _build_program("a", *steps[:2]), _build_program("b", steps[2])
    provider = Provider(Scenario(name="n1", first=first, second=second))
    provider.effects.append(Effect(ProviderCall(action="apply", step=OUTSIDE_WRITER, value="initial"), 0))
    for action, step, value in map(str.split, calls.split(", ")):
        await provider.handle(
            ProviderCall(action=action, step=step, key=step, value=value, expected=provider.record)
        )
    provider.alerts["b"] = set() if state == "no alert" else {"b-0"}
    provider.waived = {"b-0"} if state == "waived" else set()
    outcome = "committed" if state == "committed" else "incomplete"
    with count_exemptions(None) as excused:
        violations = find_violations(provider, {"a": Observation("undone", 9), "b": Observation(outcome, 9)})
    rules = {each.rule for each in violations} & {Rule.LOST_WORK, Rule.STALL}
    assert rules | {exemption for exemption, _ in excused} == expected


@pytest.mark.parametrize(
    ("kind", "state", "outcome"),
    [
        ("SagaTakenOver", RetryState.TIMEOUT, "out of time"),
        ("SagaTakenOver", RetryState.NON_RETRYABLE_FAILURE, "taken over"),
        ("SagaUndone", RetryState.TIMEOUT, "undone"),
    ],
)
def test_only_a_takeover_whose_retries_timed_out_is_out_of_time(kind, state, outcome) -> None:
    error = ApplicationError("failed", type=kind)
    error.__cause__ = ActivityError(
        "Activity task failed",
        scheduled_event_id=1,
        started_event_id=2,
        identity="worker",
        activity_type="rescind.open_unwind",
        activity_id="unwind",
        retry_state=state,
    )
    assert classify_failure(error) == outcome


@pytest.mark.parametrize(
    ("interruption", "saga", "is_retried", "outcome"),
    [
        ("timeout", "a", False, "abandoned"),
        ("timeout", "b", True, "abandoned"),
        ("timeout", "b", False, "undone"),
        (None, "a", False, "undone"),
    ],
)
def test_only_a_workflow_with_a_timeout_may_leave_its_rollback_to_the_sweeper(
    interruption, saga, is_retried, outcome
) -> None:
    scenario = Scenario(
        name="n",
        first=_build_program("a", Step(name="a-0", kind="tool")),
        second=_build_program("b", Step(name="b-0", kind="tool")),
        neighbour="restart",
        interruption=interruption,
        is_retried=is_retried,
    )
    driver = Driver(SimpleNamespace(get_workflow_handle=str), scenario, servers=None)
    with count_exemptions(None) as excused:
        driver._observe({saga: "out of time"})
    assert driver.observations[saga].outcome == outcome
    assert excused == ({(Exemption.EARLY_TIMEOUT, "n")} if outcome == "abandoned" else set())
