"""Workflows that get past the import guard on a worker without the plugin, and ignore every error."""

from contextlib import suppress
from datetime import timedelta

from temporalio import workflow

with workflow.unsafe.imports_passed_through():
    from rescind import Saga


async def pay() -> None:
    with suppress(Exception):
        async with Saga() as saga:
            await workflow.execute_activity("charge", "ada", start_to_close_timeout=timedelta(seconds=60))
            await saga.commit()


@workflow.defn
class Pay:
    """Runs as the worker's runner decides."""

    @workflow.run
    async def run(self) -> None:
        await pay()


@workflow.defn(sandboxed=False)
class PayUnsandboxed:
    """Opts out of the sandbox."""

    @workflow.run
    async def run(self) -> None:
        await pay()
