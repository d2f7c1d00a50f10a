"""A worker of the congress, with and without Rescind's part in it."""

import uuid
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from temporalio.client import Client
from temporalio.worker import Worker

from tests.rescind.adapters import providers
from tests.rescind.adapters.congress import ACTIVITIES, InviteByHand, Lodge
from tests.rescind.adapters.converted import Greet, GreetAndLeave, Invite
from tests.support.app import ConnectApp


@pytest.fixture(scope="module")
async def congress(
    connect_app: ConnectApp, tmp_path_factory: pytest.TempPathFactory
) -> AsyncIterator[Client]:
    """The client of a running worker on the queue `congress`.

    The worker must not outlive the module. It also polls the shared operations queue, and would hold other tests' tasks
    while a synchronous test blocks the event loop.
    """
    folder: Path = tmp_path_factory.mktemp("congress")
    with pytest.MonkeyPatch.context() as patched:
        patched.setenv("PROVIDERS", str(folder / "world.sqlite"))
        providers.build()
        client = await connect_app()
        with ThreadPoolExecutor(20) as threads:
            async with Worker(
                client,
                task_queue="congress",
                workflows=[Invite, InviteByHand, Lodge, Greet, GreetAndLeave],
                activities=ACTIVITIES,
                activity_executor=threads,
            ):
                yield client


@pytest.fixture
def new_guest() -> Callable[[], str]:
    """Names guests of this test's own."""
    return lambda: f"guest-{uuid.uuid4()}"
