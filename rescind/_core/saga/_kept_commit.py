"""Alerts an operator if a final commit keeps steps that the workflow may have expected to be undone.

Without `Patch.HOLD_FINAL_COMMIT`, a final commit takes effect only when its block exits, so a later `rollback()` or
error in the block still undoes the saga. Code that relies on that, for example to refund a guest who withdrew, must not
silently keep the steps.

| In the block, after the commit | An operator is alerted |
|---|---|
| `rollback()` | Yes, unless another task calls it after `commit(final=True)`, as a late cancellation request does |
| Its rejection ends the block or the workflow | Yes |
| Any other error, or a cancellation | Only if the history shows a commit without the patch |

If this commit `is_from_old_release`, every event in the table alerts, without those exceptions.

Other errors alert nobody in a new run. A harmless failure after the commit, such as that of a confirmation mail, cannot
be told apart from an error that the code raised in order to undo the saga.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from weakref import WeakKeyDictionary

from temporalio import workflow
from temporalio.exceptions import ActivityError

from rescind._core.contract._errors import SagaRefused
from rescind._core.protocol._formatting import format_command
from rescind._core.protocol._payloads import Notice, NoticeText
from rescind._core.protocol._saga_activities import SEND_NOTICE_ACTIVITY
from rescind._core.saga._cancellation import wait_shielded
from rescind._core.saga._patches import Marker, Patch
from rescind._core.saga._scheduling import start_internal_activity
from rescind._core.saga._state import SagaContext

_unsent_by_run = WeakKeyDictionary[asyncio.AbstractEventLoop, set[str]]()
"""The sagas whose alert would be lost if their run closed now."""

_ROLLBACK_EVENT = "the workflow called rollback()"


class KeptCommitAlert:
    """Sends at most one alert about a saga's final commit.

    Attributes:
        is_declared_final: Whether the workflow passed `final=True`, which a saga with a key need not do.
            `Saga.commit` sets it.
        is_from_old_release: Whether the block continued after this commit without the patch.
            `SagaBlock.hold_commit` sets it.
    """

    def __init__(self, context: SagaContext, wait_for_seal: Callable[[], Awaitable[bool]]) -> None:
        self._context = context
        self._wait_for_seal = wait_for_seal
        self.is_declared_final = False
        self.is_from_old_release = False
        self._rejection: SagaRefused | None = None
        self._task: asyncio.Task[None] | None = None
        self._events = 0  # the calls of `_start`, whose number is part of the marker's ID

    def note_rollback(self) -> SagaRefused:
        """Return the error for a `rollback` after the final commit, and start the alert if the module's table says so.

        A call after the block has exited never alerts, because no release allowed it.
        """
        error = SagaRefused(
            "the saga can't be rolled back after its final commit; nothing was changed. Use `saga.undo` for single "
            "steps, or `rescind undo` for the whole saga. To allow a rollback, commit at the end of the block"
        )
        if not self._context.progress.has_left_block:
            self._rejection = error
            is_own = asyncio.current_task() is self._context.progress.task
            self._start(_ROLLBACK_EVENT, is_needed=is_own or not self.is_declared_final)
        return error

    def note_failure(self, error: BaseException) -> None:
        """Start the alert for the error that ends the block, if the module's table says so."""
        if error is self._rejection:
            self._start(_ROLLBACK_EVENT, is_needed=True)
        else:
            # Unlike `is_from_old_release`, this is about the whole run: an earlier saga's commit can make it True.
            is_old_run = not Patch.HOLD_FINAL_COMMIT.is_active()
            self._start(
                "the block failed or was cancelled", is_needed=is_old_run and not self.is_declared_final
            )

    def _start(self, event: str, *, is_needed: bool) -> None:
        """Start sending the alert if it `is_needed` or the commit `is_from_old_release`, unless it has started."""
        # A call that alerts nobody also advances the marker's ID, so adding or skipping a call can break replay.
        self._events += 1
        # On replay only the marker counts, so that adding `final=True` stays a compatible change.
        is_possible = is_needed or self.is_from_old_release or workflow.unsafe.is_replaying()
        if not is_possible or self._task:
            return
        if Marker.KEPT_COMMIT.is_active(f"{self._context.key}-{self._events}"):
            _unsent_by_run.setdefault(asyncio.get_running_loop(), set()).add(self._context.saga)
            self._task = asyncio.ensure_future(self._send(event))

    async def _send(self, event: str) -> None:
        is_sealed = await self._wait_for_seal()
        if is_sealed and self._context.get_applied_keys():
            notice = _build_notice(self._context, event)
            with suppress(ActivityError):  # it is retried until an operator fails it
                await start_internal_activity(SEND_NOTICE_ACTIVITY, notice, None, "alert an operator")
        _unsent_by_run[asyncio.get_running_loop()].remove(self._context.saga)


async def wait_for_kept_commit_alerts() -> None:
    """Wait for this run's unsent alerts, which would be lost if it closed. Ignore cancellation."""
    if unsent := _unsent_by_run.get(asyncio.get_running_loop()):
        await wait_shielded(lambda: not unsent)


def _build_notice(context: SagaContext, event: str) -> Notice:
    text = NoticeText(
        key="kept-commit",
        what=f"{event} after the saga's final commit, so nothing was undone",
        world="the saga is committed, and its steps stay applied",
        to_do=(
            f"if the steps should be undone, run `{format_command('rescind', 'undo', context.saga)}`, and move "
            "`saga.commit()` to the block's end. Otherwise write `commit(final=True)`, remove any later `rollback()`, "
            "and catch `SagaRefused` in a handler that calls it. Moving or removing a call needs `workflow.patched()`"
        ),
    )
    return Notice(
        saga=context.saga, task_queue=context.task_queue, reference=context.options.reference, cause=text
    )
