"""A tool requests approval while it runs, and the request expires."""

from datetime import timedelta

from temporalio import activity, workflow

from rescind import Call, Request, Result, Risk, Saga, Tool, require_approval


class Purge(Request):
    """Delete everything."""


class Purged(Result):
    """Everything was deleted."""


@activity.defn
async def purge(_: Call[Purge]) -> Purged:
    require_approval("rows would be lost")
    return Purged()


PURGE = Tool(name="toy.purge", description="Delete everything.", forward=purge, risk=Risk.HIGH)


@workflow.defn(sandboxed=False)
class RequestApprovalFromTool:
    """Runs the pre-approved tool."""

    @workflow.run
    async def run(self, _: str) -> None:
        async with Saga(approved=[PURGE.name], approval_within=timedelta(seconds=2)) as saga:
            await saga.step(PURGE, Purge())


SCENARIOS = {"rescind-tool-requests-approval": RequestApprovalFromTool}
TOOLS = [PURGE]
