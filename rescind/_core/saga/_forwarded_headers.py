"""Passes the headers of a remote step's call on to the call that `rescind.RemoteCall` makes for it."""

import dataclasses
from collections.abc import Mapping
from contextvars import ContextVar
from typing import Any

from temporalio import client, worker, workflow
from temporalio.api.common.v1 import Payload

NEXUS_HEADER_ENCODING = b"rescind/nexus-header"
"""Marks a payload that holds the text of a Nexus header, so that it is stored like an activity's header."""

forwarded_headers = ContextVar[Mapping[str, Payload] | None]("rescind_forwarded_headers", default=None)
"""Headers for the current task's activity and Nexus calls."""


class ForwardedHeadersInterceptor(client.Interceptor, worker.Interceptor):
    """Gives the call of `rescind.RemoteCall` the headers of its step's call.

    It must precede the application's interceptors. The first interceptor is the last to see an outbound call, so the
    step's headers then replace those that the others have set.
    """

    def workflow_interceptor_class(
        self,
        input: worker.WorkflowInterceptorClassInput,  # noqa: A002  (Temporal's own parameter)
    ) -> type[worker.WorkflowInboundInterceptor]:
        """See base class."""
        return _ForwardedHeadersInbound


class _ForwardedHeadersInbound(worker.WorkflowInboundInterceptor):
    def init(self, outbound: worker.WorkflowOutboundInterceptor) -> None:
        super().init(_ForwardedHeadersOutbound(outbound))


class _ForwardedHeadersOutbound(worker.WorkflowOutboundInterceptor):
    def start_activity(self, input: worker.StartActivityInput) -> workflow.ActivityHandle[Any]:  # noqa: A002  (Temporal's own parameter name)
        if headers := forwarded_headers.get():
            return super().start_activity(dataclasses.replace(input, headers={**input.headers, **headers}))
        return super().start_activity(input)

    async def start_nexus_operation(
        self,
        input: worker.StartNexusOperationInput[Any, Any],  # noqa: A002  (Temporal's own parameter name)
    ) -> workflow.NexusOperationHandle[Any]:
        texts = {
            name: value.data.decode()
            for name, value in (forwarded_headers.get() or {}).items()
            if value.metadata.get("encoding") == NEXUS_HEADER_ENCODING
        }
        if texts:
            input.headers = {**(input.headers or {}), **texts}
        return await super().start_nexus_operation(input)
