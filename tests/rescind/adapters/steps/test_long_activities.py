"""Cancellation, heartbeat timeouts and late attempts of long activities."""

import asyncio
import threading
import time
from contextlib import nullcontext, suppress
from typing import Any

import pytest
from temporalio import activity
from temporalio.exceptions import CancelledError

from rescind import idempotency_key, undoable
from tests.rescind.adapters.steps.app import SECOND, App, call, get_outcome, in_saga
from tests.rescind.sagas import Handle, eventually, until
from tests.support.cases import one_quick

pytestmark = pytest.mark.ci

LONG = {"start_to_close_timeout": 7200 * SECOND, "heartbeat_timeout": 15 * SECOND}


@pytest.mark.parametrize("kind", one_quick(["async", "thread", "shielded", "polling"]))
async def test_cancellation_is_delivered_and_then_compensated(app: App, kind: str) -> None:
    log = []

    @activity.defn(name="copy")
    async def copy() -> None:
        log.append("started")
        try:
            while True:
                activity.heartbeat()
                await asyncio.sleep(0.1)
        finally:
            log.append("stopped")

    def work_until_cancelled() -> None:
        log.append("started")
        while kind == "thread" or not activity.is_cancelled():
            activity.heartbeat()
            time.sleep(0.1)

    @activity.defn(name="copy", no_thread_cancel_exception=kind == "polling")
    def copy_in_thread() -> None:
        with activity.shield_thread_cancel_exception() if kind == "shielded" else nullcontext():
            with suppress(*([CancelledError] if kind == "thread" else [])):
                work_until_cancelled()
            log.append("stopped")

    function = copy if kind == "async" else copy_in_thread
    undoable(
        function,
        undo=lambda: log.append("undone"),
        undo_if_unsure=True,
        idempotent=True,
        undo_idempotent=True,
        creates=True,
    )
    async with app.serve(function):
        handle = await app.start(in_saga(lambda: call("copy", **LONG | {"heartbeat_timeout": 60 * SECOND})))
        await eventually(lambda: bool(log), within=60)
        await handle.cancel()
        assert await get_outcome(handle) == "CancelledError"
    assert log == ["started", "stopped", "undone"]


class Export:
    """The first attempt stops sending heartbeats, and ends only when it is released."""

    def __init__(self, *, is_idempotent: bool = False, writes_late: bool = True) -> None:
        self.is_idempotent, self.writes_late = is_idempotent, writes_late
        self.release, self.files, self.resumed_from = threading.Event(), {}, []

    @activity.defn(no_thread_cancel_exception=True)
    def export(self) -> str:
        info = activity.info()
        if info.attempt == 1:
            activity.heartbeat("checkpoint")
            self.release.wait(100)
            if not self.writes_late:
                raise ConnectionError
        self.resumed_from += info.heartbeat_details
        self.files[name := "file" if self.is_idempotent else f"file-{info.attempt}"] = idempotency_key()
        return name

    def find(self) -> str | None:
        wanted = idempotency_key()
        return next((name for name, key in self.files.items() if key == wanted), None)

    def declare(self, **options: Any) -> None:
        undoable(
            self.export,
            undo=lambda name: self.files.pop(name, None),
            undo_args=lambda _, name: [name],
            undo_idempotent=True,
            creates=True,
            **options,
        )


async def wait_until_blocked(handle: Handle, activity_type: str) -> None:
    async def is_blocked() -> bool:
        pending = (await handle.describe()).raw_description.pending_activities
        return (activity_type, "InFlight") in [
            (item.activity_type.name, item.last_failure.application_failure_info.type) for item in pending
        ]

    await until(is_blocked, within=90)


@pytest.mark.trial
@pytest.mark.parametrize(
    ("options", "has_lookup"),
    [
        ({"idempotent": True}, False),
        ({"idempotent": True}, True),
        ({"idempotent": False, "retry_in_flight": True}, True),
    ],
)
async def test_retry_starts_promptly_but_undo_waits_for_running_attempt(
    app: App, options: Any, has_lookup: bool
) -> None:
    job = Export(is_idempotent=options["idempotent"])
    job.declare(lookup=job.find if has_lookup else None, **options)
    async with app.serve(job.export):
        handle = await app.start(in_saga(lambda: call("export", **LONG), fail=True))
        await wait_until_blocked(handle, "export.undo")
        job.release.set()
        assert (await get_outcome(handle), job.files) == ("Later", {})
    assert job.resumed_from == ["checkpoint"]


@pytest.mark.trial
async def test_other_steps_wait_and_keep_their_checkpoint(app: App) -> None:
    job = Export(writes_late=False)
    job.declare(lookup=job.find, idempotent=False)
    async with app.serve(job.export):
        handle = await app.start(in_saga(lambda: call("export", **LONG)))
        await wait_until_blocked(handle, "export.step")
        assert not job.files
        job.release.set()
        assert (await get_outcome(handle), job.resumed_from) == ("file-2", ["checkpoint"])
