"""The generator draws every value of every dimension."""

import itertools
from collections.abc import Callable, Iterable, Iterator
from typing import get_args

import pytest

from tests.system.model import scenarios
from tests.system.model.generator import DEFAULT_SEED, SHORT_RUN_SAGAS, SOAK_SAGAS, draw_run
from tests.system.model.scenarios import Group, Scenario, Step


def _walk(members: Iterable[Step | Group], parent: str = "") -> Iterator[tuple[str, Group]]:
    for member in members:
        if isinstance(member, Group):
            yield parent, member
            yield from _walk(member.members, member.kind)


def _get_nesting(scenario: Scenario) -> list[tuple[str, Group]]:
    return [pair for saga in scenario.sagas for pair in _walk(saga.groups)]


def _get_groups(scenario: Scenario) -> list[Group]:
    return [group for _, group in _get_nesting(scenario)]


def _read_steps(field: str) -> Callable[[Scenario], Iterable[object]]:
    return lambda scenario: (getattr(step, field) for step in scenario.steps.values())


def _read_faults(field: str) -> Callable[[Scenario], Iterable[object]]:
    return lambda scenario: (
        fault for step in scenario.steps.values() for fault in getattr(step, field) or [None]
    )


_QUEUES = (None, scenarios.OTHER_REGION_QUEUE)
DIMENSIONS: dict[str, tuple[tuple[object, ...], Callable[[Scenario], Iterable[object]]]] = {
    "step": (get_args(scenarios.StepKind), _read_steps("kind")),
    "fault": ((None, *get_args(scenarios.CallFault)), _read_faults("faults")),
    "undo fault": ((None, *get_args(scenarios.UndoFault)), _read_faults("undo_faults")),
    "lookup fault": ((None, *get_args(scenarios.LookupFault)), _read_faults("lookup_faults")),
    "faults in a row": ((0, 1, 2, 3), lambda s: (len(step.faults) for step in s.steps.values())),
    "existing item": ((None, *get_args(scenarios.Existing)), _read_steps("existing")),
    "stolen item": ((False, True), _read_steps("is_stolen")),
    "caught failure": ((False, True), _read_steps("is_caught")),
    "step timeout": ((None, 1), _read_steps("timeout")),
    "quick switched off": ((False, True), _read_steps("can_be_quick")),
    "local call": ((False, True), _read_steps("is_local")),
    "provider": (
        tuple({None, *get_args(scenarios.ProviderKind)} - {*scenarios.BUSINESS_KEY_PROVIDERS}),
        _read_steps("provider"),
    ),
    "failure halfway": ((False, True), _read_steps("fails_halfway")),
    "changed account": ((False, True), _read_steps("changes_account")),
    "parallel undo": ((False, True), lambda s: (saga.parallel_undo for saga in s.sagas)),
    "step queue": (_QUEUES, _read_steps("queue")),
    "parent of a child": (
        ("", "child", "task group", "alternative", "rejected alternative"),
        lambda s: (parent for parent, group in _get_nesting(s) if group.kind == "child"),
    ),
    "child queue": (_QUEUES, lambda s: (group.queue for group in _get_groups(s))),
    "group": (get_args(scenarios.Grouping), lambda s: (group.kind for group in _get_groups(s))),
    "own undo": (
        (None, *get_args(scenarios.OwnUndo)),
        lambda s: (group.own_undo for group in _get_groups(s)),
    ),
    "continue-as-new": ((False, True), lambda s: (group.continues_as_new for group in _get_groups(s))),
    "ending": (get_args(scenarios.Ending), lambda s: (saga.ending for saga in s.sagas)),
    "final commit": ((False, True), lambda s: (saga.is_final for saga in s.sagas)),
    "shape": (get_args(scenarios.Shape), lambda s: [s.first.shape]),
    "layout": (get_args(scenarios.Layout), lambda s: [s.first.layout]),
    "neighbour": ((None, *get_args(scenarios.Neighbour)), lambda s: [s.neighbour]),
    "locking": ((None, *get_args(scenarios.Locking)), lambda s: [s.locking]),
    "interruption": ((None, *get_args(scenarios.Interruption)), lambda s: [s.interruption]),
    "timing": (get_args(scenarios.Timing), lambda s: [s.timing]),
    "late reset": ((None, *get_args(scenarios.LateReset)), lambda s: [s.late_reset]),
    "workflow ID": (scenarios.ID_SUFFIXES, lambda s: [s.id_suffix]),
    "operator": ((False, True), lambda s: [bool(s.decisions)]),
    "operator undo": ((False, True), lambda s: [s.has_operator_undo]),
    "outage": ((None, *get_args(scenarios.Outage)), lambda s: [s.outage]),
    "pivot": ((False, True), lambda s: [bool(s.sagas[0].pivot)]),
    "reopened step": ((False, True), _read_steps("is_reopened")),
}


@pytest.mark.parametrize("dimension", DIMENSIONS)
def test_short_run_draws_every_value(dimension: str) -> None:
    """Even the run in CI leaves no value out."""
    values, read = DIMENSIONS[dimension]
    assert {value for scenario in draw_run(DEFAULT_SEED, SHORT_RUN_SAGAS) for value in read(scenario)} == set(
        values
    )


_PAIRED_WITHOUT_OPERATOR = {
    **{
        name: DIMENSIONS[name][0]
        for name in ("shape", "layout", "neighbour", "interruption", "operator undo", "parallel undo")
    },
    "fault": (None, *get_args(scenarios.NetworkFault)),
    "undo fault": (None, *get_args(scenarios.NetworkUndoFault)),
}
_PAIRED_WITH_OPERATOR = {
    name: DIMENSIONS[name][0]
    for name in (
        "layout",
        "interruption",
        "timing",
        "late reset",
        "lookup fault",
        "existing item",
        "workflow ID",
    )
}


_NEVER_PAIRED = {
    ("plan", "timeout"),
    ("plan", "rollback"),
    ("timeout", "after close"),
    ("timeout", "after recovery"),
}


@pytest.fixture(scope="module")
def long_run() -> list[Scenario]:
    return draw_run(DEFAULT_SEED, SOAK_SAGAS)


@pytest.mark.soak
@pytest.mark.parametrize("has_operator", [False, True])
def test_long_run_draws_every_pair(has_operator: bool, long_run: list[Scenario]) -> None:
    """Any two values of the independent dimensions occur together."""
    drawn = [each for each in long_run if bool(each.decisions) == has_operator]
    paired = _PAIRED_WITH_OPERATOR if has_operator else _PAIRED_WITHOUT_OPERATOR
    for left, right in itertools.combinations(paired, 2):
        read_left, read_right = DIMENSIONS[left][1], DIMENSIONS[right][1]
        pairs = {pair for each in drawn for pair in itertools.product(read_left(each), read_right(each))}
        assert set(itertools.product(paired[left], paired[right])) - pairs <= _NEVER_PAIRED


def test_long_run_interrupts_all_work_after_each_commit(long_run: list[Scenario]) -> None:
    """Every interruption meets every call and wait, in the block and after it, after each kind of commit."""
    drawn = {
        (scenario.interruption, work.kind, work in saga.after_commit, saga.is_final, bool(saga.key))
        for scenario in long_run
        for saga in scenario.sagas
        for work in saga.later_work
        if work.name == scenario.at_work
    }
    interruptions = set(get_args(scenarios.Interruption)) - {"signal"}
    kinds = {"activity", "child", "read-only activity", "timer", "wait", "failing activity"}
    assert {each[:2] for each in drawn} == set(itertools.product(interruptions, kinds))
    commits = [(False, False), (True, False), (True, True)]
    assert {(each[0], each[2], each[3:]) for each in drawn} == set(
        itertools.product(interruptions, (False, True), commits)
    )
    assert {work.kind for each in long_run for work in each.work.values()} == set(
        get_args(scenarios.WorkKind)
    )


def test_long_run_repeats_each_business_key_by_restart_and_by_retry(long_run: list[Scenario]) -> None:
    """The short run has no such scenario, so `test_wrongful_undos.py` has fixed ones."""
    drawn = {
        (step.provider, each.is_retried) for each in long_run for step in each.steps.values() if step.repeats
    }
    assert drawn == set(itertools.product(scenarios.BUSINESS_KEY_PROVIDERS, (False, True)))


def test_scenario_drawn_alone_is_the_same() -> None:
    """A scenario's name gives its seed."""
    for scenario in draw_run(DEFAULT_SEED, SHORT_RUN_SAGAS)[-4:]:
        [alone] = (each for each in draw_run(int(scenario.name[1:]), 1) if each.name == scenario.name)
        assert (alone.sagas, alone.interruption) == (scenario.sagas, scenario.interruption)
