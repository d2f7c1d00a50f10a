"""The same workflows without the plugin, with it, and inside a saga."""

import asyncio
from typing import Any

import pytest
from temporalio import exceptions

from rescind import undoable
from tests.rescind.adapters.steps.app import App, Body, describe_error, get_outcome, in_saga
from tests.rescind.adapters.steps.programs import ACTIVITIES, ATTEMPTS, CONVERTER, PROGRAMS

DOCUMENTED_DIFFERENCES = {"async_completion", "default_activity_id", "invalid_argument", "omitted_argument"}
"""Each is listed under "Differences from plain Temporal" in docs/guarantees.md."""

CHEAPEST = {"activity_info", "attempts_exhausted", "non_retryable"}
TIMEOUTS = {"start_to_close", "start_to_close_in_thread", "schedule_to_close", "heartbeat_timeout"}
COMMON = {
    "custom_type",
    "local_failure",
    "cancelled_call",
    "heartbeat_details",
    "non_retryable_by_policy",
    "no_time_for_a_retry",
    "variadic",
    "defaults",
    "values_that_json_lacks",
}


async def observe(app: App, program: Body, *, saga: bool) -> Any:
    async def body() -> Any:
        try:
            return repr(await program())
        except exceptions.FailureError as error:
            return describe_error(error)

    handle = await app.start(in_saga(body) if saga else body)
    return await get_outcome(handle), ATTEMPTS[handle.id]


@pytest.mark.parametrize(
    "names",
    [
        pytest.param(CHEAPEST, id="cheapest"),
        pytest.param(COMMON, id="common", marks=pytest.mark.ci),
        pytest.param(PROGRAMS.keys() - CHEAPEST - COMMON - TIMEOUTS, id="others", marks=pytest.mark.release),
        pytest.param(TIMEOUTS, id="timeouts", marks=pytest.mark.release),
    ],
)
async def test_results_errors_and_attempts_match(app: App, names: set[str]) -> None:
    for function in ACTIVITIES:
        undoable(function, undo=lambda: None, undo_if_unsure=True, idempotent=True)
    plain, slots = App(app.address, app.namespace, app.dsn), asyncio.Semaphore(4)

    async def compare(name: str) -> Any:
        async with slots:
            modes = ((plain, False), (app, False), (app, True))
            return await asyncio.gather(
                *(observe(target, PROGRAMS[name], saga=saga) for target, saga in modes)
            )

    options = {"client_options": {"data_converter": CONVERTER}, "cache": 200}
    async with plain.serve(*ACTIVITIES, tools=None, **options), app.serve(*ACTIVITIES, **options):
        seen = dict(zip(names, await asyncio.gather(*map(compare, names)), strict=True))
    unexpected = [
        f"{name}:\n  {without}\n  {with_plugin}\n  {inside}"
        for name, (without, with_plugin, inside) in seen.items()
        if with_plugin != without or (inside != without) != (name in DOCUMENTED_DIFFERENCES)
    ]
    assert not unexpected, "\n".join(unexpected)
