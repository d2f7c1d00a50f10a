"""The vendors keep their manual, and what goes wrong in a run is what its name says."""

import pytest

from benchmarks.undo.faults import DropConnection, FaultInjector
from benchmarks.undo.scenarios import Fault, Scenario
from benchmarks.undo.scoring import ReportedOutcome, Verdict
from benchmarks.undo.steps import InvalidTaskError, load_capabilities, load_tasks
from benchmarks.undo.vendor_state import Request, VendorError, VendorState

TASKS = load_tasks()


def test_sixty_tasks_cover_every_vendor_capability():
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
def test_invalid_task_is_rejected_with_reason(lines, why, tmp_path):
    """It is refused with the reason, before anything runs."""
    (tmp_path / "tasks.yaml").write_text(f"A task:\n{lines}\n")
    with pytest.raises(InvalidTaskError, match=why):
        load_tasks(tmp_path)


@pytest.mark.parametrize("where", load_capabilities())
def test_repeated_call_is_deduplicated_only_if_keyed_or_idempotent(where):
    """Its key is known where the manual says so; elsewhere the call is done again."""
    world, step = VendorState(), next(step for task in TASKS for step in task.steps if step.where == where)
    method, action = {"make": ("POST", ""), "change": ("PATCH", ""), "add": ("POST", "entries")}[step.verb]
    request = Request(method, where, step.record, action, reference="r", key="k", what=step.what)
    world.handle_request(request)
    once = world.snapshot()
    world.handle_request(request)
    assert (world.snapshot() == once) is (step.offer.keys or step.verb == "change")


def test_conditional_update_with_stale_version_is_rejected():
    """A call on the condition that nobody has is refused."""
    with pytest.raises(VendorError, match="has been changed"):
        VendorState().handle_request(
            Request("PATCH", "crm/customers", "ada", if_match="7", what={"level": "gold"})
        )


def request_for(step):
    method, action = {"make": ("POST", ""), "change": ("PATCH", ""), "add": ("POST", "entries")}[step.verb]
    return Request(method, step.where, step.record, action, what=step.what)


@pytest.mark.parametrize(
    ("fault", "acts"), [(Fault.REQUEST_LOST, False), (Fault.REPLY_LOST, True), (Fault.SILENT, True)]
)
def test_dropped_connection_applies_effect_according_to_fault(fault, acts):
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


def test_idle_snapshot_waits_for_late_effect(monkeypatch):
    """Its client has gone before, and the judge waits for it."""
    monkeypatch.setattr("benchmarks.undo.faults.LATE_EFFECT_SECONDS", 0.1)
    run = Scenario(TASKS[0], Fault.LATE, fault_step=0, rejected_step=1)
    trouble = FaultInjector(run)
    with pytest.raises(DropConnection):
        trouble.handle_request(request_for(run.task.steps[0]))
    assert trouble.snapshot_when_idle(timeout=60) != trouble.before


def test_late_effect_is_applied_before_later_requests(monkeypatch):
    """A lookup after the vendors' bound finds the effect, however busy the machine is."""
    monkeypatch.setattr("benchmarks.undo.faults.LATE_EFFECT_SECONDS", 0)
    step = TASKS[0].steps[0]
    injector = FaultInjector(Scenario(TASKS[0], Fault.LATE, fault_step=0, rejected_step=1))
    with pytest.raises(DropConnection):
        injector.handle_request(request_for(step))
    assert injector.handle_request(Request("GET", step.where, step.record, "entries"))["found"] == [step.what]


def test_undo_failure_fault_persists_for_affected_record_only():
    """Every undo of the affected step fails, and another record of the same vendor can be undone."""
    task = next(task for task in TASKS if task.name == "An environment for a branch")
    injector = FaultInjector(Scenario(task, Fault.UNDO_FAILS, fault_step=2, rejected_step=3))
    other, affected = (injector.handle_request(request_for(step))["id"] for step in task.steps[1:3])
    for _ in range(2):
        with pytest.raises(VendorError, match="unavailable"):
            injector.handle_request(Request("DELETE", "cloud/machines", affected))
    injector.handle_request(Request("DELETE", "cloud/machines", other))
    assert list(injector.world.records["cloud/machines"]) == [affected]


def test_response_held_past_caller_timeout_flags_run(monkeypatch):
    """The run is flagged if the caller's timeout passes before the runner has injected the fault."""
    monkeypatch.setattr("benchmarks.undo.faults.CALL_TIMEOUT_SECONDS", 0)
    late, prompt = (FaultInjector(Scenario(TASKS[0], Fault.KILLED, 0, 1)) for _ in range(2))
    prompt.release_response()
    for injector in (late, prompt):
        injector.handle_request(request_for(TASKS[0].steps[0]))
    assert (late.was_held_too_long, prompt.was_held_too_long) == (True, False)


@pytest.mark.parametrize("fault", [Fault.SAME, Fault.BESIDE])
def test_injected_external_change_left_alone_is_not_lost_update(fault):
    """When the step is refused, somebody has changed something, and a system that leaves it alone has lost nothing."""
    for task in TASKS:
        trouble = FaultInjector(Scenario(task, fault, fault_step=0, rejected_step=1))
        trouble.handle_request(request_for(task.steps[0]))
        done = trouble.world.snapshot()
        with pytest.raises(VendorError, match="refused"):
            trouble.handle_request(request_for(task.steps[1]))
        after = trouble.world.snapshot()
        assert after != done, task.name
        left = trouble.score(after, ReportedOutcome(escalated_steps=frozenset({0})))
        assert left.verdict in (Verdict.ESCALATED_CORRECTLY, Verdict.ESCALATED_NEEDLESSLY), task.name
