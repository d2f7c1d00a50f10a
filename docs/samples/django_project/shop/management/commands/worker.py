"""The worker, as a management command, so that Django is set up before the models are imported."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

from django.core.management.base import BaseCommand
from temporalio.worker import Worker

from rescind import RescindPlugin
from rescind.cli import connect
from shop.steps import ACTIVITIES
from shop.workflows import Buy


async def run_worker() -> None:
    # Without `strict_sandbox`, the whole package of the steps would bypass the sandbox, with its workflows.
    client = await connect(plugins=[RescindPlugin(strict_sandbox=True)])
    with ThreadPoolExecutor(20) as threads:  # each running step holds one connection
        await Worker(
            client,
            task_queue="django-shop",
            workflows=[Buy],
            activities=ACTIVITIES,
            activity_executor=threads,
            max_concurrent_activities=20,
        ).run()


class Command(BaseCommand):
    """Runs the shop's sagas."""

    def handle(self, *args, **options) -> None:
        asyncio.run(run_worker())
