"""A worker interceptor that identifies steps and injects faults without changes to the application."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping
from typing import Any, NoReturn

from temporalio import activity, workflow
from temporalio.api.common.v1 import Payload
from temporalio.worker import (
    ActivityInboundInterceptor,
    ContinueAsNewInput,
    ExecuteActivityInput,
    ExecuteWorkflowInput,
    Interceptor,
    StartActivityInput,
    StartChildWorkflowInput,
    StartLocalActivityInput,
    WorkflowInboundInterceptor,
    WorkflowInterceptorClassInput,
    WorkflowOutboundInterceptor,
)
from temporalio.workflow import ActivityHandle, ChildWorkflowHandle

from rescind.protocol._messages import ForwardOrder, UndoOrder
from rescind.testing.saga._faults import Run, Step, numbered

_HEADER = "rescind-testing-place"


class StepFinder(Interceptor):
    """Numbers each workflow's activities and passes their attempts to the run's `FaultInjector`."""

    def __init__(self) -> None:
        self.runs: dict[str, Run] = {}

    def intercept_activity(self, next: ActivityInboundInterceptor) -> ActivityInboundInterceptor:  # noqa: A002  (Temporal's own parameter name)
        """See base class."""
        return _InActivity(next, self.runs)

    def workflow_interceptor_class(
        self,
        input: WorkflowInterceptorClassInput,  # noqa: A002  (Temporal's own parameter name)
    ) -> type[WorkflowInboundInterceptor]:
        """See base class."""
        return type("_BoundNumberingInbound", (_Counted,), {"runs": self.runs})


class _InActivity(ActivityInboundInterceptor):
    def __init__(self, next: ActivityInboundInterceptor, runs: Mapping[str, Run]) -> None:  # noqa: A002  (Temporal's own parameter name)
        super().__init__(next)
        self._runs = runs

    async def execute_activity(self, input: ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        header = input.headers.get(_HEADER)
        root, workflow_path, number = json.loads(header.data) if header else ("", "", 0)
        run, params = self._runs.get(root), next(iter(input.args), None)
        if run is None or _is_errand(params):
            return await super().execute_activity(input)
        step = Step(workflow_path, activity.info().activity_type, number)
        return await run.attempt(step, params, lambda: super(_InActivity, self).execute_activity(input))


def _is_errand(params: object) -> bool:
    """Return whether the input belongs to an internal Rescind activity, which has no external effect."""
    return type(params).__module__.startswith("rescind.") and not isinstance(params, ForwardOrder | UndoOrder)


class _Counted(WorkflowInboundInterceptor):
    runs: Mapping[str, Run]

    def init(self, outbound: WorkflowOutboundInterceptor) -> None:
        self._counting = _Counting(outbound, self.runs)
        super().init(self._counting)

    async def execute_workflow(self, input: ExecuteWorkflowInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        header = input.headers.get(_HEADER)
        if header is None:
            self._counting.root = workflow.info().workflow_id
        else:
            self._counting.root, self._counting.place, counts = json.loads(header.data)
            self._counting.counted.update(counts)
        return await super().execute_workflow(input)


class _Counting(WorkflowOutboundInterceptor):
    """Numbers activities and child workflows by type, and passes the number in a header."""

    def __init__(self, next: WorkflowOutboundInterceptor, runs: Mapping[str, Run]) -> None:  # noqa: A002  (Temporal's own parameter name)
        super().__init__(next)
        self._runs = runs
        self.root, self.place, self.counted = "", "", Counter[str]()

    def start_activity(self, input: StartActivityInput) -> ActivityHandle[Any]:  # noqa: A002  (Temporal's own parameter name)
        self._prepare(input)
        return super().start_activity(input)

    def start_local_activity(self, input: StartLocalActivityInput) -> ActivityHandle[Any]:  # noqa: A002  (Temporal's own parameter name)
        self._prepare(input)
        return super().start_local_activity(input)

    async def start_child_workflow(self, input: StartChildWorkflowInput) -> ChildWorkflowHandle[Any, Any]:  # noqa: A002  (Temporal's own parameter name)
        name = numbered(input.workflow, self._number(input.workflow))
        input.headers = self._with(input.headers, f"{self.place}{name}/", {})
        return await super().start_child_workflow(input)

    def continue_as_new(self, input: ContinueAsNewInput) -> NoReturn:  # noqa: A002  (Temporal's own parameter name)
        input.headers = self._with(input.headers, self.place, self.counted)
        super().continue_as_new(input)

    def _prepare(self, options: StartActivityInput | StartLocalActivityInput) -> None:
        step = Step(self.place, options.activity, self._number(options.activity))
        options.headers = self._with(options.headers, self.place, step.number)
        if run := self._runs.get(self.root):
            params = next(iter(options.args), None)
            options.start_to_close_timeout = run.within(step, options.start_to_close_timeout, params)

    def _number(self, name: str) -> int:
        self.counted[name] += 1
        return self.counted[name]

    def _with(
        self, headers: Mapping[str, Payload], workflow_path: str, numbering: object
    ) -> dict[str, Payload]:
        data = json.dumps([self.root, workflow_path, numbering]).encode()
        return {**headers, _HEADER: Payload(metadata={"encoding": b"binary/plain"}, data=data)}
