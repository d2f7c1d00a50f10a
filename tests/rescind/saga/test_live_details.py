"""What the Web UI shows of a saga while a worker lives."""

import pytest
from temporalio.api.sdk.v1 import WorkflowMetadata

from rescind._core.protocol._formatting import format_step_summary
from rescind._core.protocol._status import HISTORICAL_NOTE
from tests.rescind.sagas import Handle, Sagas, until
from tests.rescind.toy_workflows import MakeThings, Plan
from tests.rescind.toy_world import World

pytestmark = [pytest.mark.ci, pytest.mark.usefixtures("toy_worker")]


async def details(handle: Handle) -> list[str]:
    """The current details, as the Web UI asks for them, without the spaces that part the columns."""
    told = await handle.query("__temporal_workflow_metadata", result_type=WorkflowMetadata)
    return [" ".join(line.split()) for line in told.current_details.splitlines()]


async def applied(handle: Handle) -> bool:
    """Whether a step is shown as applied."""
    return any("| applied |" in line for line in await details(handle))


@pytest.mark.parametrize("own", [[], ["Things for **Anna**", ""]])
async def test_details_show_the_current_steps(sagas: Sagas, world: World, own: list[str]) -> None:
    """They are a table of the steps as they stand, below what the workflow says of itself."""
    plan = Plan(world=world.name, things=["a", "b"], wait=1, details="\n".join(own[:1]))
    handle = await sagas.start(MakeThings.run, plan)

    def row(step: str, thing: str) -> str:
        summary = format_step_summary("toy.make_thing", {"world": world.name, "name": thing})
        return f"| ✓ {step} | applied | {summary} |"

    head = [*own, "**running**", "", "| step | state | details |", "|---|---|---|"]
    await until(lambda: applied(handle))
    assert await details(handle) == [*head, row("make_thing#1", "a"), "", HISTORICAL_NOTE]
    await handle.signal(MakeThings.go)
    await handle.result()
    head[len(own)] = "**done**"
    assert await details(handle) == [
        *head,
        row("make_thing#1", "a"),
        row("make_thing#2", "b"),
        "",
        HISTORICAL_NOTE,
    ]
