"""Remote steps keep the names and defaults that histories and other services know."""

from rescind._core.protocol import _remote_calls as remote
from rescind._core.protocol._payloads import SettleInput
from tests.rescind.protocol.released import check_activity, check_payload


def test_payloads_are_as_released() -> None:
    check_activity(remote.FINISH_REMOTE_ACTIVITY, remote.FinishRemoteInput)
    check_activity(remote.FENCE_STEP_ACTIVITY, SettleInput)
    check_payload(remote.BeginRemoteInput, "activities", "remote.lend_statue.step", "input 1")
    check_payload(remote.BeginRemoteResult, "activities", "remote.lend_statue.step", "result")
    check_payload(remote.RemoteCallInput, "workflows", remote.REMOTE_CALL_WORKFLOW, "input 1")
    check_payload(remote.RemoteCallResult, "workflows", remote.REMOTE_CALL_WORKFLOW, "result")


def test_headers_and_failure_type_keep_their_names() -> None:
    assert remote.STEP_KEY_HEADER == "rescind-step-key"
    assert remote.UNDECLARED_CALL_HEADER == "rescind-undeclared"
    assert remote.CALL_NOT_ENDED_FAILURE_TYPE == "CallNotEnded"


def test_unknown_activity_is_recognized_from_python_go_and_java_workers() -> None:
    types = {"NotFoundError", "ActivityNotRegisteredError", "java.lang.IllegalArgumentException"}
    assert set(remote.UNREGISTERED_FAILURE_TYPES) == types
