"""The plugin that makes a client's workers reject input from anyone who lacks the user's keys.

A payload must be encrypted, and cannot be moved to another workflow ID. A start, signal, Update or activity must be
signed. A client's start or Update expires after a minute, an activity is valid in one run only, and resets are
rejected. A signal that retries a failed undo early can be repeated. A rejected workflow fails with `InputRejected`, and
a rejected signal or Update leaves its workflow running.
"""

import dataclasses
from typing import Any

from temporalio import activity, client, worker
from temporalio.exceptions import ApplicationError
from temporalio.plugin import SimplePlugin
from temporalio.worker.workflow_sandbox import SandboxedWorkflowRunner

from rescind._temporal_compat import require_activation_hooks
from rescind.mcp._backend._signatures import Signer, SigningOutboundInterceptor, remove_signatures
from rescind.mcp._backend._workflow_guard import REJECTED_ERROR_TYPE, REJECTED_MESSAGE, GuardedRunner


class InputGuardPlugin(SimplePlugin):
    """Signs what a client sends and verifies what its workers receive. It must follow `RescindPlugin`."""

    def __init__(self, keys: str) -> None:
        super().__init__("rescind.InputGuardPlugin")
        self._signer = Signer(keys)

    def configure_client(self, config: client.ClientConfig) -> client.ClientConfig:
        """Put the guard before Rescind's interceptors, which read an activity's headers."""
        config["interceptors"] = [_GuardInterceptor(self._signer), *config.get("interceptors", ())]
        return config

    def configure_worker(self, config: worker.WorkerConfig) -> worker.WorkerConfig:
        """Guard both workflow runners."""
        require_activation_hooks()
        sandboxed = config.get("workflow_runner") or SandboxedWorkflowRunner()
        unsandboxed = config.get("unsandboxed_workflow_runner") or worker.UnsandboxedWorkflowRunner()
        config["workflow_runner"] = GuardedRunner(sandboxed, self._signer)
        config["unsandboxed_workflow_runner"] = GuardedRunner(unsandboxed, self._signer)
        return config


class _GuardInterceptor(client.Interceptor, worker.Interceptor):
    def __init__(self, signer: Signer) -> None:
        self._signer = signer

    def intercept_client(self, next: client.OutboundInterceptor) -> client.OutboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        return SigningOutboundInterceptor(next, self._signer)

    def intercept_activity(
        self,
        next: worker.ActivityInboundInterceptor,  # noqa: A002  (likewise)
    ) -> worker.ActivityInboundInterceptor:
        return _ActivityGuard(next, self._signer)


class _ActivityGuard(worker.ActivityInboundInterceptor):
    """Runs an activity only if this very run scheduled it. A local activity never passes through the server."""

    def __init__(self, next: worker.ActivityInboundInterceptor, signer: Signer) -> None:  # noqa: A002  (likewise)
        super().__init__(next)
        self._signer = signer

    async def execute_activity(self, input: worker.ExecuteActivityInput) -> Any:  # noqa: A002  (likewise)
        info = activity.info()
        fields = (info.workflow_run_id or "", info.activity_type, info.activity_id)
        if not info.is_local and not self._signer.is_valid("activity", fields, input.headers):
            raise ApplicationError(REJECTED_MESSAGE, type=REJECTED_ERROR_TYPE, non_retryable=True)
        return await super().execute_activity(
            dataclasses.replace(input, headers=remove_signatures(input.headers))
        )
