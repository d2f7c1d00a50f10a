"""The same workflows without the plugin, with it, and inside a saga."""

import asyncio
from typing import Any

import pytest
from temporalio import exceptions

from rescind import undoable
from tests.rescind.adapters.steps.app import App, Body, get_outcome, in_saga
from tests.rescind.adapters.steps.programs import ACTIVITIES, ATTEMPTS, CONVERTER, PROGRAMS

DOCUMENTED_DIFFERENCES = {"async_completion", "default_activity_id", "invalid_argument", "omitted_argument"}
"""Each is listed under "Differences from plain Temporal" in docs/guarantees.md."""

_ERROR_FIELDS = (
    "type",
    "activity_type",
    "retry_state",
    "non_retryable",
    "details",
    "category",
    "last_heartbeat_details",
)


def describe_error(error: BaseException | None) -> list[Any]:
    if error is None:
        return []
    fields = {name: getattr(error, name) for name in _ERROR_FIELDS if hasattr(error, name)}
    if isinstance(error, exceptions.TimeoutError):  # its cause is the failure of the previous attempt
        return [repr(fields)]
    message = error.message if isinstance(error, exceptions.ApplicationError) else ""
    return [f"{type(error).__name__} {message} {fields}", *describe_error(error.__cause__)]


async def observe(app: App, program: Body, *, saga: bool) -> Any:
    async def body() -> Any:
        try:
            return repr(await program())
        except exceptions.FailureError as error:
            return describe_error(error)

    handle = await app.start(in_saga(body) if saga else body)
    return await get_outcome(handle), ATTEMPTS[handle.id]


@pytest.mark.release
async def test_results_errors_and_attempts_match(app: App) -> None:
    for function in ACTIVITIES:
        undoable(function, undo=lambda: None, undo_if_unsure=True, idempotent=True)
    plain, slots = App(app.address, app.namespace, app.dsn), asyncio.Semaphore(6)

    async def compare(program: Body) -> Any:
        async with slots:  # a burst of workflows would use up the short timeouts
            modes = ((plain, False), (app, False), (app, True))
            return await asyncio.gather(*(observe(target, program, saga=saga) for target, saga in modes))

    options = {"client_options": {"data_converter": CONVERTER}, "cache": 200}
    async with plain.serve(*ACTIVITIES, tools=None, **options), app.serve(*ACTIVITIES, **options):
        seen = dict(zip(PROGRAMS, await asyncio.gather(*map(compare, PROGRAMS.values())), strict=True))
    unexpected = [
        f"{name}:\n  {without}\n  {with_plugin}\n  {inside}"
        for name, (without, with_plugin, inside) in seen.items()
        if with_plugin != without or (inside != without) != (name in DOCUMENTED_DIFFERENCES)
    ]
    assert not unexpected, "\n".join(unexpected)
