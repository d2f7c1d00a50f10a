"""A call that becomes a step's undo keeps its options: the workflow and the provider see what plain Temporal gives."""

import asyncio
from collections import defaultdict
from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError, FailureError

from rescind import Retries, Saga, undoable, undoable_remote
from tests.rescind.adapters.steps.app import (
    SECOND,
    App,
    RunBody,
    call,
    describe_error,
    get_outcome,
    in_saga,
    retries,
)

CALLS: dict[str, list[Any]] = defaultdict(list)
"""What `free` has seen, by workflow. Its script has one word for each call, and the last one repeats."""

ENDED: dict[str, tuple[Any, ...]] = {}

ONCE = {"retry_policy": retries(1)}
CASES: dict[str, tuple[str, dict[str, Any]]] = {
    "more attempts": ("fail fail fail ok", {"retry_policy": retries(0), "activity_id": "mine"}),
    "fewer attempts": ("fail", ONCE),
    "final type": ("fail", {"retry_policy": retries(3, non_retryable_error_types=["Busy"])}),
    "no time for a retry": (
        "fail",
        {"schedule_to_close_timeout": 30 * SECOND, "retry_policy": retries(0, initial_interval=40 * SECOND)},
    ),
    "called again": ("fail ok", ONCE),
    "local": ("fail", ONCE),
}


@activity.defn
async def hold(owner: str, script: str) -> None:
    pass


@activity.defn
async def free(owner: str, script: str) -> str:
    info, words = activity.info(), script.split()
    word = "ok" if owner in ENDED else words[min(len(CALLS[owner]), len(words) - 1)]
    CALLS[owner].append((info.activity_id == "mine", info.attempt, info.heartbeat_timeout or None))
    if word == "fail":
        raise ApplicationError("try later", 7, type="Busy")
    return word


async def run_case(app: App, name: str, *, is_plain: bool) -> tuple[Any, ...]:
    """Return the results and errors of the workflow's calls, and what the provider had seen by their end."""
    script, options = CASES[name]

    async def steps() -> None:
        owner, results = workflow.info().workflow_id, []
        await call(hold, owner, script, schedule_to_close_timeout=60 * SECOND)
        for _ in range(2 if name == "called again" else 1):
            if name == "local":
                limit = {"start_to_close_timeout": 60 * SECOND}
                handle = workflow.start_local_activity(free, args=[owner, script], **limit | options)
            else:
                handle = call(free, owner, script, **options)
            try:
                results.append(await handle)
            except FailureError as error:
                results.append(describe_error(error))
        ENDED.setdefault(owner, (results, list(CALLS[owner])))

    handle = await app.start(steps if is_plain else in_saga(steps, fail=True))
    assert await get_outcome(handle) == (None if is_plain else "Later")  # the rollback finishes the undo
    return ENDED[handle.id]


@pytest.mark.parametrize(
    ("names", "is_remote"),
    [
        pytest.param(list(CASES)[:2], False, marks=pytest.mark.ci),
        pytest.param(list(CASES)[2:], False, marks=pytest.mark.release),
        pytest.param(["fewer attempts", "final type", "called again"], True, marks=pytest.mark.release),
    ],
)
async def test_own_call_behaves_as_in_plain_temporal(app: App, names: list[str], is_remote: bool) -> None:
    async def run_all(*, is_plain: bool) -> dict[str, Any]:
        results = await asyncio.gather(*(run_case(app, name, is_plain=is_plain) for name in names))
        return dict(zip(names, results, strict=True))

    async with app.serve(hold, free, tools=None, cache=100):
        plain = await run_all(is_plain=True)
    (undoable_remote if is_remote else undoable)(
        hold, undo=free, idempotent=True, undo_idempotent=True, creates=True, undo_retries=Retries(tries=3)
    )
    async with app.serve(hold, free, operations=is_remote, cache=100):
        assert await run_all(is_plain=False) == plain


@pytest.mark.ci
@pytest.mark.parametrize("stop", ["rollback", "rollback, then an error", "cancel", "timeout"])
async def test_attempt_that_has_started_runs_to_its_end(app: App, stop: str) -> None:
    events = list[str]()

    @activity.defn
    async def release(owner: str, script: str) -> None:
        events.append("sent" if activity.info().heartbeat_timeout else "sent by the rollback")
        if len(events) > 1:
            return
        await activity.client().get_workflow_handle(owner).signal(RunBody.resume)
        for _ in range(25):  # long enough for the timeout, and for a heartbeat to fetch the cancellation
            activity.heartbeat()
            await asyncio.sleep(0.1)
        events.append("cancelled" if activity.is_cancelled() else "ended")
        if "error" in script:
            raise ApplicationError("try later")

    async def body() -> str:
        owner, limit = workflow.info().workflow_id, SECOND * (1 if stop == "timeout" else 60)
        async with Saga() as saga:
            await call(hold, owner, stop)
            options = {"heartbeat_timeout": 2 * SECOND, "start_to_close_timeout": limit}
            own = call(release, owner, stop, retry_policy=retries(5), **options)
            await workflow.wait_condition(lambda: workflow.instance().is_resumed)
            if stop == "cancel":
                own.cancel()
            if "rollback" not in stop:
                await workflow.wait([own])
            await saga.rollback()
        return saga.report().outcome if stop == "cancel" else await own or saga.report().outcome

    undoable(hold, undo=release, idempotent=True, undo_idempotent=True, creates=True)
    async with app.serve(hold, release):
        assert await app.run(body) == "undone"
    assert events == ["sent", "ended", *["sent by the rollback"] * ("error" in stop)]
