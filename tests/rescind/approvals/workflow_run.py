"""Stands in for `temporalio.workflow`, so that a test ends each activity and timer of a step that needs approval."""

import asyncio
import sys
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from temporalio import workflow
from temporalio.exceptions import ApplicationError, CancelledError, RetryState

from rescind._core.approvals._payloads import ApprovalStatus
from rescind._core.contract._errors import TAKEN_OVER_FAILURE_TYPE
from rescind._core.protocol._states import GateState
from rescind._core.saga import _state
from rescind._core.saga._approvals import ApprovalCoordinator
from rescind._core.saga._scheduling import make_activity_error
from rescind._core.saga._state import SagaContext
from tests.support.polling import run_until_blocked

NOW, HOUR = datetime(2030, 1, 1, tzinfo=UTC), timedelta(hours=1)
TAKEN_OVER = ApplicationError("taken over", type=TAKEN_OVER_FAILURE_TYPE)
REFUSED = ApplicationError("the ledger refuses", type="RefusedByLedger")
CANCELLED = CancelledError()


class Evicted(BaseException):
    """What the SDK raises for a command while it evicts the workflow from its cache."""


def status(state="waiting", left=3600, **fields):
    return ApprovalStatus(state=GateState(state), left=left, **fields)


def open_saga(key="", undo=None):
    """Return a saga's context, its coordinator and the record of its step `mail#1`."""
    context = SagaContext(key=key)
    approvals = ApprovalCoordinator(context, HOUR, undo)
    approvals.register_update_handlers()
    context.steps.push(context.steps.make_record("mail", "shop.mail", "mail", request={"text": "new"}))
    return context, approvals, context.steps.records[0]


class Run:
    """The running activities by ID, the running timers, and every update of the search attributes."""

    def __init__(self):
        self.activities, self.timers, self.attributes, self.handlers, self.tasks = {}, [], [], {}, []
        self.missing_patches, self.cancellation, self.is_evicted = [], None, False
        self.memo = {}

    async def start(self, coroutine):
        self.tasks.append(task := asyncio.ensure_future(coroutine))
        await run_until_blocked()
        if task.done():
            task.result()
        return task

    async def update(self, verdict, **decision):
        """Validate an Update, and return the task of its handler."""
        handler, validator = self.handlers[verdict]
        validator(argument := {"who": "anna", "note": "seen", **decision})
        return await self.start(handler(argument))

    async def end(self, activity_id, outcome):
        """End an activity with a result or a failure, and return its input."""
        activity = self.activities[activity_id]
        if isinstance(outcome, Exception):
            error = make_activity_error(activity.type, "failed", RetryState.NON_RETRYABLE_FAILURE)
            error.__cause__ = outcome
            activity.result.set_exception(error)
        else:
            activity.result.set_result(outcome)
        await run_until_blocked()
        return activity.input

    async def fire_timer(self):
        [timer] = self.timers
        timer.has_fired = True
        await run_until_blocked()
        return timer

    async def cancel(self, task):
        task.cancel()
        await run_until_blocked()

    def start_activity(self, name, params, *, activity_id, **options):
        self.raise_if_evicted()
        assert activity_id not in self.activities
        result = asyncio.Future()
        self.activities[activity_id] = SimpleNamespace(type=name, input=params, result=result, **options)
        result.add_done_callback(lambda _: self.activities.pop(activity_id))
        return result

    async def wait_condition(self, condition, *, timeout=None, timeout_summary=None):  # noqa: ASYNC109
        timer = SimpleNamespace(duration=timeout, summary=timeout_summary, has_fired=False)
        self.tasks.append(asyncio.current_task())
        self.timers += [timer] if timeout else []
        try:
            while not condition():
                if timer.has_fired:
                    raise TimeoutError
                await asyncio.sleep(0)
        finally:
            self.timers = [each for each in self.timers if each is not timer]

    async def sleep(self, seconds, *, summary=None):
        with suppress(TimeoutError):
            await self.wait_condition(lambda: False, timeout=seconds, timeout_summary=summary)

    def raise_if_evicted(self):
        if self.is_evicted:
            raise Evicted


@pytest.fixture
async def run(monkeypatch):
    run = Run()
    info = SimpleNamespace(
        workflow_id="order",
        workflow_type="Order",
        first_execution_run_id="first",
        run_id="reset",
        task_queue="shop",
        continued_run_id=None,
        parent=None,
        get_current_history_length=lambda: 3,
    )
    functions = {
        "info": lambda: info,
        "now": lambda: NOW,
        "patched": lambda name: name not in [patch.value for patch in run.missing_patches],
        "cancellation_reason": lambda: run.cancellation,
        "start_activity": run.start_activity,
        "wait_condition": run.wait_condition,
        "sleep": run.sleep,
        "upsert_memo": run.memo.update,
        "get_current_details": str,
        "set_current_details": lambda _: run.raise_if_evicted(),
        "get_query_handler": lambda _: None,
        "current_update_info": lambda: SimpleNamespace(id="update"),
        "get_update_handler": lambda name: run.handlers.get(name, [None])[0],
        "set_update_handler": lambda name, handler, validator: run.handlers.update(
            {name: (handler, validator)}
        ),
        "upsert_search_attributes": lambda new: run.attributes.append(
            {each.key.name: each.value for each in new}
        ),
    }
    stand_in = SimpleNamespace(**vars(workflow) | functions)
    for name, module in sys.modules.copy().items():
        if name.startswith("rescind.") and vars(module).get("workflow") is workflow:
            monkeypatch.setattr(module, "workflow", stand_in)
    monkeypatch.setattr(_state, "is_other_task_cancelled", lambda: False)
    yield run
    run.is_evicted = True
    for task in (*run.tasks, *(each.result for each in run.activities.values())):
        task.cancel()
    await asyncio.gather(*run.tasks, return_exceptions=True)
    await run_until_blocked()
