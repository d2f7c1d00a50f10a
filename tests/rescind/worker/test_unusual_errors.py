"""Whatever a tool raises, its attempt reports, its worker goes on, and people hear what was said."""

from datetime import UTC, datetime

import pytest
from botocore.exceptions import SSLError
from pydantic import field_validator
from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind import Call, Outcome, Request, Result, Tool
from rescind._core.contract._errors import error_if_serializable, get_cause_message
from rescind._core.contract._serialization import dump_request
from rescind._core.protocol._payloads import ForwardInput
from rescind._core.worker.runtime._tool_values import build_call_from_input
from rescind.evidence import REFUSED, UNKNOWN, Evidence, NothingHappened, Refused, classify_error
from rescind.evidence.aws import proves
from tests.rescind.sagas import Sagas
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import Behaviour, World
from tests.support.cases import one_quick

pytestmark = pytest.mark.ci

STUMBLES: dict[Behaviour, str] = {
    "exit": "the tool was interrupted by SystemExit: usage: make THING",
    "cut_off": "the tool was interrupted by CancelledError: its connection was closed",
    "ring": "the reply was lost",
    "find_nothing": "StopIteration",
}


@pytest.mark.usefixtures("toy_worker")
async def test_unusual_exception_is_recorded_and_lookup_recovers_effect(sagas: Sagas, world: World) -> None:
    """It is as good as a lost reply: what has ended the attempt is on record, and the lookup finds the effect."""
    world.plan |= {f"make {each}": [each] for each in STUMBLES}
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=[*STUMBLES]))
    assert await handle.result() == [*STUMBLES]
    reports = [line.body for line in (await sagas.view(handle)).journal if line.event == "finish"]
    assert all(words in str(report) for words, report in zip(STUMBLES.values(), reports[::2], strict=True))
    assert dict(world.makes) == dict.fromkeys(STUMBLES, 1)


@pytest.mark.usefixtures("toy_worker")
@pytest.mark.parametrize("what", one_quick(["find_nothing", "exit"]))
async def test_unusual_exception_in_thread_without_lookup_is_escalated(
    sagas: Sagas, world: World, what: Behaviour
) -> None:
    """The worker hears of it; this provider can't be asked, so a person is told."""
    world.plan["make a"] = [what]
    handle = await sagas.start(
        MakeThings.run, Plan(world=world.name, things=["a"], tool="toy.make_in_thread")
    )
    report = await sagas.report(handle)
    assert report.outcome is Outcome.INCOMPLETE
    assert STUMBLES[what] in str(report.steps[0].error)
    reconciliation = f"rescind-reconcile/{handle.id}/{handle.first_execution_run_id}"
    await sagas.client.get_workflow_handle(reconciliation).terminate()


@pytest.mark.usefixtures("toy_worker")
async def test_conflict_in_undo_exception_group_stops_retries(sagas: Sagas, world: World) -> None:
    """Where one of them meets a conflict, no further try is made, and a person hears of it in its words."""
    world.plan["unmake a"] = ["several"]
    handle = await sagas.start(MakeThings.run, Plan(world=world.name, things=["a"], fail=True))
    assert (await sagas.report(handle)).steps[0].error == "a is somebody else's now; the provider is away"
    assert world.log.count("unmake a") == 1
    reconciliation = f"rescind-reconcile/{handle.id}/{handle.first_execution_run_id}"
    await sagas.client.get_workflow_handle(reconciliation).terminate()


def test_exception_group_joins_messages_and_is_not_retried() -> None:
    """It has the words of its errors; a call beside those may have acted, and another try mends no refusal."""
    group = ExceptionGroup(
        "several", [Refused("no room"), ExceptionGroup("more", [NothingHappened("", retry_after=3)])]
    )
    assert get_cause_message(group) == "no room; NothingHappened"
    evidence = classify_error(group, None)
    assert (evidence.nothing_happened, evidence.try_again, evidence.retry_after) == (False, False, 3)


def test_failing_error_classifier_yields_unknown_and_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    """The error proves nothing then, so that its attempt reports; the log has the mistake."""

    def mistaken(error: BaseException) -> Evidence | None:
        return REFUSED if error.response.status_code == 400 else None  # type: ignore[attr-defined]

    assert classify_error(ConnectionResetError("lost"), mistaken) is UNKNOWN
    assert "has no attribute 'response'" in caplog.text


def test_error_with_cyclic_cause_is_formatted_and_classified() -> None:
    """An error that was raised from itself is read to its end, and is passed on without its causes."""
    ring = SSLError(endpoint_url="https://s3", error="lost")
    ring.__cause__ = ring
    assert get_cause_message(ring) == str(ring)
    evidence = proves(ring)
    assert evidence is not None
    assert not evidence.nothing_happened
    assert error_if_serializable(ring) is ring
    assert ring.__cause__ is None


class Meet(Request):
    """A request whose validator does not know its JSON, in which a time is a text."""

    at: datetime

    @field_validator("at", mode="before")
    @classmethod
    def _in_utc(cls, at: datetime) -> datetime:
        return at.astimezone(UTC)


@activity.defn
async def meet(call: Call[Meet]) -> Result:
    """Meet."""
    return Result(changed=False)


def test_crashing_request_validator_fails_step_as_non_retryable() -> None:
    """The step is refused for good, and nothing was begun; it would be tried for ever."""
    tool = Tool(name="people.meet", description="Meet.", forward=meet, read_only=True)
    request = dump_request(Meet(at=datetime.now(UTC)))
    order = ForwardInput(saga="a/b", epoch=0, step="meet#1", seq=(1,), tool=tool.name, request=request)
    with pytest.raises(ApplicationError, match="not called: Meet: AttributeError") as refused:
        build_call_from_input(tool, order)
    assert refused.value.non_retryable
