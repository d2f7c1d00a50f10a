"""The generator draws every value of every dimension."""

import itertools
from collections.abc import Callable, Iterable
from typing import get_args

import pytest

from tests.system.model.dimensions import scenarios
from tests.system.model.dimensions.generator import DEFAULT_SEED, SHORT_RUN_SAGAS, SOAK_SAGAS, draw_run
from tests.system.model.dimensions.scenarios import Group, Scenario


def _get_groups(scenario: Scenario) -> list[Group]:
    return [group for saga in scenario.sagas for group in saga.groups]


_QUEUES = (None, scenarios.OTHER_REGION_QUEUE)
DIMENSIONS: dict[str, tuple[tuple[object, ...], Callable[[Scenario], Iterable[object]]]] = {
    "step": (get_args(scenarios.StepKind), lambda s: (step.kind for step in s.steps.values())),
    "fault": ((None, *get_args(scenarios.CallFault)), lambda s: (step.fault for step in s.steps.values())),
    "undo fault": (
        (None, *get_args(scenarios.UndoFault)),
        lambda s: (step.undo_fault for step in s.steps.values()),
    ),
    "step queue": (_QUEUES, lambda s: (step.queue for step in s.steps.values())),
    "child queue": (_QUEUES, lambda s: (group.queue for group in _get_groups(s))),
    "group": (get_args(scenarios.Grouping), lambda s: (group.kind for group in _get_groups(s))),
    "continue-as-new": ((False, True), lambda s: (group.continues_as_new for group in _get_groups(s))),
    "ending": (get_args(scenarios.Ending), lambda s: (saga.ending for saga in s.sagas)),
    "final commit": ((False, True), lambda s: (saga.is_final for saga in s.sagas)),
    "shape": (get_args(scenarios.Shape), lambda s: [s.first.shape]),
    "layout": (get_args(scenarios.Layout), lambda s: [s.first.layout]),
    "neighbour": ((None, *get_args(scenarios.Neighbour)), lambda s: [s.neighbour]),
    "locking": ((None, *get_args(scenarios.Locking)), lambda s: [s.locking]),
    "interruption": ((None, *get_args(scenarios.Interruption)), lambda s: [s.interruption]),
    "operator undo": ((False, True), lambda s: [s.has_operator_undo]),
    "outage": ((None, *get_args(scenarios.Outage)), lambda s: [s.outage]),
}


@pytest.mark.parametrize("dimension", DIMENSIONS)
def test_short_run_draws_every_value(dimension: str) -> None:
    """Even the run in CI leaves no value out."""
    values, read = DIMENSIONS[dimension]
    assert {value for scenario in draw_run(DEFAULT_SEED, SHORT_RUN_SAGAS) for value in read(scenario)} == set(
        values
    )


def test_long_run_draws_every_pair() -> None:
    """Any two values of the independent dimensions occur together."""
    drawn = draw_run(DEFAULT_SEED, SOAK_SAGAS)
    names = ("shape", "layout", "neighbour", "interruption", "fault", "undo fault", "operator undo")
    for (left, read_left), (right, read_right) in itertools.combinations(
        [DIMENSIONS[name] for name in names], 2
    ):
        pairs = {pair for each in drawn for pair in itertools.product(read_left(each), read_right(each))}
        assert pairs == set(itertools.product(left, right))


def test_scenario_can_be_drawn_alone() -> None:
    """A scenario's name gives its seed."""
    scenario = draw_run(DEFAULT_SEED, SHORT_RUN_SAGAS)[-1]
    [alone] = draw_run(int(scenario.name[1:]), 1)
    assert (alone.sagas, alone.interruption) == (scenario.sagas, scenario.interruption)
