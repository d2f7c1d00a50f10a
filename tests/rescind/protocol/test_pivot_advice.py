"""Which commands an operator is offered for a saga that is past its pivot."""

from types import SimpleNamespace
from typing import Any

import pytest

from rescind import RecordState
from rescind._core.protocol import _pivot_advice as advice
from rescind._core.protocol._operator_input import Hold, ResultField

SAGA, PIVOT = "order/run", "ship#1"
HOLD = Hold(who="anna", until=0)


def list_options(
    name: str = "bill#1", *program: str, has_stopped: bool = False, **facts: Any
) -> list[advice.Option]:
    failed = {"state": RecordState.ABSENT, "has_failed": True, "goes_forward": True, "hold": None}
    step = SimpleNamespace(
        tool="activity.bill", result_fields=[ResultField(name="", type="integer")], **failed | facts
    )
    return advice.list_step_options(
        SAGA, SimpleNamespace(pivot=PIVOT, has_stopped=has_stopped), name, step, *program
    )


COMMANDS = {
    "confirm": "ops confirm order/run {} --result RESULT",
    "absent": "ops absent order/run {}",
    "resume": "ops resume order/run",
    "approve": "ops approve order/run --step {}",
    "reject": "ops reject order/run --step {} --note REASON",
}
STEPS = {
    "being undone": ("bill#1", {"goes_forward": False, "has_failed": False}, ""),
    "waiting before the rollback": ("bill#1", {"goes_forward": False}, "resume reject"),
    "in doubt": ("bill#1", {"has_failed": False}, "confirm absent"),
    "in doubt after the workflow has stopped": (
        PIVOT,
        {"has_failed": False, "has_stopped": True},
        "confirm absent",
    ),
    "failed": ("bill#1", {}, "resume approve confirm reject"),
    "failed and held for manual work": ("bill#1", {"hold": HOLD}, "confirm"),
    "failed after the workflow has stopped": ("bill#1", {"has_stopped": True}, "confirm"),
    "the pivot itself has failed": (PIVOT, {}, "confirm"),
}


@pytest.mark.parametrize(("name", "facts", "verbs"), STEPS.values(), ids=STEPS)
def test_commands_for_a_step(name: str, facts: dict[str, Any], verbs: str) -> None:
    offered = [(option.verb, option.command) for option in list_options(name, "ops", **facts)]
    assert offered == [(verb, COMMANDS[verb].format(name)) for verb in verbs.split()]


@pytest.mark.parametrize(
    ("name", "has_stopped", "after_confirm", "after_absent"),
    [
        (PIVOT, False, "continues", "rolled back"),
        (PIVOT, True, "to be finished", "rolled back"),
        ("bill#1", False, "continues", "missing"),
        ("bill#1", True, "to be finished", "to be finished"),
    ],
)
def test_each_decision_about_a_doubt_says_what_follows(
    name, has_stopped, after_confirm, after_absent
) -> None:
    confirm, absent = list_options(name, has_stopped=has_stopped, has_failed=False)
    assert after_confirm in confirm.text
    assert after_absent in absent.text


@pytest.mark.parametrize("has_stopped", [False, True])
def test_manual_work_on_a_stopped_saga_is_confirmed_before_it_resumes(*, has_stopped: bool) -> None:
    [confirm] = list_options(hold=HOLD, has_stopped=has_stopped)
    assert ("resume" in confirm.text) is has_stopped


@pytest.mark.parametrize(("state", "is_partial"), [(RecordState.ABSENT, False), (RecordState.APPLIED, True)])
def test_resume_says_what_it_repeats_and_compensates(state: RecordState, *, is_partial: bool) -> None:
    text = list_options(state=state)[0].text
    assert ("compensated" in text) is is_partial
    assert "WARNING" in text
    assert "`rescind resume --tool bill`" in text
    assert "`ops resume --tool bill`" in list_options("bill#1", "ops")[0].text


def test_unfinished_saga_is_offered_a_resume_only_if_that_can_work() -> None:
    def list_commands(*, can_resume: bool) -> list[tuple[str, str]]:
        return [(each.verb, each.command) for each in advice.list_saga_options(SAGA, can_resume=can_resume)]

    others = [("keep", "rescind keep order/run --note REASON"), ("undo", "rescind undo order/run --dry-run")]
    assert list_commands(can_resume=False) == others
    assert list_commands(can_resume=True) == [("resume", "rescind resume order/run"), *others]


def test_each_command_has_a_line_of_its_own() -> None:
    options = [advice.offer_hold("First", SAGA, "bill#1"), advice.offer_show("Then", SAGA)]
    assert [option.verb for option in options] == ["hold", "show"]
    assert advice.format_options("Decide.", options).splitlines() == [
        "Decide.",
        "First:",
        "  rescind hold order/run bill#1 --for 30m",
        "Then:",
        "  rescind show order/run",
    ]
    assert advice.offer_hold("First", SAGA, "bill#1", "ops").command.startswith("ops hold ")
