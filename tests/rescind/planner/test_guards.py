"""A model's plan neither repeats a finished write nor approves its own permanent step."""

import json
from dataclasses import make_dataclass

import pytest
from temporalio import activity

from activities.catalogue import TOOLS
from rescind import undoable
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind.planner import PlanRequest, Question
from rescind.planner._draft_activity import validate_draft
from rescind.planner._prompts import build_user_prompt
from rescind.plans import ExecutePlanInput, Plan, check, preview
from rescind.plans._payloads import PlanProgress

ASK = PlanRequest(goal="Do it", model="a:b", tools=[tool.name for tool in TOOLS])


def flight(name, **changes):
    arguments = {"flight": "LH123", "day": "2099-01-10", "passenger": "Ada"}
    return {"id": name, "tool": "flights.book", "arguments": arguments | changes}


def email(**changes):
    arguments = {"to": "ada@example.com", "subject": "Booked", "text": "See you."}
    return {"id": "mail", "tool": "email.send", "arguments": arguments | changes}


def replan(steps, pending=(), done=None, *, skipped=False, waits=True, tools=TOOLS):
    executed = {"step": done or flight("done"), "skipped": skipped, "result": {"flight": "LH123"}}
    progress = PlanProgress(
        frame={}, executed=[executed], failed=[], not_begun=[*pending], waits_for_approval=waits
    )
    return validate_draft({"steps": steps}, Question(ask=ASK, stand=progress), tools)


FALLBACK = {"on_failure": [{"action": "retry", "arguments": flight("a")["arguments"]}]}


@pytest.mark.parametrize(
    ("steps", "pending", "places"),
    [
        ([flight("done")], [], ["/steps/0"]),
        ([flight("a")], [], ["/steps/0"]),
        ([flight("a", seats=1, rate="standard")], [], ["/steps/0"]),
        ([flight("a", day="10 Jan 2099")], [], ["/steps/0"]),
        ([flight("a", flight={"$ref": "done.flight"})], [], ["/steps/0"]),
        ([flight("a", passenger={"$join": ["A", "da"]})], [], ["/steps/0"]),
        ([flight("a", flight="LH9") | FALLBACK], [], ["/steps/0/on_failure/0"]),
        ([flight("a", passenger="Bob")], [], []),
        ([flight("a")], [flight("second")], []),
        ([flight("a"), flight("b") | {"needs": ["a"]}], [flight("second")], ["/steps/1"]),
    ],
)
def test_replan_repeats_a_finished_write_only_as_often_as_the_accepted_plan(steps, pending, places):
    result = replan(steps, pending)
    assert [(each.fault, each.place) for each in result.problems] == [
        ("same_step", place) for place in places
    ]
    assert (result.plan is None) == bool(places)


def test_replan_may_repeat_a_read_or_a_skipped_write():
    read = {"id": "done", "tool": "crm.find", "arguments": {"order": "1"}}
    assert replan([read | {"id": "again"}], done=read).plan
    assert replan([flight("again")], skipped=True).plan


def test_repeated_read_does_not_hide_the_repeat_of_its_write():
    def read_and_write(name):
        read = {"id": name, "tool": "crm.find", "arguments": {"order": "1"}}
        return [email(to={"$ref": f"{name}.email"}) | {"id": f"{name}-mail"}, read]

    executed = [{"step": step, "result": {"email": "ada@example.com"}} for step in read_and_write("first")]
    question = Question(ask=ASK, stand=PlanProgress(frame={}, executed=executed, failed=[], not_begun=[]))
    (problem,) = validate_draft({"steps": read_and_write("second")}, question, TOOLS).problems
    assert (problem.fault, problem.place) == ("same_step", "/steps/0")


@pytest.mark.parametrize(
    ("given", "is_repeat"),
    [({}, True), ({"seats": 1}, True), ({"bag": {"kilos": 20.0, "count": 1}}, True), ({"seats": 2}, False)],
)
def test_activitys_defaults_do_not_hide_a_repeat(given, is_repeat):
    async def act(
        bag: make_dataclass("Bag", [("kilos", float), ("count", int, 1)]), seats: int = 1
    ) -> None: ...

    async def undo() -> None: ...

    tool = undoable(
        activity.defn(name="check_in_bag")(act),
        undo=activity.defn(name="return_bag")(undo),
        idempotent=True,
        undo_idempotent=True,
        creates=True,
    )
    del UNDOABLE_ACTIVITIES["check_in_bag"]
    done = {"id": "done", "tool": tool.name, "arguments": {"bag": {"kilos": 20}}}
    result = replan([done | {"id": "again", "arguments": done["arguments"] | given}], done=done, tools=[tool])
    assert [each.fault for each in result.problems] == ["same_step"] * is_repeat


def test_copy_of_a_finished_step_with_its_mask_is_rejected():
    executed = [{"step": flight("done")}]
    progress = PlanProgress(frame={}, executed=executed, failed=[], not_begun=[], sensitive=["passenger"])
    question = Question(ask=ASK, stand=progress)
    (seen,) = json.loads("".join(build_user_prompt(question, [])))["so_far"]["done"]
    (problem,) = validate_draft({"steps": [flight("again", **seen["arguments"])]}, question, TOOLS).problems
    assert problem.place == "/steps/0/arguments/passenger"
    assert validate_draft({"steps": [email(text="Booked for •••")]}, question, TOOLS).problems
    assert validate_draft({"steps": [email(text="Paid with •••• 4242")]}, question, TOOLS).plan


def test_changed_step_with_a_finished_id_is_not_just_told_to_take_another():
    (problem,) = replan([flight("done", passenger="Ada L.")]).problems
    assert "leave it out" in problem.remedy


@pytest.mark.parametrize(
    ("step", "approvals"),
    [
        (email(), 0),
        (email(on_undo="correct"), 0),
        (email(on_undo="leave"), 1),
        (email(on_undo="leave") | {"by_model": False}, 1),
        (email(on_undo={"$literal": "leave"}), 1),
        (email(on_undo={"$join": ["lea", "ve"]}), 1),
    ],
)
def test_permanent_step_needs_approval_in_a_models_plan_but_not_in_a_file(step, approvals):
    stored = validate_draft({"steps": [step]}, Question(ask=ASK), TOOLS).plan.model_dump_json()
    assert preview(check(Plan.model_validate_json(stored), TOOLS), TOOLS)[0].approvals == approvals
    assert ("by_model" in stored) == bool(approvals)  # a stored digest covers an unmarked step without it
    assert preview(check({"steps": [step]}, TOOLS), TOOLS)[0].approvals == 0


def test_only_a_run_that_pre_approves_a_step_drops_its_mark():
    question = Question(ask=ASK.model_copy(update={"pre_approved": ["email.send"]}))
    plan = validate_draft({"steps": [email(on_undo="leave")]}, question, TOOLS).plan
    assert "by_model" not in ExecutePlanInput(plan=plan, pre_approved=["email.send"]).model_dump_json()
    assert "by_model" in ExecutePlanInput(plan=plan, pre_approved=["chat.notify"]).model_dump_json()


def test_permanent_fallback_is_the_models_too():
    step = email() | {"on_failure": [{"action": "retry", "arguments": email(on_undo="leave")["arguments"]}]}
    assert replan([step]).plan.steps[0].by_model


def test_replan_keeps_only_the_approval_of_a_step_that_a_person_wrote():
    step = email(on_undo="leave")
    assert not replan([step], [step], waits=False).plan.steps[0].by_model
    assert replan([step], [step | {"by_model": True}]).plan.steps[0].by_model
    assert replan([email(on_undo="leave", to="eve@example.com")], [step]).plan.steps[0].by_model
    assert [each.fault for each in replan([step], waits=False).problems] == ["not_approved"]


def test_models_decimal_keeps_its_warning_after_it_is_respelled():
    arguments = {"cluster": "default", "service": "shop", "image": "shop:1", "memory": 1200.0}
    draft = {"steps": [{"id": "a", "tool": "ecs.deploy", "arguments": arguments}]}
    warnings = validate_draft(draft, Question(ask=ASK), TOOLS).warnings
    assert [each.place for each in warnings] == ["/steps/0/arguments/memory"]


def test_equal_steps_of_a_models_plan_are_questioned_once_but_not_those_of_a_file():
    def answer(steps, problems=()):
        return validate_draft({"steps": steps}, Question(ask=ASK, problems=[*problems]), TOOLS)

    again = email(on_undo="correct") | {"id": "again"}  # the default
    first = answer([email(), again])
    assert (first.plan, [(each.fault, each.place) for each in first.problems]) == (
        None,
        [("same_step", "/steps/1")],
    )
    misspelt = answer([email(), again, flight("a", pasenger="Bo")], first.problems)
    assert len(answer([email(), again], misspelt.problems).plan.steps) == 2
    assert answer([email(), again, email() | {"id": "third"}], first.problems).plan is None
    assert check({"steps": [email(), again]}, TOOLS).problems == []


def test_equal_new_steps_are_questioned_unless_they_were_accepted_or_allow_repeats():
    steps = [email(), email() | {"id": "again"}]
    repeatable = [tool.model_copy(update={"allow_repeats": True}) for tool in TOOLS]
    assert [each.fault for each in replan(steps).problems] == ["same_step"]
    assert replan(steps, pending=steps).plan
    assert replan(steps, tools=repeatable).plan
