"""Finds each step of a workflow by an interceptor of the worker, so that nothing in the application changes."""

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
    """Worker interceptor: counts the steps of each workflow, and gives the runs that it knows their trouble."""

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
        return type("_CountedHere", (_Counted,), {"runs": self.runs})


class _InActivity(ActivityInboundInterceptor):
    def __init__(self, next: ActivityInboundInterceptor, runs: Mapping[str, Run]) -> None:  # noqa: A002  (Temporal's own parameter name)
        super().__init__(next)
        self._runs = runs

    async def execute_activity(self, input: ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        header = input.headers.get(_HEADER)
        root, place, number = json.loads(header.data) if header else ("", "", 0)
        run, order = self._runs.get(root), next(iter(input.args), None)
        if run is None or _is_errand(order):
            return await super().execute_activity(input)
        step = Step(place, activity.info().activity_type, number)
        return await run.attempt(step, order, lambda: super(_InActivity, self).execute_activity(input))


def _is_errand(order: object) -> bool:
    """Whether an activity is one of Rescind's own, which does nothing in the outside world."""
    return type(order).__module__.startswith("rescind.") and not isinstance(order, ForwardOrder | UndoOrder)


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
            self._counting.root, self._counting.place, counted = json.loads(header.data)
            self._counting.counted.update(counted)
        return await super().execute_workflow(input)


class _Counting(WorkflowOutboundInterceptor):
    """Gives each activity and child workflow its number among those of its type, by a header."""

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

    def _prepare(self, given: StartActivityInput | StartLocalActivityInput) -> None:
        step = Step(self.place, given.activity, self._number(given.activity))
        given.headers = self._with(given.headers, self.place, step.number)
        if run := self._runs.get(self.root):
            order = next(iter(given.args), None)
            given.start_to_close_timeout = run.within(step, given.start_to_close_timeout, order)

    def _number(self, name: str) -> int:
        self.counted[name] += 1
        return self.counted[name]

    def _with(self, headers: Mapping[str, Payload], place: str, rest: object) -> dict[str, Payload]:
        told = json.dumps([self.root, place, rest]).encode()
        return {**headers, _HEADER: Payload(metadata={"encoding": b"binary/plain"}, data=told)}
