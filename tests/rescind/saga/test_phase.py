"""The table of a saga's phases, without a workflow."""

import pytest

from rescind._core.saga._phase import PHASE_TRANSITIONS, Event, Phase, SagaProgress

PREDICATES = ("is_ending", "is_closed", "is_unwinding", "has_ended", "is_sealed")
MEANINGS = {
    Phase.OPEN: set(),
    Phase.PREPARING_SEAL: {"is_ending"},
    Phase.SEALING: {"is_ending", "is_closed"},
    Phase.SEALED: {"is_ending", "is_closed", "has_ended", "is_sealed"},
    Phase.COMPLETED_AS_CHILD: {"is_ending", "has_ended", "is_sealed"},
    Phase.PREPARING_UNWIND: {"is_ending", "is_closed"},
    Phase.UNWINDING: {"is_ending", "is_closed", "is_unwinding"},
    Phase.UNWOUND: {"is_ending", "is_closed", "is_unwinding", "has_ended"},
    Phase.STOPPING: {"is_ending", "is_closed"},
    Phase.STOPPED: {"is_ending", "is_closed", "has_ended"},
    Phase.LOST_WHILE_OPEN: {"is_ending", "has_ended"},
    Phase.LOST_WHILE_CLOSED: {"is_ending", "is_closed", "has_ended"},
}
TRANSITIONS = [(event, *pair) for event, targets in PHASE_TRANSITIONS.items() for pair in targets.items()]


def progress_in(phase):
    progress = SagaProgress()
    progress.phase = phase
    return progress


def describe(progress):
    return {name for name in PREDICATES if getattr(progress, name)}


def test_each_phase_keeps_the_predicates_by_which_workflows_choose_commands():
    assert {phase: describe(progress_in(phase)) for phase in Phase} == MEANINGS


def test_saga_can_end_in_every_phase():
    """`END` occurs in a `finally`, and tasks would wait forever without it."""
    assert all(progress_in(PHASE_TRANSITIONS[Event.END][phase]).has_ended for phase in Phase)


def test_closed_saga_never_reopens_and_only_a_seal_is_taken_back():
    for event, source, target in TRANSITIONS:
        lost = MEANINGS[source] - MEANINGS[target]
        assert not lost & {"is_ending", "is_closed"}
        if lost & {"has_ended", "is_sealed"}:
            assert (event, "is_sealed" in lost) == (Event.PREPARE_UNWIND, True)


def test_saga_that_is_being_undone_cannot_be_sealed():
    progress = SagaProgress()
    progress.prepare_unwind()
    with pytest.raises(RuntimeError):
        progress.finish_seal()
    assert progress.phase is Phase.PREPARING_UNWIND


@pytest.mark.parametrize("phase", [Phase.OPEN, Phase.COMPLETED_AS_CHILD, Phase.LOST_WHILE_OPEN])
def test_late_undo_of_a_child_saga_keeps_its_phase(phase):
    progress = progress_in(phase)
    progress.prepare_late_undo()
    assert describe(progress) == MEANINGS[phase] | {"is_closed"}
    progress.begin_unwind()
    assert describe(progress) == MEANINGS[phase] | {"is_closed", "is_unwinding"}
