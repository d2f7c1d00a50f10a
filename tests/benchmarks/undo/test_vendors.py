"""The vendors keep their manual, and what goes wrong in a run is what its name says."""

import pytest

from benchmarks.undo.faults import IN_DOUBT, STOPPED, Cut, Fault, Run, Trouble
from benchmarks.undo.scoring import Said, Verdict, judge
from benchmarks.undo.steps import BadTask, offers, tasks
from benchmarks.undo.vendor_state import No, Request, World

TASKS = tasks()


def test_all_tasks():
    """There are sixty, and together they use all that the vendors offer."""
    assert len(TASKS) == 60
    assert {step.where for task in TASKS for step in task.steps} == offers().keys()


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
    with pytest.raises(BadTask, match=why):
        tasks(tmp_path)


@pytest.mark.parametrize("where", offers())
def test_a_call_that_comes_again(where):
    """Its key is known where the manual says so; elsewhere the call is done again."""
    world, step = World(), next(step for task in TASKS for step in task.steps if step.where == where)
    method, action = {"make": ("POST", ""), "change": ("PATCH", ""), "add": ("POST", "entries")}[step.verb]
    request = Request(method, where, step.record, action, reference="r", key="k", what=step.what)
    world.answer(request)
    once = world.snapshot()
    world.answer(request)
    assert (world.snapshot() == once) is (step.offer.keys or step.verb == "change")


def test_a_record_that_somebody_has_changed():
    """A call on the condition that nobody has is refused."""
    with pytest.raises(No, match="has been changed"):
        World().answer(Request("PATCH", "crm/customers", "ada", if_match="7", what={"level": "gold"}))


@pytest.mark.parametrize("fault", Fault)
def test_a_run_is_drawn(fault):
    """The same seed draws the same step, another one others, and each is a step of the task."""
    runs = [Run.drawn(1, task, fault) for task in TASKS]
    assert runs == [Run.drawn(1, task, fault) for task in TASKS]
    assert runs != [Run.drawn(2, task, fault) for task in TASKS]
    assert all(0 <= run.at < len(run.task.steps) for run in runs)
    assert {run.refused == len(run.task.steps) for run in runs} == {
        *([True] if fault in (*IN_DOUBT, *STOPPED, Fault.NOTHING) else []),
        *([False] if fault not in (*STOPPED, Fault.NOTHING) else []),
    }


def request_for(step):
    method, action = {"make": ("POST", ""), "change": ("PATCH", ""), "add": ("POST", "entries")}[step.verb]
    return Request(method, step.where, step.record, action, what=step.what)


@pytest.mark.parametrize(
    ("fault", "acts"), [(Fault.REQUEST_LOST, False), (Fault.REPLY_LOST, True), (Fault.SILENT, True)]
)
def test_a_call_without_an_answer(fault, acts):
    """A lost request does nothing; a lost reply hides what was done; a vendor falls silent for good."""
    run = Run(TASKS[0], fault, at=0, refused=1)
    trouble, call = Trouble(run), request_for(run.task.steps[0])
    with pytest.raises(Cut):
        trouble.answer(call)
    assert (trouble.world.snapshot() != trouble.before) is acts
    if fault is Fault.SILENT:
        with pytest.raises(Cut):
            trouble.answer(call)
    else:
        trouble.answer(call)


def test_a_call_that_acts_late(monkeypatch):
    """Its client has gone before, and the judge waits for it."""
    monkeypatch.setattr("benchmarks.undo.faults.LATE_EFFECT_SECONDS", 0.1)
    run = Run(TASKS[0], Fault.LATE, at=0, refused=1)
    trouble = Trouble(run)
    with pytest.raises(Cut):
        trouble.answer(request_for(run.task.steps[0]))
    assert trouble.world.snapshot() == trouble.before
    assert trouble.settled(timeout=10) != trouble.before


@pytest.mark.parametrize("fault", [Fault.SAME, Fault.BESIDE])
def test_a_colleague(fault):
    """When the step is refused, somebody has changed something, and a system that leaves it alone has lost nothing."""
    for task in TASKS:
        trouble = Trouble(Run(task, fault, at=0, refused=1))
        trouble.answer(request_for(task.steps[0]))
        done = trouble.world.snapshot()
        with pytest.raises(No, match="refused"):
            trouble.answer(request_for(task.steps[1]))
        after = trouble.world.snapshot()
        assert after != done, task.name
        left = judge(trouble.case(), after, Said(asks=frozenset({0})))
        assert left.verdict in (Verdict.RIGHTLY, Verdict.NEEDLESSLY), task.name
