"""A workflow that reaches each patch in the saga code. Changing a scenario invalidates its recorded history."""

import asyncio
from contextlib import suppress

from temporalio import activity, workflow

from rescind import Call, Receipt, Request, Restoration, Result, Risk, Saga, SagaRefused, StepFailed, Tool

with workflow.unsafe.imports_passed_through():
    from tests.compat.patches.before.stage import keep_known


class Write(Request):
    """The text `oversized` makes the step fail after it took effect."""

    text: str = ""
    number: float = 0.0


class Written(Result):
    """The result of a write."""

    text: str = ""


@activity.defn
async def write(call: Call[Write]) -> Written:
    return Written(text="x" * 2_000_000 if call.request.text == "oversized" else "")


@activity.defn
async def erase(_: Receipt[Write, Written]) -> Restoration:
    return Restoration.exact()


@activity.defn
async def publish(_: Call[Write]) -> Written:
    return Written()


WRITE = Tool(
    name="notes.write",
    description="Write a note; the undo erases it.",
    forward=write,
    compensate=erase,
    is_reversible=True,
    **keep_known(Tool, loses_if=("text", "overwrite"), quick=True),
)
PUBLISH = Tool(
    name="notes.publish", description="Publish a note, irreversibly.", forward=publish, risk=Risk.HIGH
)
TOOLS = [WRITE, PUBLISH]

_REQUESTS = {
    "rescind-asks-before-a-loss": [Write(text="overwrite")],
    "rescind-asks-in-turns": [Write(text="x" * 1_100_000)] * 3,
    "rescind-lists-state": [Write(text="overwrite")],
    "rescind-refuses-infinities": [Write(number=float("inf"))],
    "rescind-runs-so-many-at-a-time": [Write()] * 501,
    "rescind-undoes-before-a-commit": [Write(text="oversized")],
    "rescind-undoes-before-a-step": [Write(text="oversized")],
}
_STEP_NAMES = {"rescind-refuses-names": "child#1/step", "rescind-short-ids": "x" * 300}


@workflow.defn
class ReachPatch:
    """Run the steps that lead to a patch, then commit."""

    @workflow.run
    async def run(self, patch: str) -> None:
        async with Saga(approved=[PUBLISH.name]) as saga:
            tool = PUBLISH if patch == "rescind-lets-stand" else WRITE
            name, requests = _STEP_NAMES.get(patch, "first"), _REQUESTS.get(patch, [Write()])
            with suppress(SagaRefused, StepFailed):
                await asyncio.gather(*(saga.step(tool, request, name=name) for request in requests))
            if patch != "rescind-undoes-before-a-commit":
                await saga.step(WRITE, Write())
            await saga.commit()
