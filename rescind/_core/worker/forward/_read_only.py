"""Wraps a read-only tool's activity. Its calls have no effect, so the ledger does not record them.

Its failures report the state `ABSENT`, so that the workflow neither settles nor undoes the step.
`tests/rescind/worker/test_read_only.py` has the cases.
"""

from typing import Any

from temporalio import activity

from rescind._core.contract._errors import error_if_serializable
from rescind._core.contract._tool import AnyTool, get_activity_names
from rescind._core.protocol._payloads import MAX_PAYLOAD_BYTES, ForwardInput, StepResult
from rescind._core.protocol._states import RecordState
from rescind._core.worker.forward._scheduled_calls import read_scheduled_call
from rescind._core.worker.runtime import _failures, _runtime
from rescind._core.worker.runtime._attempt import (
    counted_attempt_number,
    create_read_only_attempt,
    discount_earlier_attempts,
    mark_attempt_uncounted,
)
from rescind._core.worker.runtime._error_frames import attach_frames
from rescind._core.worker.runtime._tool_values import serialize_result
from rescind.evidence import REFUSED, Evidence, classify_error


def create_read_only_activity(tool: AnyTool, runtime: _runtime.WorkerRuntime) -> Any:
    """Return the wrapper that is registered under the name of a read-only tool's activity."""

    @activity.defn(name=get_activity_names(tool)["forward"])
    async def read(params: ForwardInput) -> StepResult:
        return await _runtime.shield_attempt(_run_read_only_tool(tool, runtime, params))

    return read


async def _run_read_only_tool(
    tool: AnyTool, runtime: _runtime.WorkerRuntime, params: ForwardInput
) -> StepResult:
    limit = _runtime.get_call_timeout(tool)
    deadline = _runtime.compute_attempt_deadline(limit)
    attempt = create_read_only_attempt(deadline)
    if runtime.ledger.has_keys:
        await discount_earlier_attempts()
    call = await read_scheduled_call(tool, runtime, params)
    if counted_attempt_number() > tool.retries.tries:
        timed_out = TimeoutError(f"all {tool.retries.tries} attempts of the read-only tool timed out")
        raise _failures.to_application_error(timed_out, REFUSED, RecordState.ABSENT)
    async with runtime.reserve_thread(tool):
        try:
            forward = _runtime.with_fault_injection(tool.forward)
            result = await runtime.run_tool_function(forward, call, attempt, limit=limit)
        except _failures.TooLate as error:
            await mark_attempt_uncounted()
            raise _failures.to_application_error(error, error.evidence, RecordState.ABSENT) from None
        except Exception as error:  # noqa: BLE001  (every tool error is classified and re-raised)
            evidence = classify_error(error, tool.proves)
            should_retry = evidence.try_again and counted_attempt_number() < tool.retries.tries
            evidence = Evidence(
                evidence.nothing_happened, try_again=should_retry, retry_after=evidence.retry_after
            )
            with attach_frames(error, evidence, is_first=counted_attempt_number() == 1):
                failure = _failures.to_application_error(error, evidence, RecordState.ABSENT)
                raise failure from error_if_serializable(error)
    serialized = serialize_result(tool, result)
    if serialized.error:
        message = f"{tool.name} {serialized.error}; the tool is read-only"
        raise _failures.contract_broken_error(message, state=RecordState.ABSENT)
    if serialized.size > MAX_PAYLOAD_BYTES:
        raise _failures.read_only_result_too_large_error(tool.name)
    return StepResult(state=RecordState.APPLIED, result=serialized.value, changed=False)
