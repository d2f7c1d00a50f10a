"""The system workflow through which a worker calls a remote compensation or lookup."""

from base64 import b64decode
from datetime import timedelta
from typing import Any

from temporalio import workflow
from temporalio.api.common.v1 import Payload
from temporalio.common import RawValue, RetryPolicy

from rescind.adapters._value_encoding import decode_value, encode_value
from rescind.protocol._remote_calls import (
    REMOTE_CALL_WORKFLOW,
    STEP_KEY_HEADER,
    RemoteCallInput,
    RemoteCallResult,
)
from rescind.saga._forwarded_headers import forwarded_headers


@workflow.defn(name=REMOTE_CALL_WORKFLOW)
class RemoteCallWorkflow:
    """Makes one call. The activity that starts it retries, so that the ledger counts the attempts."""

    @workflow.run
    async def run(self, params: RemoteCallInput) -> RemoteCallResult:
        """Return the call's result."""
        converter, timeout = workflow.payload_converter(), timedelta(seconds=params.seconds)
        args = [decode_value(value, RawValue, converter) for value in params.args]
        headers = {name: Payload.FromString(b64decode(value)) for name, value in params.headers.items()}
        forwarded_headers.set(headers)
        result: Any
        if params.service is None:
            result = await workflow.execute_activity(
                params.name,
                args=args,
                result_type=RawValue,
                task_queue=params.target,
                activity_id=params.key,
                schedule_to_close_timeout=timeout,
                retry_policy=RetryPolicy(maximum_attempts=1),
            )
        else:
            result = await workflow.create_nexus_client(
                service=params.service, endpoint=params.target
            ).execute_operation(
                params.name,
                args[0] if args else None,
                output_type=RawValue,
                schedule_to_close_timeout=timeout,
                headers={STEP_KEY_HEADER: params.key},
            )
        return RemoteCallResult(value=encode_value(result, converter))
