"""The small rules that a workflow and its worker apply to each other's payloads."""

from datetime import timedelta

import pytest
from pydantic import ValidationError
from temporalio import activity

from rescind import Call, Request, Result, Retries, Sensitive, Tool
from rescind._core._timings import TIMINGS
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.protocol import _payloads as payloads
from rescind._core.protocol._activity_spec import (
    ActivitySpec,
    InternalName,
    choose_heartbeat_timeout,
    is_internal_activity,
    truncate_summary,
)
from rescind._core.protocol._payloads import ForwardInput, StepRef, UndoOrder, UndoSpec
from rescind._core.protocol._step_facts import StepFacts, StepOrigin, parse_origin
from tests.rescind.protocol.released import check_activity, check_payload
from tests.rescind.toy_world import MAKE_THING
from tests.rescind.worker.isolation.club import club_reward

STEP = {"saga": "order/run", "epoch": 1, "step": "pay#1", "seq": (1,), "tool": "shop.pay"}

ORDERS = {
    "concurrent, on other resources": ("pay#1", ["c/"], True),
    "concurrent, without resources": ("pay#1", [], True),
    "a step of a concurrent child saga": ("trip#1/book#1", ["c/"], True),
    "finished before": ("ship#1", ["c/"], False),
    "a name that only begins alike": ("pay#10", ["c/"], False),
    "the same resource": ("pay#1", ["c/", "a/b/"], False),
    "a resource above": ("pay#1", ["c/", "a/"], False),
    "a resource below": ("pay#1", ["c/", "a/b/c/"], False),
}


@pytest.mark.parametrize(("step", "paths", "is_independent"), ORDERS.values(), ids=ORDERS)
def test_which_earlier_step_can_be_undone_at_the_same_time(step, paths, is_independent) -> None:
    later = UndoOrder(concurrent_steps=["pay#1", "trip#1"], paths=["z/", "a/b/"])
    assert later.is_independent_of(step, UndoOrder(concurrent_steps=[], paths=paths)) is is_independent


def test_only_client_errors_that_cannot_pass_are_permanent() -> None:
    retried = [status for status in range(399, 501) if not payloads.is_permanent_status(status)]
    assert retried == [399, 408, 409, 425, 429, 500]


def test_only_an_explicit_false_makes_a_step_a_no_op() -> None:
    assert not payloads.get_changed_flag({"changed": False})
    for result in ({"changed": True}, {"changed": None}, {"changed": 0}, {}, None, False):
        assert payloads.get_changed_flag(result), result


def test_reason_comes_first_in_the_request_that_an_approval_hashes() -> None:
    shown = payloads.add_approval_reason({"cents": 5}, "too much")
    assert list(shown.items()) == [("needs approval because", "too much"), ("cents", 5)]
    assert payloads.add_approval_reason({"cents": 5}, None) == {"cents": 5}
    assert payloads.add_approval_reason(None, "too much") is None


def test_call_is_internal_by_its_prefix_or_its_mark() -> None:
    names = ["rescind.seal", InternalName("pay"), "pay", "rescind_offer"]
    assert [*map(is_internal_activity, names)] == [True, True, False, False]


def test_summary_of_200_characters_is_kept_whole() -> None:
    assert truncate_summary("x" * 200) == "x" * 200
    assert truncate_summary("x" * 201) == "x" * 199 + "…"
    assert truncate_summary("é" * 179) == "é" * 179
    assert truncate_summary("é" * 200).startswith("é" * 170)


@pytest.mark.parametrize("sent", [{"key": "k", "request": {}}, {"call": {}}], ids=["call", "receipt"])
def test_direct_call_of_a_tool_is_decoded_without_a_saga(sent) -> None:
    assert ForwardInput.model_validate(sent) == ForwardInput(
        saga="", epoch=0, step="", seq=(), tool="", request=None
    )
    assert StepRef.model_validate(STEP | sent).key == "order/run/pay#1"


@pytest.mark.parametrize("sent", [{"step": "pay#1"}, "key"])
def test_other_input_is_not_taken_for_a_direct_call(sent) -> None:
    with pytest.raises(ValidationError):
        StepRef.model_validate(sent)


def test_undo_spec_has_the_settings_of_the_undo_and_not_those_of_the_call() -> None:
    retries = Retries(tries=2, first_wait=timedelta(seconds=2), longest_wait=timedelta(seconds=7))
    tool = MAKE_THING.model_copy(update={"undo_timeout": timedelta(seconds=60), "undo_retries": retries})
    spec = payloads.build_undo_spec(tool)
    assert spec == UndoSpec(
        compensate="unmake_thing",
        settle="find_thing",
        start_to_close=63,
        first_wait=2,
        longest_wait=7,
        quick=True,
    )
    assert payloads.has_lookup(spec)


def test_label_names_a_compensation_that_runs_inside_another_activity() -> None:
    wrapped = UNDOABLE_ACTIVITIES[club_reward.__name__].tool
    assert payloads.build_undo_spec(wrapped).format_label("ann") == "undo with club_undo_reward: ann"
    assert payloads.build_undo_spec(MAKE_THING).format_label("ann") == "undo: ann"


class Payout(Request):
    """A request with a sensitive field."""

    iban: Sensitive[str]


class Voucher(Result):
    """A result with another one."""

    code: Sensitive[str]


@activity.defn
async def pay_out(call: Call[Payout]) -> Voucher:
    raise NotImplementedError


PAY_OUT = Tool(name="shop.pay_out", description="Pay out.", forward=pay_out, is_reversible=False, risk="high")


def test_undo_spec_keeps_the_sensitive_names_of_the_request_the_result_and_the_workflow() -> None:
    assert payloads.build_undo_spec(PAY_OUT, ["holder"]).sensitive == ("code", "holder", "iban")


def test_unknown_tool_is_treated_as_one_without_a_lookup_or_compensation() -> None:
    spec = payloads.build_undo_spec(PAY_OUT).model_copy(update={"sensitive": ()})
    assert spec == payloads.UNKNOWN_TOOL_UNDO_SPEC
    assert (spec.compensate, spec.settle, payloads.has_lookup(spec)) == (None, "rescind.settle", False)


ORIGIN = {
    **dict.fromkeys(("task_queue", "workflow_id", "run_id", "workflow_type", "activity_id"), "x"),
    "undo": payloads.UNKNOWN_TOOL_UNDO_SPEC.model_dump(),
    "risk": "high",
}


def test_origin_stores_its_newer_facts_only_if_they_are_known() -> None:
    facts = {"guessed_lookup": "sum", "has_key": False, "keyless_lookup": "sum", "is_detected": False}
    assert parse_origin(ORIGIN | facts).model_dump(include=set(facts)) == facts
    assert parse_origin(ORIGIN).model_dump(include={*facts, "system"}) == {"system": None}
    assert parse_origin(ORIGIN).model_dump(include={"risk"}) == {"risk": "high"}
    assert parse_origin(None) is None


def test_only_an_attempt_of_more_than_ten_seconds_has_a_heartbeat_timeout() -> None:
    assert choose_heartbeat_timeout(timedelta(seconds=10)) is None
    assert choose_heartbeat_timeout(timedelta(seconds=11)) == TIMINGS.heartbeat_timeout


def test_internal_activity_is_short_and_resumes_soon_after_an_outage_by_default() -> None:
    spec = ActivitySpec("rescind.check_tool", StepRef, payloads.StepQueueCheck)
    check_activity(spec, StepRef)
    assert (spec.start_to_close, spec.heartbeats) == (timedelta(seconds=10), False)
    assert spec.retry_policy.initial_interval < timedelta(seconds=1)
    assert spec.retry_policy.maximum_interval <= timedelta(seconds=10)


def test_payloads_are_as_released() -> None:
    check_activity(payloads.CHECK_QUEUE_ACTIVITY, payloads.CheckQueueInput)
    check_activity(payloads.CHECK_TOOL_ACTIVITY, StepRef)
    check_payload(ForwardInput, "activities", "snapshot_booking.step", "input 1")
    check_payload(payloads.SettleInput, "activities", payloads.GENERIC_SETTLE_ACTIVITY, "input 1")
    check_payload(payloads.FailedAttempt, "other payloads", "failure details")
    check_payload(StepOrigin, "other payloads", "origin of a step")
    check_payload(StepFacts, "other payloads", "facts of a step")
    assert payloads.MODEL_REQUEST_HEADER == "rescind-model-request"
