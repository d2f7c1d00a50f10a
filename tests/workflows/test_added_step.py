"""The stories' worker accepts the steps that a user adds to the example, as `worker.py` does."""

from collections.abc import Iterator

import pytest
from temporalio import activity

from activities.catalogue import ACTIVITIES
from tests.workflows.business import Business, new_order
from workflows.fulfil_order import FulfilOrder


@activity.defn
def added_synchronous_step() -> None:
    """Is synchronous, like the boto3 step of the manual's "Add a workflow"."""


@pytest.fixture(autouse=True)
def register_step() -> Iterator[None]:
    ACTIVITIES.append(added_synchronous_step)
    yield
    ACTIVITIES.remove(added_synchronous_step)


async def test_story_runs_after_a_synchronous_step_is_registered(business: Business) -> None:
    order = await new_order(business.sandbox)
    await business.run(FulfilOrder.run, order)
    assert (await business.sandbox.order(order.order))["status"] == "confirmed"
