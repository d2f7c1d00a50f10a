"""Delivers an activity's cancellation to the tool's forward function, but never to the ledger calls around it."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any

from temporalio import activity
from temporalio.exceptions import CancelledError

from rescind._temporal_compat import create_thread_interrupter
from rescind.adapters._declaration import get_adapter
from rescind.contract._catalogue import AnyTool
from rescind.evidence._classification import NOTHING, UNKNOWN, StatedEvidence
from rescind.protocol._payloads import ForwardInput


class CallCancelled(StatedEvidence):
    """The forward function stopped because its activity was cancelled."""

    def __init__(self, *, has_started: bool) -> None:
        super().__init__(f"the activity was cancelled {'during' if has_started else 'before'} the call")
        self.evidence = UNKNOWN if has_started else NOTHING


class CancellationRelay:
    """Interrupts a forward function if Temporal would: once it has sent a heartbeat, or when its worker shuts down.

    A `Tool` is interrupted only if it is async, sends heartbeats, and can resolve the unknown outcome.
    """

    def __init__(self, tool: AnyTool, params: ForwardInput) -> None:
        self._adapter = get_adapter(tool)
        can_settle = tool.lookup is not None or tool.undo_if_unsure
        is_interruptible = (
            self._adapter.is_interruptible
            if self._adapter
            else can_settle and inspect.iscoroutinefunction(tool.forward)
        )
        self._is_enabled = is_interruptible and params.cancellable
        self._is_requested = self._is_listening = self._is_delivered = False
        self._interrupt: Callable[[], object] | None = None

    def on_cancel(self) -> None:
        """Handle the cancellation of the activity."""
        details = activity.cancellation_details()
        self._is_requested = True
        self._is_listening |= bool(self._adapter and details and details.worker_shutdown)
        self._deliver()

    def on_heartbeat(self) -> None:
        """Handle a heartbeat that the function sent itself."""
        self._is_listening = True
        self._deliver()

    def wrap(self, function: Callable[[Any], Any]) -> Callable[[Any], Any]:
        """Return the function in a form that raises `CallCancelled` if a cancellation stops it."""
        if inspect.iscoroutinefunction(function):
            return self._wrap_async(function)
        allow_interrupts, raise_in_thread = create_thread_interrupter()

        def run_in_thread(argument: object) -> Any:
            with self._interrupt_with(lambda: raise_in_thread(CancelledError)), allow_interrupts():
                return function(argument)

        return run_in_thread

    def _wrap_async(self, function: Callable[[Any], Any]) -> Callable[[Any], Any]:
        async def run(argument: object) -> Any:
            task = asyncio.current_task()
            assert task is not None  # noqa: S101  (a coroutine runs in a task)
            try:
                with self._interrupt_with(task.cancel):
                    return await function(argument)
            finally:
                if self._is_delivered:
                    task.uncancel()

        return run

    @contextmanager
    def _interrupt_with(self, interrupt: Callable[[], object]) -> Generator[None]:
        if self._is_enabled and self._is_requested:
            raise CallCancelled(has_started=False)
        self._interrupt = interrupt
        try:
            yield
        except (asyncio.CancelledError, CancelledError):
            if not activity.is_cancelled():
                raise
            raise CallCancelled(has_started=True) from None
        finally:
            self._interrupt = None

    def _deliver(self) -> None:
        interrupt = self._interrupt
        if (
            interrupt
            and self._is_enabled
            and self._is_requested
            and self._is_listening
            and not self._is_delivered
        ):
            self._is_delivered = True
            interrupt()
