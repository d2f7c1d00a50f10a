"""Keeps a saga alive through a bad signal and continue-as-new, bad input from starting one, and shows its steps."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any, cast

from pydantic import BaseModel, ValidationError
from temporalio import worker, workflow
from temporalio.api.sdk.v1 import WorkflowMetadata
from temporalio.common import RawValue
from temporalio.converter import PayloadConverter
from temporalio.exceptions import ApplicationError
from temporalio.worker import (
    ExecuteWorkflowInput,
    HandleQueryInput,
    HandleSignalInput,
    WorkflowInboundInterceptor,
    WorkflowInterceptorClassInput,
    WorkflowOutboundInterceptor,
)

from rescind.contract._catalogue import Catalogue
from rescind.saga._local_activities import QUICK_HERE
from rescind.saga._propagation import HandOn, entered_or_undone, has_saga
from rescind.saga._sdk_patches import raise_where_awaited
from rescind.saga._ui_details import LiveDetails, details_of_this_run
from rescind.saga._undoable_interceptor import UnchangedCalls


def misfit(name: str, run: Callable[..., Any], given: Sequence[Any]) -> str:
    """What is wrong with the arguments; empty if they fit.

    A payload that has a model to be read with was read with it by now. What was not read so is the
    wrong number of arguments, null, and bytes.

    Args:
        name: The workflow's name.
        run: Its run method.
        given: The arguments, without `self`.
    """
    wanted = list(inspect.signature(run, eval_str=True).parameters.values())[1:]
    if any(each.kind is each.VAR_POSITIONAL for each in wanted):
        return ""
    needed = [each for each in wanted if each.default is each.empty]
    if not len(needed) <= len(given) <= len(wanted):
        takes = ", ".join(f"`{each.name}` ({_type(each)})" for each in wanted) or "none"
        return f"{name} was given {len(given)} arguments, and takes {len(wanted)}: {takes}"
    for each, value in zip(wanted, given, strict=False):
        if _is_model(each.annotation) and not isinstance(value, each.annotation):
            what = "null" if value is None else f"a {type(value).__name__}"
            return (
                f"{name} was given {what} for `{each.name}`, which has to be a JSON object of {_type(each)}"
            )
    return ""


def _is_model(annotation: object) -> bool:
    return isinstance(annotation, type) and issubclass(annotation, BaseModel)


def _type(parameter: inspect.Parameter) -> str:
    return str(getattr(parameter.annotation, "__name__", parameter.annotation))


CATALOGUE = "rescind_catalogue"
"""The function by which a workflow gets the worker's tools from outside the sandbox."""


def catalogue_here() -> Catalogue:
    """The tools of this workflow's worker, which its plugin hands in from outside the sandbox.

    Raises:
        ApplicationError: The worker has none.
    """
    functions = cast("Mapping[str, Callable[[], Catalogue]]", workflow.extern_functions())
    given = functions.get(CATALOGUE)
    if given is None:
        raise ApplicationError(
            "this worker has no catalogue, so nothing was begun; pass RescindPlugin(tools, ...) to its client",
            type="NoCatalogue",
            non_retryable=True,
        )
    return given()


_METADATA = "__temporal_workflow_metadata"
"""The query by which the Web UI asks for a workflow's details."""


class SagaInterceptor(worker.Interceptor):
    """Worker interceptor: bad input and a bad signal neither wedge nor abandon a saga.

    A workflow that declares `failure_exception_types=[ValidationError]` fails at once when it is started with
    no argument, too many, or null, as it does with one of the wrong form; Temporal alone would try its first
    task for ever. A signal handler's failure does not close a workflow that has a saga: Temporal closes it
    without running its main coroutine's `finally`, so that the saga would be neither sealed nor undone. So it does
    after an error in a condition, and an answer that does not decode: these are raised where the workflow waits.
    A run that continues another as new goes on with its saga.

    Args:
        catalogue: Answers with the worker's tools, for workflows that choose them by name.
    """

    def __init__(self, catalogue: Callable[[], Catalogue]) -> None:
        self._catalogue = catalogue

    def workflow_interceptor_class(
        self,
        input: WorkflowInterceptorClassInput,  # noqa: A002  (Temporal's own parameter name)
    ) -> type[WorkflowInboundInterceptor]:
        """See base class."""
        input.unsafe_extern_functions[CATALOGUE] = self._catalogue
        return _KeepSagas


class QuickHere(worker.Interceptor):
    """Worker interceptor: the steps of quick tools run as local activities on this worker."""

    def workflow_interceptor_class(
        self,
        input: WorkflowInterceptorClassInput,  # noqa: A002  (Temporal's own parameter name)
    ) -> None:
        """See base class."""
        input.unsafe_extern_functions[QUICK_HERE] = lambda: True


class _KeepSagas(WorkflowInboundInterceptor):
    def init(self, outbound: WorkflowOutboundInterceptor) -> None:
        self._details = LiveDetails()
        raise_where_awaited()
        super().init(UnchangedCalls(HandOn(outbound)))

    async def execute_workflow(self, input: ExecuteWorkflowInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        details_of_this_run.set(self._details)
        return await entered_or_undone(lambda: self._run(input))

    async def _run(self, input: ExecuteWorkflowInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        if _bad_input_fails() and (said := misfit(workflow.info().workflow_type, input.run_fn, input.args)):
            raise ApplicationError(
                f"{said}. Nothing was started and nothing has changed. Start it anew with the right input.",
                type=ValidationError.__name__,
                non_retryable=True,
            )
        return await super().execute_workflow(input)

    async def handle_query(self, input: HandleQueryInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        answer = await super().handle_query(input)
        if isinstance(answer, WorkflowMetadata):
            self._details.add_to(answer)
        elif input.query == _METADATA and isinstance(
            answer, RawValue
        ):  # temporalio 1.38 has written it already
            told: WorkflowMetadata = PayloadConverter.default.from_payload(answer.payload, WorkflowMetadata)
            self._details.add_to(told)
            return RawValue(PayloadConverter.default.to_payload(told))
        return answer

    async def handle_signal(self, input: HandleSignalInput) -> None:  # noqa: A002  (Temporal's own parameter name)
        try:
            await super().handle_signal(input)
        except Exception as error:
            if not has_saga() or not workflow.is_failure_exception(error):
                raise
            workflow.logger.error("the signal %s was dropped, the saga goes on: %s", input.signal, error)


def _bad_input_fails() -> bool:
    """Whether this workflow has declared that input of the wrong form is its end."""
    return workflow.is_failure_exception(ValidationError.from_exception_data("", []))
