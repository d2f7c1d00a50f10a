"""The vendors keep their manual, and what goes wrong in a run is what its name says."""

import pytest

from benchmarks.undo.faults import (
    IN_DOUBT_FAULTS,
    STOP_FAULTS,
    DropConnection,
    Fault,
    FaultInjector,
    Scenario,
)
from benchmarks.undo.scoring import ReportedOutcome, Verdict, score_run
from benchmarks.undo.steps import InvalidTaskError, load_capabilities, load_tasks
from benchmarks.undo.vendor_state import Request, VendorError, VendorState

TASKS = load_tasks()


def test_all_tasks():
    """There are sixty, and together they use all that the vendors offer."""
    assert len(TASKS) == 60
    assert {step.where for task in TASKS for step in task.steps} == load_capabilities().keys()


@pytest.mark.parametrize(
    ("lines", "why"),
    [
        ("- make mail/messages to=ada", "has 1 steps"),
        (
            "- make mail/letters to=ada\n- make mail/messages to=ada",
            "no vendor offers 'make mail/letters to=ada'",
        ),
        ("- change mail/messages/1 to=ada\n- make mail/messages to=ada", "no vendor offers"),
        ("- make mail/messages to=ada\n- make mail/messages to=ada", "duplicate steps"),
        ("- change crm/customers level=gold\n- make mail/messages to=ada", "no such record"),
        ("- send a mail\n- make mail/messages to=ada", "'send a mail' is not a valid step"),
        ("- 7", "a name with a list of steps"),
        ("", "a name with a list of steps"),
        ("- [", "a name with a list of steps"),
        ("- change crm/customers/zoe level=gold\n- make mail/messages to=ada", "no such record"),
        ("- change crm/customers/ada level=gold\n- change crm/customers/ada phone=1", "write them as one"),
    ],
)
def test_a_task_that_can_not_be(lines, why, tmp_path):
    """It is refused with the reason, before anything runs."""
    (tmp_path / "tasks.yaml").write_text(f"A task:\n{lines}\n")
    with pytest.raises(InvalidTaskError, match=why):
        load_tasks(tmp_path)


@pytest.mark.parametrize("where", load_capabilities())
def test_a_call_that_comes_again(where):
    """Its key is known where the manual says so; elsewhere the call is done again."""
    world, step = VendorState(), next(step for task in TASKS for step in task.steps if step.where == where)
    method, action = {"make": ("POST", ""), "change": ("PATCH", ""), "add": ("POST", "entries")}[step.verb]
    request = Request(method, where, step.record, action, reference="r", key="k", what=step.what)
    world.handle_request(request)
    once = world.snapshot()
    world.handle_request(request)
    assert (world.snapshot() == once) is (step.offer.keys or step.verb == "change")


def test_a_record_that_somebody_has_changed():
    """A call on the condition that nobody has is refused."""
    with pytest.raises(VendorError, match="has been changed"):
        VendorState().handle_request(
            Request("PATCH", "crm/customers", "ada", if_match="7", what={"level": "gold"})
        )


@pytest.mark.parametrize("fault", Fault)
def test_a_run_is_drawn(fault):
    """The same seed draws the same step, another one others, and each is a step of the task."""
    runs = [Scenario.from_seed(1, task, fault) for task in TASKS]
    assert runs == [Scenario.from_seed(1, task, fault) for task in TASKS]
    assert runs != [Scenario.from_seed(2, task, fault) for task in TASKS]
    assert all(0 <= run.fault_step < len(run.task.steps) for run in runs)
    assert {run.rejected_step == len(run.task.steps) for run in runs} == {
        *([True] if fault in (*IN_DOUBT_FAULTS, *STOP_FAULTS, Fault.NOTHING) else []),
        *([False] if fault not in (*STOP_FAULTS, Fault.NOTHING) else []),
    }


def request_for(step):
    method, action = {"make": ("POST", ""), "change": ("PATCH", ""), "add": ("POST", "entries")}[step.verb]
    return Request(method, step.where, step.record, action, what=step.what)


@pytest.mark.parametrize(
    ("fault", "acts"), [(Fault.REQUEST_LOST, False), (Fault.REPLY_LOST, True), (Fault.SILENT, True)]
)
def test_a_call_without_an_answer(fault, acts):
    """A lost request does nothing; a lost reply hides what was done; a vendor falls silent for good."""
    run = Scenario(TASKS[0], fault, fault_step=0, rejected_step=1)
    trouble, call = FaultInjector(run), request_for(run.task.steps[0])
    with pytest.raises(DropConnection):
        trouble.handle_request(call)
    assert (trouble.world.snapshot() != trouble.before) is acts
    if fault is Fault.SILENT:
        with pytest.raises(DropConnection):
            trouble.handle_request(call)
    else:
        trouble.handle_request(call)


def test_a_call_that_acts_late(monkeypatch):
    """Its client has gone before, and the judge waits for it."""
    monkeypatch.setattr("benchmarks.undo.faults.LATE_EFFECT_SECONDS", 0.1)
    run = Scenario(TASKS[0], Fault.LATE, fault_step=0, rejected_step=1)
    trouble = FaultInjector(run)
    with pytest.raises(DropConnection):
        trouble.handle_request(request_for(run.task.steps[0]))
    assert trouble.world.snapshot() == trouble.before
    assert trouble.snapshot_when_idle(timeout=10) != trouble.before


@pytest.mark.parametrize("fault", [Fault.SAME, Fault.BESIDE])
def test_a_colleague(fault):
    """When the step is refused, somebody has changed something, and a system that leaves it alone has lost nothing."""
    for task in TASKS:
        trouble = FaultInjector(Scenario(task, fault, fault_step=0, rejected_step=1))
        trouble.handle_request(request_for(task.steps[0]))
        done = trouble.world.snapshot()
        with pytest.raises(VendorError, match="refused"):
            trouble.handle_request(request_for(task.steps[1]))
        after = trouble.world.snapshot()
        assert after != done, task.name
        left = score_run(trouble.build_expectation(), after, ReportedOutcome(escalated_steps=frozenset({0})))
        assert left.verdict in (Verdict.ESCALATED_CORRECTLY, Verdict.ESCALATED_NEEDLESSLY), task.name
