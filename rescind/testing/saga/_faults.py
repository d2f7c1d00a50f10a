"""Injects faults into one workflow run and records what each step does."""

import asyncio
import inspect
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from itertools import dropwhile
from typing import Any, TypeAlias

from temporalio import activity
from temporalio.exceptions import ApplicationError

from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.approvals._payloads import RequestApprovalInput
from rescind._core.contract._errors import get_failure_type
from rescind._core.contract._tool import ATTEMPT_OVERHEAD, AnyTool
from rescind._core.protocol._keys import get_application_queue
from rescind._core.protocol._payloads import ForwardInput, SealInput, StepNeedsApproval, StepRef, UndoInput
from rescind._core.protocol._remote_calls import BeginRemoteInput
from rescind._core.protocol._saga_activities import DeclarePivotInput
from rescind._core.worker.runtime._runtime import fault_injector, lookup_fault_injector
from rescind._core.worker.runtime._tool_values import build_tool_call
from rescind.evidence import Refused, Unproven
from rescind.testing._harness import SimulatedCrash
from rescind.testing.saga._broken_undos import UndoHistory
from rescind.testing.saga._call_log import CallLog, ToolFunction
from rescind.testing.saga._http._injector import HttpFault, HttpInjector
from rescind.testing.saga._lookup_probe import PROBE_TIMEOUT, LookupProbe
from rescind.testing.saga._names import INJECTED_PREFIX, UNDO_PREFIX
from rescind.testing.saga._snapshot_diff import FlatSnapshot, diff_snapshots, invert_change

ActivityCall: TypeAlias = Callable[[], Awaitable[Any]]

_MAX_LOST_RESPONSES = 10
"""Bounds consecutive lost responses, because a retry policy may be unlimited."""

_ASSUMED_STEPS = 10
"""A run that calls one activity more often than the baseline has steps is polling. This limits the baseline itself."""

_RETRY_DELAY_SECONDS = 0.1
"""Overrides the retry policy's interval after a lost response, since tests need no backoff."""

_HOLD_SECONDS = 1.0
"""How long a call is held after its workflow is cancelled or terminated, unless the workflow closes first."""

_MAX_HOLD_SECONDS = 30.0
"""The hold is extended up to this limit while the workflow is busy, for example with undos on a slow machine."""

_CRASH_DETECTION_SECONDS = 2.0
"""Added to three times the step's baseline duration to get the timeout that detects a crash."""

_TOOL_TIMEOUT_MARGIN = timedelta(seconds=6)
"""Some tools send nothing if the attempt has less time left than this."""


class Fault(StrEnum):
    """A fault that `check_saga` can inject. The report shows each fault with the words in quotation marks.

    - `FAILS`, "permanent failure": A step fails permanently, before its effect.
    - `LOST_ONCE`, "response lost once": A step or compensation loses one response. The last step's compensation may
      run only in a cancelled workflow, so include `CANCELLED` to test it.
    - `LOST`, "every response lost": A step loses every response, until the retry policy gives up or ten times.
    - `KILLED`, "worker crash after the call": The worker crashes after a step's call.
    - `CANCELLED`, "workflow cancelled": The workflow is cancelled while a step's call is in flight.
    - `TERMINATED`, "workflow terminated": The workflow is terminated while a step's call is in flight.
    - `FAILS_ONCE`, "first attempt fails": A compensation's first attempt fails.
    - `REGRETTED`, "undo after completion": The saga is undone after it has completed. This needs Rescind. With
      `LOST_ONCE` or `LOOKUP_LAGS`, a saga whose steps have recovered from that fault is undone too, which shows whether
      a retry or a lookup gives the compensation the result that it needs.
    - `RESTARTED`, "workflow ID restarted": The workflow is terminated in a step, and started with the same ID and input
      before any sweep.
    - `LOOKUP_LAGS`, "earliest lookup": A step's last response is lost, so its lookup runs immediately, or after a
      stated `max_provider_delay`.
    - `REPEATED`, "input repeated": The check completes a run, starts a second one with the same input and another
      workflow ID, and tries to undo the second. That undo must keep the first run's work. For example, a second sale
      may make its own payment, but its undo must not refund the first sale's. If both runs commit, a further pair has
      its first run undone, which must keep the second's work or alert an operator.
    - `REPEATED_REQUEST_LOST`, "input repeated, request lost": Like `REPEATED`, but the last request of a step in the
      second run never arrives.
    - `LOOKUP_CONTRACT`, "lookup questioned": A lookup is called directly, before the workflow goes on. It must find
      nothing for a call that was never made, and find a call that has returned within `max_provider_delay`. If it
      searches by key and the compensation works, the call is then repeated under up to a hundred other keys. The lookup
      must find the last of those calls, and all are compensated. The repeats stop if the provider declines or ignores a
      call, or never answers within 0.2 seconds. The run also fails if the lookup raises an error or returns `False` or
      `[]` for "not found", gives a value of another type than the call's, takes another record for the call's effect,
      or makes the effect itself.
    - `PENDING`, "never confirmed": A step's effect is never confirmed. The call gets one short attempt, and if it
      returns all the same, the workflow is cancelled. This needs a `World` with `keep_pending`.
    - `HTTP_ERROR`, "HTTP error": One request of an `undoable` step or a `Tool` fails inside its HTTP client, below the
      client's retries, so that the step's own error handling runs. There is a run for each of these cases:

      - The provider applies a write, but the client gets a 504, times out, or loses its connection. With `REGRETTED`,
        one such saga is then undone, which shows whether the step has recovered the right result. That undo is skipped
        if the step has sent an idempotency key twice.
      - A write that is not the call's first gets a 403.
      - A compensation's write gets a 503, or cannot connect. To test the last step's compensation, include `REGRETTED`
        or `CANCELLED`.
      - The call's response is lost, and the lookup gets a 503.

      The fault reaches httpx, requests, aiohttp, boto3 and Stripe's SDK, also if a fake answers them in the test's
      process, such as `httpx.MockTransport`, `responses` or moto's `mock_aws`.

      Every request counts as a write, except for GET, HEAD, OPTIONS and AWS's usual reads, such as `DescribeServices`.
      Of a function's writes, the first two and the last are failed. A 504 or 503 also answers the client's identical
      resends, which are not applied. That and the lookup's outage end after five requests or 20 seconds.

      A run with an HTTP error appears in `SagaCheck.points` only if it fails, and fails only if the step's own effect
      is wrong. It is left out if a write is repeated with the same key, such as `Idempotency-Key` or AWS's
      `ClientToken`, because public fakes ignore those keys. A header that only correlates logs is no key. If the run
      times out, it is left out with all that have not started. But if a compensation ignores its error and the lookup
      never confirms the undo, the run fails despite a timeout or an alert, unless `leftovers` or `told` excuses it.

    Leave out `REPEATED` and `REPEATED_REQUEST_LOST` if the application never sees the same input twice.

    Injected errors pass through `rejected`, `refused`, the classifier and the retry policy. If an `undoable` activity
    lists no errors, its permanent failure has an unknown outcome, as in production. If that alerts an operator, the
    report says `WARN`.
    """

    FAILS = "fails for good"
    LOST_ONCE = "its reply is lost once"
    LOST = "its reply is lost each time"
    KILLED = "the worker dies after it"
    CANCELLED = "the workflow is cancelled in it"
    TERMINATED = "the workflow is terminated in it"
    FAILS_ONCE = "fails at first"
    REGRETTED = "the saga is undone after its success"
    RESTARTED = "the workflow is terminated and started again"
    LOOKUP_LAGS = "its reply is lost and its lookup runs as early as declared"
    REPEATED = "the input of a committed run is submitted again"
    REPEATED_REQUEST_LOST = "its request is lost when the input of a committed run is submitted again"
    PENDING = "its effect is never confirmed"
    HTTP_ERROR = "one of its HTTP requests fails"
    LOOKUP_CONTRACT = "its lookup is asked before and after the call"

    @property
    def label(self) -> str:
        """The description shown in reports."""
        return _FAULT_LABELS[self]


_FAULT_LABELS = {
    Fault.FAILS: "permanent failure",
    Fault.LOST_ONCE: "response lost once",
    Fault.LOST: "every response lost",
    Fault.KILLED: "worker crash after the call",
    Fault.CANCELLED: "workflow cancelled",
    Fault.TERMINATED: "workflow terminated",
    Fault.FAILS_ONCE: "first attempt fails",
    Fault.REGRETTED: "undo after completion",
    Fault.RESTARTED: "workflow ID restarted",
    Fault.LOOKUP_LAGS: "earliest lookup",
    Fault.REPEATED: "input repeated",
    Fault.REPEATED_REQUEST_LOST: "input repeated, request lost",
    Fault.PENDING: "never confirmed",
    Fault.HTTP_ERROR: "HTTP error",
    Fault.LOOKUP_CONTRACT: "lookup questioned",
}


STEP_FAULTS = (Fault.LOST_ONCE, Fault.LOST, Fault.KILLED, Fault.CANCELLED, Fault.TERMINATED, Fault.RESTARTED)
"""Injected into every step, in addition to `Fault.FAILS`."""

UNDO_FAULTS = (Fault.FAILS_ONCE, Fault.LOST_ONCE)
"""Injected into activities that run only after a step has failed."""

_LOST_RESPONSES_BY_FAULT = {
    Fault.LOST_ONCE: 1,
    Fault.LOST: _MAX_LOST_RESPONSES,
    Fault.KILLED: 1,
    Fault.LOOKUP_LAGS: 1,
}


@dataclass(frozen=True, slots=True)
class ActivityKey:
    """Identifies a scheduled activity across runs.

    Attributes:
        workflow_path: Path of the child workflow that scheduled it. Empty for the root workflow.
        activity: The activity type.
        number: Its position among that workflow's activities of the same type, starting at 1.
    """

    workflow_path: str
    activity: str
    number: int


class FaultInjector:
    """Injects the faults of one workflow run and records its activity attempts.

    Args:
        plan: The fault for each step.
        baseline_seconds: Each step's duration without faults.
        snapshot: Reads the external state.
        stop: Cancels or terminates the workflow.
        is_busy: Returns whether the workflow with this ID is doing more than waiting for one activity.
        keep_pending: Returns a block whose effects the provider never confirms.
        find_tool: Returns the tool with this name, if this process declares it.
        note_progress: Is called when the run advances, which it can do only a limited number of times.
        scope: Runs with the same scope share locks, resources and effect IDs in the ledger.
        http_fault: The request that fails, if `plan` has `Fault.HTTP_ERROR`.
        probe: Questions the lookups, if `plan` has `Fault.LOOKUP_CONTRACT`.

    Attributes:
        steps: The display name of each step, in start order.
        reached: Steps whose fault was triggered.
        failures: The error of each step whose last attempt failed.
        steps_by_change: The steps that were running when each state change was observed.
        durations: Each step's longest attempt, in seconds.
        closed: Set by the runner when the workflow ends.
        idle: Set while no attempt is running.
        sagas: The ID of each Rescind saga, with its number among the workflow's sagas.
        sagas_before_restart: Those that belong to the terminated workflow of a restart.
        steps_by_effect: The display name for each effect key in the ledger.
        call_names: The display name of each remote step, by its name in the ledger.
        pivots: The saga of each call that was announced as a pivot, by effect key.
        tools: The tool of each step that has one, by display name.
        steps_after_commit: The ordinary activities that ran after a saga block.
        intercepted: The task queue, activity type and activity ID of every attempt.
        awaiting_approval: The steps for which an approval was requested, and which were not called afterwards.
        http: Watches the steps' HTTP requests.
        undos: How the compensations have ended.
        calls: What the steps' functions have done.
        requests: The tool and the request of each step, by effect key.
    """

    def __init__(
        self,
        plan: dict[ActivityKey, Fault],
        baseline_seconds: Mapping[ActivityKey, float],
        snapshot: Callable[[], Awaitable[FlatSnapshot]],
        stop: Callable[[Fault], Awaitable[object]],
        is_busy: Callable[[str], Awaitable[bool]],
        *,
        keep_pending: Callable[[], AbstractAsyncContextManager[None]],
        find_tool: Callable[[str], AnyTool | None],
        note_progress: Callable[[], None],
        scope: str,
        http_fault: HttpFault | None = None,
        probe: LookupProbe | None = None,
    ) -> None:
        self.scope = scope
        self.http = HttpInjector(http_fault)
        self.probe = probe
        self.undos = UndoHistory()
        self.calls = CallLog()
        self.requests = dict[str, tuple[str, object]]()
        self.awaiting_approval = dict[str, str]()
        self.tools = dict[str, AnyTool]()
        self._find_tool = find_tool
        self.plan = plan
        self.steps = dict[ActivityKey, str]()
        self.reached = set[ActivityKey]()
        self.failures = dict[ActivityKey, str]()
        self.call_names = dict[str, str]()
        self.steps_by_change = dict[str, tuple[str, ...]]()
        self.durations = dict[ActivityKey, float]()
        self.sagas = dict[str, int]()
        self.sagas_before_restart = set[str]()
        self.steps_by_effect = dict[str, str]()
        self.steps_after_commit = set[str]()
        self.intercepted = set[tuple[str, str, str]]()
        self.pivots = dict[str, str]()
        self.closed = asyncio.Event()
        self.idle = asyncio.Event()
        self.idle.set()
        self._baseline_seconds = baseline_seconds
        self._snapshot = snapshot
        self._stop = stop
        self._keep_pending = keep_pending
        self._is_busy = is_busy
        self._note_progress = note_progress
        self._calls_by_type = Counter[str]()
        self._calls = Counter[ActivityKey]()
        self._lost = Counter[ActivityKey]()
        self._running = Counter[str]()
        self._numbers = dict[str, int]()
        self._uncalled = dict[tuple[str, str], str]()  # remote steps' keys, by activity type and ID
        self._makers = defaultdict[str, list[tuple[str, ...]]](list)
        self._made = set[str]()
        self._reverting = set[str]()
        self._is_sealed = False
        self._max_hold_seconds = _MAX_HOLD_SECONDS
        self._last_snapshot = FlatSnapshot()
        self._snapshot_lock = asyncio.Lock()

    async def take_initial_snapshot(self) -> FlatSnapshot:
        """Take the initial snapshot."""
        self._last_snapshot = await self._snapshot()
        return self._last_snapshot

    def get_attempt_timeout(
        self, step: ActivityKey, configured: timedelta | None, params: object
    ) -> timedelta | None:
        """Return the attempt's timeout, shortened if it will crash or wait in vain, so that it ends quickly."""
        if configured and self.plan.get(step) is Fault.LOOKUP_CONTRACT:
            return configured + PROBE_TIMEOUT
        if self.plan.get(step) not in (Fault.KILLED, Fault.PENDING):
            return configured
        timeout = timedelta(seconds=_CRASH_DETECTION_SECONDS + 3 * self._baseline_seconds.get(step, 0))
        if isinstance(params, ForwardInput):
            timeout += ATTEMPT_OVERHEAD + _TOOL_TIMEOUT_MARGIN
        return min(configured or timeout, timeout)

    def number_saga(self, saga: str) -> int:
        """Return a saga's number among the workflow's sagas, and assign the next one if it is new."""
        return self.sagas.get(saga) or self._numbers.setdefault(saga, len(self._numbers) + 1)

    def note_restart(self) -> None:
        """Give the sagas of the restarted workflow the same numbers as those of the terminated one."""
        self.sagas_before_restart.update(self.sagas)
        self._numbers.clear()

    def observe_activity(self, params: object) -> None:
        """Record an attempt of any activity, and the saga and step that it belongs to."""
        info = activity.info()
        self.intercepted.add((get_application_queue(info.task_queue), info.activity_type, info.activity_id))
        if info.attempt == 1:
            self._calls_by_type[info.activity_type] += 1
            if self._calls_by_type[info.activity_type] <= (len(self._baseline_seconds) or _ASSUMED_STEPS):
                self._note_progress()
        if isinstance(params, BeginRemoteInput):  # the call must end before its shortened deadline
            self._max_hold_seconds = _HOLD_SECONDS
        if isinstance(params, ForwardInput | SealInput):
            self._is_sealed = isinstance(params, SealInput)
        if isinstance(params, DeclarePivotInput):
            self.pivots[params.key] = params.saga
        if isinstance(params, RequestApprovalInput) and not params.has_failed:
            self.awaiting_approval[params.key] = params.step.removesuffix("#1")
        if isinstance(params, ForwardInput):
            self.awaiting_approval.pop(params.key, None)
            self.requests[params.key] = params.tool, params.request
            number = self.sagas[params.saga] = self.number_saga(params.saga)
            if remote := REMOTE_DECLARATIONS.get(params.tool):
                if params.key in self.steps_by_effect:
                    return
                with suppress(ValueError):  # a step with an invalid request makes no call
                    call = build_tool_call(remote.tool, params.key, params.request)
                    self._uncalled[remote.name, call.request.remote_id or call.key] = params.key
            name = params.step.removesuffix("#1")
            self.steps_by_effect[params.key] = f"{name} of saga {number}" if number > 1 else name
            if tool := self._find_tool(params.tool):
                self.tools[self.steps_by_effect[params.key]] = tool

    def watch_lookups(self, params: object) -> None:
        """Watch the requests and answers of the lookups that the current activity runs for its step."""
        if isinstance(params, StepRef) and (step := self.steps_by_effect.get(params.key)):
            lookup_fault_injector.set(
                lambda function: self.http.watch_lookup(self.calls.watch_lookup(function, step), step)
            )

    def note_outcome(self, params: object, outcome: object) -> None:
        """Record what an activity has returned to the workflow, if it concerns a step."""
        if isinstance(params, StepRef) and (step := self.steps_by_effect.get(params.key)):
            self.calls.note_outcome(step, outcome)

    def add_call_names(self, steps: Collection[str]) -> set[str]:
        """Return the steps' names together with those of their remote calls in this run."""
        return {*steps, *(call for step, call in self.call_names.items() if step in steps)}

    def list_changes(self) -> list[tuple[str, tuple[str, ...]]]:
        """Return each change that no undo has reverted, with the steps that were running. Equal ones are repeated."""
        return [(change, steps) for change, makers in self._makers.items() for steps in makers]

    def get_steps_after_failure(self) -> list[ActivityKey]:
        """Return the steps that started after the last planned failure, without the compensations."""
        failed = next(reversed(self.plan))
        tracked = set(self.steps_by_effect.values())
        return [
            step
            for step, name in list(dropwhile(lambda item: item[0] != failed, self.steps.items()))[1:]
            if name in tracked or not (name.startswith(UNDO_PREFIX) or name in self._reverting)
        ]

    def _format_step_name(self, step: ActivityKey, params: object) -> str:
        if isinstance(params, ForwardInput | UndoInput):
            name = self.steps_by_effect.get(params.key, params.step)
            return UNDO_PREFIX + name if isinstance(params, UndoInput) else name
        return f"{step.workflow_path}{format_numbered_name(step.activity, step.number)}"

    def _name_remote_step(self, activity_type: str, name: str) -> None:
        """Give a remote step the name of its call: the ledger's `charge_card` is the activity `ChargeCard`."""
        if self._uncalled and (key := self._uncalled.pop((activity_type, activity.info().activity_id), None)):
            self.tools[name] = self.tools[self.steps_by_effect[key]]
            self.call_names[self.steps_by_effect[key]] = name
            self.steps_by_effect[key] = name

    async def run_attempt(self, step: ActivityKey, params: object, execute: ActivityCall) -> Any:
        """Run one attempt of a step, injecting its fault."""
        name = self._format_step_name(step, params)
        started = time.monotonic()
        self._name_remote_step(step.activity, name)
        self.steps.setdefault(step, name)
        if self._is_sealed and not isinstance(params, UndoInput):
            self.steps_after_commit.add(name)
        self._running[name] += 1
        self.idle.clear()
        try:
            result = await self._execute_with_fault(step, params, execute)
        except SimulatedCrash:
            activity.raise_complete_async()  # never completed, so the attempt times out
        except Exception as error:
            if get_failure_type(error) == StepNeedsApproval.__name__:
                del self.steps[step]  # another activity makes the call, once it is approved
                self.failures.pop(step, None)
                raise
            self.failures[step] = f"{name}: {error}"
            if isinstance(params, UndoInput):
                self.undos.note_failure(name, error, started)
            raise
        else:
            self.failures.pop(step, None)
            if isinstance(params, UndoInput):
                self.undos.note_success(name, result)
            return result
        finally:
            self.durations[step] = max(self.durations.get(step, 0), time.monotonic() - started)
            await asyncio.shield(self._end_attempt(name))  # a cancellation may arrive only now

    async def _end_attempt(self, name: str) -> None:
        try:
            await self._attribute_changes()
        finally:
            self._running[name] -= 1
            if not self._running.total():
                self.idle.set()

    async def _execute_with_fault(self, step: ActivityKey, params: object, execute: ActivityCall) -> Any:
        fault = self.plan.get(step)
        if isinstance(params, ForwardInput | UndoInput):
            fault_injector.set(lambda function: self._wrap_call(function, step, params.tool))
        if fault is None:
            return await execute()
        if fault is Fault.LOOKUP_CONTRACT:
            if self.probe is None or not isinstance(params, ForwardInput):
                return await execute()
            return await self.probe.run_attempt(self.steps[step], params, execute, self._snapshot, self.calls)
        if fault is Fault.HTTP_ERROR:
            return await self._execute_with_http_fault(step, execute)
        if fault is Fault.PENDING:
            self.reached.add(step)
            async with self._keep_pending():
                result = await execute()
            await self._stop(Fault.CANCELLED)  # the workflow may now wait a day for the confirmation
            return result
        if isinstance(params, ForwardInput | UndoInput):
            return await execute()  # `_wrap_call` injects the fault
        await self._inject_before_call(step, fault, None)
        try:
            result = await execute()
        except Exception, asyncio.CancelledError:
            raise
        except BaseException:
            # After `raise_complete_async`, the call has been made, and a webhook delivers its result.
            self._inject_after_call(step, fault)
            raise
        self._inject_after_call(step, fault)
        return result

    async def _execute_with_http_fault(self, step: ActivityKey, execute: ActivityCall) -> Any:
        """Run an attempt. If its request is the one that fails, shorten the delay before the retry."""
        self.reached.add(step)
        has_failed_before = self.http.record.request is not None
        try:
            return await execute()
        except ApplicationError as error:
            if has_failed_before or self.http.record.request is None or error.non_retryable:
                raise
            self._note_progress()
            delay = timedelta(seconds=_RETRY_DELAY_SECONDS)
            raise ApplicationError(
                error.message,
                *error.details,
                type=error.type,
                category=error.category,
                next_retry_delay=delay,
            ) from error.__cause__

    def _wrap_call(self, function: ToolFunction, step: ActivityKey, tool: str) -> ToolFunction:
        """Watch a step's function, and inject between the ledger write and the provider, where real faults occur."""
        fault = self.plan.get(step)
        function = self.calls.watch_call(function, self.steps[step])
        if fault is None or fault is Fault.HTTP_ERROR:
            return self.http.watch_call(function, self.steps[step])
        if fault in (Fault.PENDING, Fault.LOOKUP_CONTRACT):
            return function
        return self._wrap_tool_function(function, step, fault, tool)

    def _wrap_tool_function(
        self, function: ToolFunction, step: ActivityKey, fault: Fault, tool: str
    ) -> ToolFunction:
        """Wrap a tool function with the fault. A synchronous function stays synchronous and runs in a thread."""
        if inspect.iscoroutinefunction(function):

            async def with_fault(argument: object) -> object:
                await self._inject_before_call(step, fault, tool)
                result = await function(argument)
                self._inject_after_call(step, fault)
                return result

            return with_fault
        loop = asyncio.get_running_loop()

        def with_fault_in_thread(argument: object) -> object:
            injection = self._inject_before_call(step, fault, tool)
            asyncio.run_coroutine_threadsafe(injection, loop).result()
            result = function(argument)
            self._inject_after_call(step, fault)
            return result

        return with_fault_in_thread

    async def _inject_before_call(self, step: ActivityKey, fault: Fault, tool: str | None) -> None:
        self._calls[step] += 1
        is_first = self._calls[step] == 1
        if fault is Fault.FAILS:
            self.reached.add(step)
            raise _make_permanent_error(tool)
        if fault is Fault.REPEATED_REQUEST_LOST:
            self.reached.add(step)
            raise _make_last_connection_error("request lost", tool)
        if fault is Fault.FAILS_ONCE and is_first:
            self.reached.add(step)
            raise _make_connection_error("transient failure")
        if fault in (Fault.CANCELLED, Fault.TERMINATED, Fault.RESTARTED) and is_first:
            self.reached.add(step)
            await self._stop(fault)
            await self._hold_until_workflow_idle(activity.info().workflow_id or "")

    async def _hold_until_workflow_idle(self, workflow_id: str) -> None:
        """Hold a call until its workflow has closed or is waiting only for this call."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self._max_hold_seconds):
                while not self.closed.is_set():
                    with suppress(TimeoutError):
                        await asyncio.wait_for(self.closed.wait(), _HOLD_SECONDS)
                    if not await self._is_busy(workflow_id):
                        return

    def _inject_after_call(self, step: ActivityKey, fault: Fault) -> None:
        if self._lost[step] >= _LOST_RESPONSES_BY_FAULT.get(fault, 0):
            return
        self._lost[step] += 1
        self._note_progress()
        self.reached.add(step)
        if fault is Fault.KILLED and not activity.info().is_local:
            raise SimulatedCrash(step.activity)
        if fault is Fault.LOOKUP_LAGS:  # without a retry, only the declared delay precedes the lookup
            raise Unproven(f"{INJECTED_PREFIX}: response lost")
        raise _make_connection_error("response lost")

    async def _attribute_changes(self) -> None:
        """Take a snapshot after an attempt, and attribute new changes to the running steps."""
        async with self._snapshot_lock:
            current = await self._snapshot()  # a step can start and take effect meanwhile
            never_called = {self.steps.get(step) for step, fault in self.plan.items() if fault is Fault.FAILS}
            running = tuple(sorted(name for name in +self._running if name not in never_called))
            for change in diff_snapshots(self._last_snapshot, current):
                self._attribute_change(change, running)
                self.undos.effective.update(running)
            self.undos.unreverted = {steps[0] for _, steps in self.list_changes() if len(steps) == 1}
            if self._made.intersection(self._last_snapshot - current):
                self._reverting.update(running)
            self._made.update(current - self._last_snapshot)
            self._last_snapshot = current

    def _attribute_change(self, change: str, running: tuple[str, ...]) -> None:
        """Attribute a change to the running steps, unless an undo has only restored an earlier step's work.

        Once February's charge is refunded, the balance, or the one of two equal entries that remains, is January's.
        """
        inverse = invert_change(change)
        makers = self._makers[change]
        reverted = self._makers[inverse]
        if reverted and any(UNDO_PREFIX + step in running for step in reverted[-1]):
            reverted.pop()
            if reverted:
                self.steps_by_change[inverse] = reverted[-1]
        else:
            makers.append(running)
        self.steps_by_change[change] = makers[-1] if makers else running


def _make_permanent_error(tool: str | None) -> Exception:
    """Return the error with which the step would really be declined.

    A `Tool` raises `Refused`. An activity's error proves nothing unless `undoable` lists its type.
    """
    message = f"{INJECTED_PREFIX}: permanent failure"
    declared: Any = next(
        (entry.declared for entry in UNDOABLE_ACTIVITIES.values() if entry.tool.name == tool), None
    )
    if tool and declared is None:
        return Refused(message)
    if tool is None:  # the activity may be the call of a remote step
        info = activity.info()
        remote = {(each.name, each.target): each for each in REMOTE_DECLARATIONS.values() if not each.service}
        declared = remote.get((info.activity_type, info.task_queue)) or remote.get((info.activity_type, None))
    error_type = min(declared.rejected or declared.refused, default="Planted") if declared else "Planted"
    return ApplicationError(message, type=error_type, non_retryable=True)


def _make_connection_error(message: str) -> ApplicationError:
    """Return an error that the step's own classifier and retry policy judge. Only the retry delay is shortened."""
    delay = timedelta(seconds=_RETRY_DELAY_SECONDS)
    return ApplicationError(f"{INJECTED_PREFIX}: {message}", type="ConnectionError", next_retry_delay=delay)


def _make_last_connection_error(message: str, tool: str | None) -> Exception:
    """Return the error of a last attempt whose outcome is unknown."""
    message = f"{INJECTED_PREFIX}: {message}"
    return (
        Unproven(message) if tool else ApplicationError(message, type="ConnectionError", non_retryable=True)
    )


def format_numbered_name(name: str, number: int) -> str:
    """Append `#number` to a name, except for the first occurrence."""
    return f"{name}#{number}" if number > 1 else name
