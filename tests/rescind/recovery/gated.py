"""Tools whose compensations wait until the test releases them, and a worker process for them.

A step creates the file NAME in a folder. Its compensation appends to `log`, and waits for `NAME.go` or `all.go`.
"""

import asyncio
import os
from datetime import timedelta
from pathlib import Path
from typing import Any

from temporalio import activity, workflow
from temporalio.client import Client
from temporalio.worker import Worker

from rescind import (
    Call,
    Receipt,
    Request,
    RescindPlugin,
    Restoration,
    Result,
    Retries,
    SetFields,
    Tool,
    remember,
    undoable,
)
from rescind.plans import ExecutePlan
from rescind.saga import saga_of_this_workflow
from tests.rescind.saga.scripted import Interpreter, Script


class Put(Request):
    """`group` and `item` name the resource of the tools that have one."""

    folder: str
    name: str
    group: str | None = None
    item: str | None = None


def log(folder: str, line: str) -> None:
    with Path(folder, "log").open("a") as file:
        file.write(f"{line}\n")


def is_flag_set(folder: str, name: str) -> bool:
    return Path(folder, name).exists()


@activity.defn
async def create_gated_file(folder: str, name: str) -> None:
    Path(folder, name).touch()  # noqa: ASYNC240  (a local, empty file)
    if is_flag_set(folder, f"{name}.lose"):
        raise ConnectionResetError("the response was lost")


@activity.defn
async def delete_gated_file(folder: str, name: str) -> None:
    log(folder, f"start {name}")
    if is_flag_set(folder, f"{name}.fail"):
        raise ConnectionResetError("the provider is down")
    while not (is_flag_set(folder, f"{name}.go") or is_flag_set(folder, "all.go")):  # noqa: ASYNC110  (set by another process)
        await asyncio.sleep(0.02)
    Path(folder, name).unlink(missing_ok=True)  # noqa: ASYNC240  (as above)
    log(folder, f"end {name}")


undoable(create_gated_file, undo=delete_gated_file, idempotent=True, undo_idempotent=True, creates=True)


def define_tool(kind: str, **options: Any) -> Tool[Put, Result]:
    @activity.defn(name=f"gated_{kind}")
    async def forward(call: Call[Put]) -> Result:
        request = call.request
        if kind == "fields":
            await remember(SetFields.of({"name": None, "group": request.group}, name=request.name))
        elif kind == "image":
            await remember(Result())
        await create_gated_file(request.folder, request.name)
        return Result()

    @activity.defn(name=f"gated_undo_{kind}")
    async def compensate(receipt: Receipt[Put, Result]) -> Restoration:
        await delete_gated_file(receipt.call.request.folder, receipt.call.request.name)
        return Restoration.exact()

    return Tool(
        name=f"gated.{kind}",
        description="Create a file.",
        forward=forward,
        compensate=compensate,
        is_reversible=True,
        undo_retries=Retries(tries=3, first_wait=timedelta(milliseconds=20)),
        **{"undo_timeout": timedelta(seconds=60)} | options,
    )


TOOLS = {
    "plain": define_tool("plain"),
    "group": define_tool("group", acts_on=("gated/{folder}/{group}",)),
    "item": define_tool("item", acts_on=("gated/{folder}/{group}/{item}",), lock=True),
    "fields": define_tool("fields"),
    "image": define_tool("image"),
    "quick": define_tool("quick", quick=True, undo_timeout=timedelta(seconds=15)),
}


class GatedInterpreter(Interpreter):
    """`world` is the folder."""

    async def put(self, name: str, kind: str = "plain", *resource: str) -> None:
        fields = dict(zip(("group", "item"), resource, strict=False))
        await saga_of_this_workflow().step(
            TOOLS[kind], Put(folder=self.world, name=name, **fields), name=name
        )

    async def call(self, name: str) -> None:
        timeout = timedelta(seconds=60)
        await workflow.execute_activity(
            create_gated_file, args=[self.world, name], start_to_close_timeout=timeout
        )

    async def slow_child(self, name: str, *script: Any) -> None:
        """Run the script while a child saga with one step is running."""
        child = asyncio.ensure_future(self.child(["put", name], ["wait"]))
        await self.run(*script)
        await workflow.get_external_workflow_handle(f"{workflow.info().workflow_id}/Gated#1").signal(
            "release"
        )
        await child

    async def child(self, *script: Any) -> None:
        instructions = [["saga", {}, *script, ["commit"]]]
        await saga_of_this_workflow().child(Gated.run, Script(world=self.world, instructions=instructions))

    async def continue_as_new(self, *script: Any) -> None:
        workflow.continue_as_new(Script(world=self.world, instructions=[["saga", {}, *script]]))


@workflow.defn(sandboxed=False)
class Gated:
    """Runs a script."""

    @workflow.init
    def __init__(self, script: Script) -> None:
        self.interpreter = GatedInterpreter(script.world)

    @workflow.run
    async def run(self, script: Script) -> None:
        await self.interpreter.run(*script.instructions)

    @workflow.signal
    async def release(self) -> None:
        await self.interpreter.set()


def create_worker(client: Client, queue: str, cached: int = 0) -> Worker:
    """Return a worker that by default replays each workflow task from the start."""
    activities = [create_gated_file, delete_gated_file]
    return Worker(
        client,
        task_queue=queue,
        workflows=[Gated, ExecutePlan],
        activities=activities,
        max_cached_workflows=cached,
    )


async def connect(address: str, namespace: str, dsn: str, **options: Any) -> Client:
    plugin = RescindPlugin(list(TOOLS.values()), ledger=dsn, sweeping=None, quick_steps=True, **options)
    return await Client.connect(address, namespace=namespace, plugins=[plugin])


async def main() -> None:
    """Run a worker until it is killed."""
    names = ("TEMPORAL_ADDRESS", "TEMPORAL_NAMESPACE", "RESCIND_LEDGER_DSN")
    async with create_worker(await connect(*(os.environ[name] for name in names)), os.environ["GATED_QUEUE"]):
        print("ready", flush=True)  # noqa: T201  (the test waits for it)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
