"""The plans of a model that saw only the planner's request reach their goals. Do not edit `model_answers.json`."""

import json
import uuid
from pathlib import Path

from activities.catalogue import TOOLS
from embedded.world import difference
from rescind.planner import PlanRequest, Question
from rescind.planner._draft_activity import validate_draft
from rescind.plans import ExecutePlan, ExecutePlanInput
from tests.workflows.business import new_order, new_trip


async def run_answer(business, story, names):
    """Run a recorded answer with other names, because tests share the services. Return what has changed."""
    text = Path(__file__).with_name("model_answers.json").read_text()
    for old, new in names.items():
        text = text.replace(old, new)
    recorded, before = json.loads(text)[story], business.world()
    ask = PlanRequest(goal=recorded["goal"], model="a:b", tools=[tool.name for tool in TOOLS])
    draft = validate_draft(recorded["answer"], Question(ask=ask), TOOLS)
    assert draft.problems == []
    await business.run(ExecutePlan.run, ExecutePlanInput(plan=draft.plan, pre_approved=["chat.notify"]))
    return difference(before, business.world())


async def test_models_environment_is_provisioned_and_announced(business):
    await run_answer(business, "environment", {"teal": (name := f"t{uuid.uuid4().hex[:8]}")})
    world = business.world()
    assert f"refs/heads/env/{name}" in world.git["app"]
    assert f"env-{name}" in world.buckets
    assert f"public.{name}_settings" in world.databases["app"].relations
    assert name in world.clusters["default"].services
    assert sum(name in message.text for message in world.messages) == 1


async def test_models_order_is_invoiced_in_cents_and_confirmed(business):
    order = await new_order(business.sandbox)
    names = {"O-2001": order.order, "cus_ada": order.customer, "ada@example.com": order.email}
    changes = await run_answer(business, "order", names)
    assert any("invoice" in change and "14999" in change for change in changes), changes
    assert (await business.sandbox.get(f"/crm/orders/{order.order}"))["status"] == "confirmed"
    assert len(await business.sandbox.mails(order.email)) == 1


async def test_models_trip_is_booked_and_confirmed(business):
    trip = new_trip("Grand")
    await run_answer(
        business, "trip", {"Grace Hopper": trip.flight.passenger, "grace@example.com": trip.email}
    )
    assert await business.count_bookings(trip) == {"flights": 1, "hotels": 1, "blind": 0}
    assert len(await business.sandbox.mails(trip.email)) == 1
