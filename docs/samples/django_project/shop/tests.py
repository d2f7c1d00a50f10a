"""The shop's own tests, on Django's test database."""

import os
from uuid import uuid4

from django.test import TestCase, TransactionTestCase
from temporalio.testing import ActivityEnvironment

from rescind import RescindPlugin
from rescind.testing import RunVerdict, check_saga
from shop.models import Item, Order
from shop.steps import ACTIVITIES, TAKE
from shop.workflows import Buy


async def create_item() -> str:
    return (await Item.objects.acreate(name=uuid4().hex, available=2)).name


async def read_item(name: str) -> dict[str, int]:
    item = await Item.objects.aget(name=name)
    return {"available": item.available, "orders": await Order.objects.filter(item=item).acount()}


class StepTest(TestCase):
    """A step that runs in the test's own thread is rolled back with the test."""

    def test_step_takes_one_item_across_retries(self) -> None:
        Item.objects.create(name="chair", available=2)
        for _ in range(2):
            ActivityEnvironment().run(TAKE.do, "chair")
        assert Item.objects.get().available == 1

    def test_step_fails_for_an_unknown_item(self) -> None:
        with self.assertRaisesRegex(Exception, "harp"):  # noqa: PT027  (Django's runner)
            ActivityEnvironment().run(TAKE.do, "harp")


class SagaTest(TransactionTestCase):
    """A worker's threads see only committed rows, so a `TestCase` would not do."""

    async def test_saga_survives_every_fault_without_an_operator(self) -> None:
        report = await check_saga(
            Buy,
            create_item,
            read_item,
            activities=ACTIVITIES,
            temporal=os.environ["TEMPORAL_ADDRESS"],
            plugins=[RescindPlugin(sweeping=None, strict_sandbox=True)],
        )
        print(report.require())
        assert not [point for point in report.points if point.found == RunVerdict.TOLD]
