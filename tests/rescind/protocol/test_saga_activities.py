"""The internal activities keep the names and defaults that running workflows and other workers know."""

from datetime import timedelta

from rescind._core.protocol import _checkpoint as checkpoint
from rescind._core.protocol import _payloads as payloads
from rescind._core.protocol import _saga_activities as saga
from tests.rescind.protocol.released import check_activity, check_payload


def test_activities_that_a_cancellation_waits_for_are_as_released() -> None:
    check_activity(saga.BEGIN_UNWIND_ACTIVITY, checkpoint.BeginUnwindInput)
    check_activity(saga.BEGIN_CHILD_UNWIND_ACTIVITY, payloads.BeginChildUnwindInput)
    check_activity(saga.READ_UNDO_ORDER_ACTIVITY, payloads.ReadUndoOrderInput)
    check_activity(saga.MARK_STUCK_ACTIVITY, saga.MarkStuckInput)
    check_activity(saga.STORE_REPORT_ACTIVITY, payloads.StoreReportInput)
    check_activity(saga.STORE_REPORT_LOCALLY_ACTIVITY, payloads.StoreReportInput)
    check_activity(saga.FIND_UNCLAIMED_STEPS_ACTIVITY, checkpoint.BeginUnwindInput)
    check_activity(saga.SEND_NOTICE_ACTIVITY, payloads.Notice)
    check_activity(saga.SEAL_ACTIVITY, payloads.SealInput)
    check_activity(saga.DECLARE_PIVOT_ACTIVITY, saga.DeclarePivotInput)
    check_activity(saga.MATCH_COMPENSATION_ACTIVITY, saga.MatchCompensationInput)
    check_activity(saga.RECORD_OVERLAPPING_CALL_ACTIVITY, saga.RecordOverlappingCallInput)
    check_activity(saga.REQUEST_UNDO_ACTIVITY, saga.RequestUndoInput)
    check_activity(saga.CHECK_CHILD_ACTIVITY, saga.CheckChildInput)
    check_activity(saga.RECORD_EXPLICIT_UNDO_ACTIVITY, saga.RecordExplicitUndoInput)
    check_payload(saga.CompensateInput, "activities", "snapshot_booking.undo", "input 1")


def test_questions_and_waits_are_abandoned_on_cancellation() -> None:
    check_activity(saga.HAS_CHILD_CLOSED_ACTIVITY, payloads.ChildWorkflowRef, is_abandoned=True)
    check_activity(saga.IS_KEY_USED_ACTIVITY, payloads.SagaRef, is_abandoned=True)
    check_activity(saga.AWAIT_DECISION_ACTIVITY, saga.AwaitDecisionInput, is_abandoned=True)
    check_activity(saga.FIND_UNFINISHED_ACTIVITY, payloads.SagaRef, is_abandoned=True)


def test_activities_that_read_much_have_more_time() -> None:
    for spec in (saga.MATCH_COMPENSATION_ACTIVITY, saga.RECORD_OVERLAPPING_CALL_ACTIVITY):
        assert spec.start_to_close > timedelta(minutes=1)
        assert spec.heartbeats
    assert saga.CHECK_CHILD_ACTIVITY.start_to_close > saga.SEAL_ACTIVITY.start_to_close


def test_query_marker_and_search_attribute_keep_their_names() -> None:
    assert (saga.OPEN_SAGA_QUERY, saga.OPEN_SAGA_HEADER_PREFIX) == ("__stack_trace", "rescind-owns-saga:")
    assert (saga.CHILD_SAGA_MARKER, saga.SEAL_ACTIVITY_NAME) == ("rescind-child-saga", "rescind.seal")
    assert saga.STATE_ATTRIBUTE.name == "RescindState"
    assert list(saga.StateAttributeValue) == ["waits for approval", "undone", "not clean", "needs a person"]


def test_matched_step_has_the_key_of_its_effect() -> None:
    step = saga.MatchedStep(
        saga="order/run", step="pay#1", seq=(1,), tool="pay", state="applied", changed=True, reversal=None
    )
    assert step.key == "order/run/pay#1"


def test_saga_owns_the_compensation_of_a_known_effect_unless_an_operator_closed_it() -> None:
    assert set(saga.COMPENSATED_STATES) == {"applied", "undoing", "undone", "stuck"}


def test_compensation_that_the_workflow_ran_by_itself_is_unverified() -> None:
    assert saga.UNDONE_AFTER_COMMIT.grade == saga.CANCELLED_OUT.grade == "unverified"
