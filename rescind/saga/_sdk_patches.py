"""Lets a saga hear of the errors for which Temporal would close its workflow without running any `finally`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeAlias

from temporalio.workflow import _Runtime  # pyright: ignore[reportPrivateUsage]  # no interceptor sees these errors

from rescind.protocol._checkpoint import HEADER
from rescind.saga._saga import QUERY

_Resolve: TypeAlias = Callable[[Any], None]


def raise_where_awaited() -> None:
    """Raise such an error where the workflow waits, for as long as it has a saga: its block is left by it, and undoes.

    They come from the condition of a `wait_condition`, and from an answer that does not decode, where the workflow has
    declared that this ends it. In temporalio 1.35 to 1.38 they leave `_WorkflowInstanceImpl.activate`. Where another
    version has other names for its parts, such a workflow is closed, and the sweeper undoes its saga.
    """
    run: Any = _Runtime.current()

    def ends(error: Exception) -> bool:
        has_saga = run.workflow_get_query_handler(QUERY) is not None or HEADER in run.workflow_info().headers
        return has_saga and bool(run.workflow_is_failure_exception(error))

    if check := getattr(run, "_check_condition", None):
        run._check_condition = _checked(check, ends)  # noqa: SLF001  (the docstring says why)
    for answer, pending in _ANSWERS.items():
        if hasattr(run, answer) and hasattr(run, pending):
            setattr(run, answer, _answered(getattr(run, answer), getattr(run, pending), ends))


_ANSWERS = {
    "_apply_resolve_activity": "_pending_activities",
    "_apply_resolve_child_workflow_execution": "_pending_child_workflows",
}


def _checked(
    check: Callable[[Any, Any], bool], ends: Callable[[Exception], bool]
) -> Callable[[Any, Any], bool]:
    def checked(condition: Any, waiting: Any) -> bool:
        try:
            return check(condition, waiting)
        except Exception as error:
            if not ends(error):
                raise
            waiting.set_exception(error)
            return True

    return checked


def _answered(resolve: _Resolve, pending: dict[int, Any], ends: Callable[[Exception], bool]) -> _Resolve:
    def answered(job: Any) -> None:
        waiting = pending.get(job.seq)
        try:
            resolve(job)
        except Exception as error:
            if waiting is None or not ends(error):
                raise
            waiting._resolve_failure(error)  # noqa: SLF001  (as above)

    return answered
