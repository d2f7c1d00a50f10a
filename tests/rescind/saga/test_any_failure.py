"""A saga ends whatever its workflow says when it fails, and whatever it calls the case."""

from typing import Any

import pytest
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import FailureNotice, Saga
from tests.rescind.conftest import NewWorker
from tests.rescind.sagas import Sagas
from tests.rescind.toy_workflows import Plan
from tests.rescind.toy_world import World

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy

pytestmark = pytest.mark.release

HALF, LONG = "caf\ud83d", "x" * 3_000_000
"""Half of a character, which a provider leaves that cuts a text; and more than Temporal carries."""

ODD: dict[str, dict[str, Any]] = {
    "a number for a reference": {"reference": 17},
    "half a reference": {"reference": HALF},
    "a long reference": {"reference": LONG},
    "half a message": {"error": [HALF]},
    "a long message": {"error": [LONG]},
    "half a detail": {"error": ["no", HALF]},
    "long details": {"error": ["no", LONG]},
}

TOLD: set[str] = set()


@activity.defn
async def tell(notice: FailureNotice) -> None:
    """Tell of a failure."""
    TOLD.add(notice.reference[:5])


@workflow.defn(sandboxed=False)
class FailOddly:
    """Make two things, and fail."""

    @workflow.run
    async def run(self, plan: Plan) -> None:
        """Fail in the way that the plan names."""
        odd = ODD[plan.details]
        async with Saga(reference=odd.get("reference"), on_failure=[tell]) as saga:
            for name in plan.things:
                await saga.step(toy.MAKE_THING, toy.MakeThing(world=plan.world, name=name))
            raise ApplicationError(*odd.get("error", ["no"]), non_retryable=True)


async def test_unusual_workflow_failures_still_unwind_and_escalate(
    sagas: Sagas, world: World, new_worker: NewWorker
) -> None:
    """What can be undone is, a person is asked about the rest, and the workflow fails with what can be said of it."""
    world.plan |= {f"unmake {number}": ["conflict"] for number in range(len(ODD))}
    async with new_worker(workflows=[FailOddly], activities=[tell]):
        handles = [
            await sagas.start(
                FailOddly.run, Plan(world=world.name, things=[str(number), f"{number}b"], details=how)
            )
            for number, how in enumerate(ODD)
        ]
        ended = [await sagas.failure(handle) for handle in handles]
    assert {cause.type for cause in ended} == {"UndoIncomplete"}
    assert [cause.message[:4] for cause in ended] == ["no. ", "no. ", "no. ", "caf\\", "xxxx", "no. ", "no. "]
    assert sorted(world.things) == [str(number) for number in range(len(ODD))]
    assert {"17", "caf\\u", "xxxxx"} <= TOLD
