"""What a child saga is given and answers, where JSON has no form for it: neither workflow hangs, and nothing stands."""

from typing import Any

import pytest
from pydantic import BaseModel
from temporalio import workflow

from rescind import Saga
from tests.rescind.conftest import NewWorker
from tests.rescind.sagas import Sagas
from tests.rescind.toy_workflows import Plan
from tests.rescind.toy_world import World

with workflow.unsafe.imports_passed_through():
    from tests.rescind import toy_world as toy

pytestmark = pytest.mark.ci

HALF, NAN = "caf\ud83d", float("nan")


class Given(BaseModel):
    """What a child saga is given, and the name of what it answers."""

    world: str
    text: str = ""
    ratio: float | None = 0
    answer: str = ""


ANSWERS: dict[str, Any] = {"half an emoji": [HALF], "not a number": {"ratio": NAN}}
FORMLESS = {
    "half an emoji": "is not JSON-serializable",
    "not a number": "is not JSON-serializable: it contains NaN",
}
"""What is odd, and what is said of it."""


@workflow.defn(sandboxed=False)
class AnswerOddly:
    """A child saga of one step."""

    @workflow.run
    async def run(self, given: Given) -> Any:
        """Answer with what it was told to."""
        async with Saga() as saga:
            await saga.step(toy.MAKE_THING, toy.MakeThing(world=given.world, name="inner"))
            await saga.commit()
        return ANSWERS.get(given.answer)


@workflow.defn(sandboxed=False)
class AskOddly:
    """A step, and then a child saga."""

    @workflow.run
    async def run(self, plan: Plan) -> None:
        """Give the child what the plan names."""
        odd = {"half an emoji": {"text": HALF}, "not a number": {"ratio": NAN}, "an id": {}}
        given = {"answer": plan.details} if plan.things else odd[plan.details]
        child = f"{workflow.info().workflow_id}-{HALF}" if plan.details == "an id" else None
        async with Saga() as saga:
            await saga.step(toy.MAKE_THING, toy.MakeThing(world=plan.world, name="outer"))
            await saga.child(AnswerOddly.run, Given(world=plan.world, **given), id=child)
            await saga.commit()


@pytest.mark.parametrize(
    ("answers", "what", "words"),
    [
        *((False, what, f"the input {words}") for what, words in FORMLESS.items()),
        (False, "an id", "its workflow ID contains a lone surrogate"),
        *((True, what, f"the workflow's result {words}") for what, words in FORMLESS.items()),
    ],
)
async def test_unserializable_child_input_or_result_undoes_saga(
    sagas: Sagas, world: World, new_worker: NewWorker, answers: bool, what: str, words: str
) -> None:
    """It is refused, both are undone, and the failure says why."""
    async with new_worker(workflows=[AskOddly, AnswerOddly]):
        plan = Plan(world=world.name, things=["inner"] * answers, details=what)
        cause = await sagas.failure(await sagas.start(AskOddly.run, plan))
    assert cause.type == "SagaUndone"
    assert words in cause.message
    assert world.things == {}
    assert world.makes["inner"] == answers
