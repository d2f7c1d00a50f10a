"""Checks each workflow activation before any workflow code runs, and signs the commands that result.

An interceptor would be too late: by then the SDK has converted the arguments and constructed the workflow, and an
error in either fails the workflow task again and again. Every decision depends only on the history, so replay agrees.
"""

import logging
from collections.abc import Callable, Iterator, Mapping, MutableMapping, MutableSequence, Sequence
from typing import Any

from google.protobuf.message import Message
from temporalio import workflow
from temporalio.api.common.v1 import Payload
from temporalio.api.failure.v1 import ApplicationFailureInfo, Failure
from temporalio.bridge.proto import workflow_activation as jobs
from temporalio.bridge.proto.workflow_commands import FailWorkflowExecution, WorkflowCommand
from temporalio.bridge.proto.workflow_completion import WorkflowActivationCompletion
from temporalio.worker import WorkflowInstance, WorkflowInstanceDetails, WorkflowRunner

from rescind.encryption import StrictKeyRing
from rescind.mcp._backend._signatures import MessageKind, Signer
from rescind.recovery import SWEEP_ID

_LOG = logging.getLogger(__name__)

REJECTED_ERROR_TYPE = "InputRejected"
REJECTED_MESSAGE = (
    "Rejected: this input was not encrypted and signed with the user's key, or it was replayed."
)

_SWEEP_WORKFLOW = "rescind.Sweep"


class GuardedRunner(WorkflowRunner):
    """Wraps a workflow runner so that its workflows see only input from holders of the keys."""

    def __init__(self, inner: WorkflowRunner, signer: Signer) -> None:
        self._inner = inner
        self._signer = signer

    def prepare_workflow(self, defn: Any) -> None:
        """Validate the workflow as the wrapped runner does."""
        self._inner.prepare_workflow(defn)

    def set_worker_level_failure_exception_types(self, types: Sequence[type[BaseException]]) -> None:
        """Pass the types to the wrapped runner."""
        self._inner.set_worker_level_failure_exception_types(types)

    def create_instance(self, det: WorkflowInstanceDetails) -> WorkflowInstance:
        """Create a guarded instance. Only `activate` is replaced, because the other methods vary by SDK version."""
        instance = self._inner.create_instance(det)
        setattr(instance, "activate", _RunGuard(instance.activate, det.info, self._signer).activate)  # noqa: B010  (type checkers forbid assigning to a method)
        return instance


class _RunGuard:
    def __init__(
        self,
        activate: Callable[[jobs.WorkflowActivation], WorkflowActivationCompletion],
        info: workflow.Info,
        signer: Signer,
    ) -> None:
        self._activate = activate
        self._info = info
        self._signer = signer
        self._has_started = False

    def activate(self, activation: jobs.WorkflowActivation) -> WorkflowActivationCompletion:
        if any(map(self._must_fail_run, activation.jobs)):
            self._log_rejection(activation, "start or reset")
            failure = FailWorkflowExecution(failure=_build_failure())
            return _complete_with(WorkflowCommand(fail_workflow_execution=failure))
        self._has_started |= any(job.HasField("initialize_workflow") for job in activation.jobs)
        if not self._has_started:
            return _complete_with(*_reject_queries(activation))
        responses = self._remove_rejected_messages(activation)
        for job in activation.jobs:
            _fail_forged_result(job)
        completion = self._activate(activation)
        if completion.HasField("successful"):
            for command in completion.successful.commands:
                self._sign_command(command)
            for response in responses:  # first, because no command may follow the end of the run
                completion.successful.commands.insert(0, response)
        return completion

    def _must_fail_run(self, job: jobs.WorkflowActivationJob) -> bool:
        if job.HasField("update_random_seed"):  # a reset, which would run an old request again
            return True
        return job.HasField("initialize_workflow") and not self._is_authentic_start(job.initialize_workflow)

    def _is_authentic_start(self, start: jobs.InitializeWorkflow) -> bool:
        is_sweep = start.workflow_type == _SWEEP_WORKFLOW and start.workflow_id.startswith(SWEEP_ID)
        if is_sweep:  # the schedule would pass a forged outcome of one sweep to all later ones
            for outcome in filter(
                _has_rejected_payload, (start.last_completion_result, start.continued_failure)
            ):
                outcome.Clear()
        if _has_rejected_payload(start):
            return False
        if is_sweep:
            # The sweeper's schedule sends the same input each time, by design.
            return bool(start.arguments) and not start.headers
        # A start by another run names that run. It may wait for days, if the backend stops in between.
        origin = start.continued_from_execution_run_id or start.parent_workflow_info.run_id
        fields = (start.workflow_id, start.workflow_type, origin)
        received = None if origin else start.start_time.seconds
        return self._signer.is_valid("start", fields, start.headers, received=received)

    def _remove_rejected_messages(self, activation: jobs.WorkflowActivation) -> list[WorkflowCommand]:
        """Remove the signals and Updates that are not authentic, and return the responses to those Updates."""
        responses: list[WorkflowCommand] = []
        for index, job in reversed(list(enumerate(activation.jobs))):
            if self._is_authentic_message(job, activation.timestamp.seconds):
                continue
            self._log_rejection(activation, "signal or Update")
            if job.HasField("do_update"):
                response = WorkflowCommand()
                response.update_response.protocol_instance_id = job.do_update.protocol_instance_id
                response.update_response.rejected.CopyFrom(_build_failure())
                responses.append(response)
            del activation.jobs[index]
        return responses

    def _is_authentic_message(self, job: jobs.WorkflowActivationJob, now: int) -> bool:
        workflow_id = self._info.workflow_id
        signal = job.signal_workflow
        update = job.do_update
        if job.HasField("signal_workflow"):
            is_signed = self._signer.is_valid("signal", (workflow_id, signal.signal_name), signal.headers)
        elif job.HasField("do_update"):
            fields = (workflow_id, update.name, update.id)
            is_signed = self._signer.is_valid("update", fields, update.headers, received=now)
        else:
            return True
        return is_signed and not _has_rejected_payload(job)

    def _sign_command(self, command: WorkflowCommand) -> None:
        workflow_id = self._info.workflow_id
        run_id = self._info.run_id
        match command.WhichOneof("variant"):
            case "schedule_activity":
                activity = command.schedule_activity
                self._sign(
                    "activity", (run_id, activity.activity_type, activity.activity_id), activity.headers
                )
            case "start_child_workflow_execution":
                child = command.start_child_workflow_execution
                self._sign("start", (child.workflow_id, child.workflow_type, run_id), child.headers)
            case "continue_as_new_workflow_execution":
                successor = command.continue_as_new_workflow_execution
                workflow_type = successor.workflow_type or self._info.workflow_type
                self._sign("start", (workflow_id, workflow_type, run_id), successor.headers)
            case "signal_external_workflow_execution":
                signal = command.signal_external_workflow_execution
                target = signal.child_workflow_id or signal.workflow_execution.workflow_id
                self._sign("signal", (target, signal.signal_name), signal.headers)
            case _:
                pass

    def _sign(
        self, kind: MessageKind, fields: tuple[str, ...], headers: MutableMapping[str, Payload]
    ) -> None:
        for name, value in self._signer.sign(kind, fields, headers).items():
            headers[name].CopyFrom(value)

    def _log_rejection(self, activation: jobs.WorkflowActivation, what: str) -> None:
        if not activation.is_replaying:
            _LOG.warning("Rejected an unauthenticated %s of the workflow %r.", what, self._info.workflow_id)


def _fail_forged_result(job: jobs.WorkflowActivationJob) -> None:
    """Replace the outcome of an activity or child with a failure that proves nothing, unless a worker reported it."""
    kind = job.WhichOneof("variant")
    if kind not in ("resolve_activity", "resolve_child_workflow_execution"):
        return
    result = getattr(job, kind).result
    cause: Failure = result.failed.failure.cause
    if (
        _has_rejected_payload(result)
        or (result.HasField("completed") and not result.completed.HasField("result"))
        or (cause.HasField("application_failure_info") and not cause.HasField("encoded_attributes"))
    ):
        failure = Failure(message=REJECTED_MESSAGE, cause=_build_failure())
        is_activity = kind == "resolve_activity"
        (
            failure.activity_failure_info if is_activity else failure.child_workflow_execution_failure_info
        ).SetInParent()
        result.failed.failure.CopyFrom(failure)


def _reject_queries(activation: jobs.WorkflowActivation) -> Iterator[WorkflowCommand]:
    for job in activation.jobs:
        if job.HasField("query_workflow"):
            response = WorkflowCommand()
            response.respond_to_query.query_id = job.query_workflow.query_id
            response.respond_to_query.failed.CopyFrom(_build_failure())
            yield response


def _has_rejected_payload(value: object) -> bool:
    """Return whether the codec rejected a payload anywhere in a message, or in a repeated or map field."""
    if isinstance(value, Payload):
        return StrictKeyRing.is_rejected(value)
    if isinstance(value, Message):
        return any(_has_rejected_payload(item) for field, item in value.ListFields() if field.message_type)
    items: Any = value
    if isinstance(value, Mapping):
        return any(map(_has_rejected_payload, items.values()))
    return isinstance(value, MutableSequence) and any(map(_has_rejected_payload, items))


def _build_failure() -> Failure:
    info = ApplicationFailureInfo(type=REJECTED_ERROR_TYPE, non_retryable=True)
    return Failure(message=REJECTED_MESSAGE, application_failure_info=info)


def _complete_with(*commands: WorkflowCommand) -> WorkflowActivationCompletion:
    completion = WorkflowActivationCompletion()
    completion.successful.SetInParent()
    completion.successful.commands.extend(commands)
    return completion
