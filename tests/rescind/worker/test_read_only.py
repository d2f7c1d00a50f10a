"""The activity of a read-only tool: what it returns, and which of its failures are retried."""

from dataclasses import replace
from datetime import UTC, datetime

import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment

from rescind import Call, Catalogue, Request, Result, Retries, Tool
from rescind._core.protocol._payloads import MAX_PAYLOAD_BYTES, ForwardInput
from rescind._core.protocol._states import RecordState
from rescind._core.worker.forward._read_only import create_read_only_activity
from rescind._core.worker.runtime._attempt import start_activity_state
from rescind._core.worker.runtime._runtime import WorkerRuntime
from tests.rescind.recovery.staged import install_ledger


class ReadText(Request):
    """A read without a length fails."""

    length: int | None


class Text(Result):
    """What was read."""

    text: str


@activity.defn
async def read_text(call: Call[ReadText]) -> Text:
    if call.request.length is None:
        raise ConnectionResetError
    return Text(text="x" * call.request.length)


READ_TEXT = Tool(
    name="text.read", description="Read.", forward=read_text, read_only=True, retries=Retries(tries=2)
)


@pytest.fixture(scope="module")
async def read(stack_environment):
    _, dsn = install_ledger(stack_environment)
    async with WorkerRuntime(Catalogue([]), dsn, connections=1, threads=1).open_for_worker("") as runtime:

        async def run(params):
            start_activity_state()
            return await create_read_only_activity(READ_TEXT, runtime)(params)

        async def attempt(length, number=1):
            environment = ActivityEnvironment()
            environment.info = replace(
                environment.info,
                attempt=number,
                started_time=datetime.now(UTC),
                start_to_close_timeout=READ_TEXT.start_to_close,
                schedule_to_close_timeout=None,
            )
            step = {"saga": "order/run", "epoch": 0, "step": "read#1", "seq": (1,), "tool": READ_TEXT.name}
            params = ForwardInput(**step, version=READ_TEXT.version, request={"length": length})
            return await environment.run(run, params)

        yield attempt


async def test_result_leaves_nothing_to_undo(read):
    result = await read(2)
    assert (result.state, result.result["text"], result.changed) == (RecordState.APPLIED, "xx", False)


async def test_result_that_is_too_large_fails_without_a_retry(read):
    with pytest.raises(ApplicationError) as raised:
        await read(MAX_PAYLOAD_BYTES)
    assert (raised.value.type, raised.value.non_retryable) == ("ResultTooLarge", True)
    assert raised.value.details[0].state is RecordState.ABSENT


@pytest.mark.parametrize(("number", "is_final"), [(1, False), (2, True), (3, True)])
async def test_error_is_retried_until_the_last_attempt_and_never_leaves_a_doubt(read, number, is_final):
    with pytest.raises(ApplicationError) as raised:
        await read(None, number)
    assert raised.value.non_retryable is is_final
    assert raised.value.details[0].state is RecordState.ABSENT
