"""A plan commits, and a failing one rolls back."""

import pytest

from rescind import Outcome
from tests.rescind.plans.conftest import Plans
from tests.rescind.sagas import get_undone_things

pytestmark = pytest.mark.usefixtures("plan_worker")


async def test_plan_runs_in_dependency_order_with_irreversible_step_last(plans: Plans) -> None:
    """Steps run by what they need, results go where they are referred to, and the point of no return comes last."""
    tell = plans.named("tell", {"$join": ["about ", {"$ref": "b.name"}]}, tool="toy.tell_world")
    count = plans.make("count", "a", tool="toy.count_things")
    done = await plans.done(
        tell, plans.named("b", {"$join": [{"$ref": "a.name"}, "-b"]}), plans.make("a"), count
    )
    assert plans.world.log[0] == "make a"
    assert plans.world.log[-1] == "tell about a-b"
    assert set(plans.world.things) == {"a", "a-b", "about a-b"}
    counted = done.steps["count"].result
    # Step b runs concurrently with the count.
    assert counted in [{"changed": False, "name": name, "note": ""} for name in ("1", "2")]
    assert [step.became.value for step in done.steps.values()] == ["done"] * 4


async def test_failure_undoes_steps_in_reverse_start_order(plans: Plans) -> None:
    """The last started is the first undone, along what they need, and a later stage is not begun."""
    plans.world.plan["make d"] = ["refuse"]
    report = await plans.report(
        plans.make("a"),
        plans.make("b", "a"),
        plans.make("c", "b"),
        plans.make("d", "c"),
        plans.named("tell", "all", tool="toy.tell_world"),
    )
    assert (report.outcome, report.failed_at) == (Outcome.UNDONE, "d#1")
    assert plans.world.things == {}
    assert get_undone_things(plans.world) == ["c", "b", "a"]
    assert "tell all" not in plans.world.log
