"""Runs the application's functions as Temporal runs an activity: inside its interceptors, and on its executor.

The wrapper of an `undoable` step passes through the worker's interceptors twice. The wrapper itself passes only
through Rescind's. Each function that it calls then passes only through the application's, which therefore see that
function, its arguments, and its result or exception.

1. On the first pass, `WrapperInterceptor.proceed` keeps the rest of the chain in the activity's state, as
   `application_interceptors`. It then calls Rescind's remaining interceptors and the wrapper directly.
2. On the second pass, `ApplicationCaller.call` sends a function down that chain. Rescind's interceptors see that
   `application_interceptors` is set, and only pass the function on. The last of them binds it to `_run_function`.
"""

import asyncio
import contextvars
import dataclasses
import functools
import inspect
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from temporalio.worker import ActivityInboundInterceptor, ActivityOutboundInterceptor, ExecuteActivityInput

from rescind._core.adapters._activity_context import AttemptContext, override_info
from rescind._core.adapters._functions import AnyFunction, get_function_name, is_async
from rescind._core.contract._tool import AnyTool
from rescind._core.wire._watching import watch_requests
from rescind._core.worker.runtime._attempt import get_activity_state
from rescind._core.worker.runtime._failures import TooLate, sanitize_error_messages
from rescind._core.worker.runtime._threads import held_thread
from rescind._temporal_compat import get_activity_name
from rescind.evidence import NothingHappened
from rescind.evidence._exception_utils import mark_stand_in

ADAPTED_WRAPPER_ATTRIBUTE = "rescind_is_adapted"
"""Set on the activities that wrap the functions of an `undoable` declaration."""

FIND_WRAPPER_ATTRIBUTE = "rescind_find_wrapper"
"""Set on an activity that serves every tool: the function from a tool's name to the wrapper of its lookup, or None."""

NO_THREAD_MESSAGE = "no thread became free within the timeout; the call was not made"

_Execute = Callable[[ExecuteActivityInput], Awaitable[Any]]

_run_function = ContextVar[_Execute]("rescind_run_function")
"""Runs the function that is passing through the application's interceptors."""


class WrapperInterceptor(ActivityInboundInterceptor):
    """An interceptor of Rescind's, which always sees a step's wrapper. Subclasses override `intercept`."""

    can_be_late = True
    """False for an interceptor that injects the faults, and so knows that no request arrives late."""

    def narrow_id_scope(self, _tool: AnyTool, _request: Any, _result: Any, /) -> str | None:
        """Return what calls must share besides an ID to have the same effect, or None if their IDs show nothing."""
        return ""

    def init(self, outbound: ActivityOutboundInterceptor) -> None:
        """Join the activity's list of such interceptors."""
        state = get_activity_state()
        state.wrapper_interceptors.append(self)
        state.can_be_late &= self.can_be_late
        super().init(outbound)

    async def execute_activity(self, input: ExecuteActivityInput) -> Any:  # noqa: A002  (Temporal's own parameter name)
        """Intercept an activity, or pass on a function that the wrapper calls."""
        state = get_activity_state()
        if state.application_interceptors is None:
            return await self.intercept(input)
        is_last = self is state.wrapper_interceptors[-1]
        return await self.next.execute_activity(_bind_to_runner(input) if is_last else input)

    async def intercept(self, call: ExecuteActivityInput) -> Any:
        """Run the activity with `proceed`."""
        return await self.proceed(call)

    async def proceed(self, call: ExecuteActivityInput) -> Any:
        """Call the next interceptor. For an adapted wrapper, keep the application's for the functions that it calls."""
        state = get_activity_state()
        if state.application_interceptors is None:
            if not hasattr(call.fn, ADAPTED_WRAPPER_ATTRIBUTE):
                return await self.next.execute_activity(call)
            state.application_interceptors = self.next
        following = state.wrapper_interceptors[state.wrapper_interceptors.index(self) + 1 :]
        if following:
            return await following[0].intercept(call)
        return await call.fn(*call.args)


def _bind_to_runner(call: ExecuteActivityInput) -> ExecuteActivityInput:
    """Give the SDK an async function, because it has set this activity up as an async one."""
    run = _run_function.get()

    @functools.wraps(call.fn)  # a later plugin's interceptors are still to come
    async def function(*args: Any) -> Any:
        return await run(dataclasses.replace(call, args=args))

    return dataclasses.replace(call, fn=function)


@dataclass(frozen=True, slots=True)
class ApplicationCaller:
    """Calls the application's functions for one tool function, whose time is up at the monotonic time `ends_at`."""

    attempt: AttemptContext
    executor: Executor
    ends_at: float

    async def call(
        self, function: AnyFunction, args: Sequence[Any], *, is_forward: bool, is_undo: bool
    ) -> Any:
        """Call a function, through the application's interceptors unless they already surround this activity."""
        state = get_activity_state()
        was_reached = False

        async def run(call: ExecuteActivityInput) -> Any:
            nonlocal was_reached
            was_reached = True
            cancellation = self.attempt.cancellation
            target = cancellation.wrap(call.fn) if cancellation and is_forward else call.fn
            requests = self.attempt.requests if is_forward or is_undo else None
            with sanitize_error_messages(), watch_requests(requests):  # an interceptor may log the error
                if is_async(call.fn):
                    value = await target(*call.args)
                else:
                    value = await self.run_in_thread(target, call.args, call.executor)
                    value = await value if inspect.isawaitable(value) else value
            if is_forward:
                self.attempt.has_returned = True
            return value

        executor = None if is_async(function) else self.executor
        call = ExecuteActivityInput(function, args, executor, state.headers)
        if state.application_interceptors is None:
            return await run(call)
        _run_function.set(run)
        try:
            with override_info({"activity_type": get_activity_name(function) or get_function_name(function)}):
                return await state.application_interceptors.execute_activity(call)
        except Exception as error:
            if is_forward and not was_reached:
                self.attempt.interceptor_error = error
            raise

    async def run_in_thread(
        self, function: AnyFunction, args: Sequence[Any], executor: Executor | None = None
    ) -> Any:
        """Run a synchronous function with the current context. The wait for a thread counts towards its time.

        Raises:
            NothingHappened: No thread became free in that time.
        """
        context = contextvars.copy_context()
        # The thread and the timer race for this future. Either the function starts, or it is certain never to start.
        started = Future[None]()
        loop = asyncio.get_running_loop()

        def run() -> Any:
            if not started.set_running_or_notify_cancel():
                return None
            if time.monotonic() > self.ends_at:  # the event loop was blocked or the worker suspended
                raise TooLate("the thread started after the timeout; the call was not made")
            try:
                return context.run(function, *args)
            except StopIteration as error:  # asyncio would never wake the awaiting task
                raise mark_stand_in(RuntimeError("the tool was interrupted by StopIteration")) from error

        def give_up_unless_started() -> None:
            if started.cancel():
                result.cancel()

        pool = executor if isinstance(executor, ThreadPoolExecutor) else self.executor
        held = held_thread.get()
        result = loop.run_in_executor(held if held and held.can_replace(pool) else pool, run)
        timer = loop.call_later(self.ends_at - time.monotonic(), give_up_unless_started)
        try:
            return await result
        except asyncio.CancelledError:
            if not started.cancelled():
                raise
            # Only a forward call has `cancellation`. Like a timeout in Temporal, this uses up one of its attempts.
            error_type = NothingHappened if self.attempt.cancellation else TooLate
            raise error_type(NO_THREAD_MESSAGE) from None
        finally:
            timer.cancel()
