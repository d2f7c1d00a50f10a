"""This application's own programs, run as people run them: worker.py and starter.py as processes."""

import json
import subprocess
import uuid
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field

import pytest

from embedded.environment import SOCKET_VARIABLE
from embedded.world import World, snapshot
from rescind.ledger import install
from tests.forked import Ran, killed_at_the_end, run, start, until

LEDGER_LOGIN = "rescind_ledger_worker"


@dataclass(frozen=True, slots=True)
class Application:
    """The programs in one environment, on a task queue of their own."""

    environment: dict[str, str]
    task_queue: str = field(default_factory=lambda: f"application-{uuid.uuid4()}")

    def started(
        self, program: str, *words: str, **settings: str
    ) -> AbstractContextManager[subprocess.Popen[str]]:
        """A program with all its output in one pipe; killed at the end if it still runs."""
        return killed_at_the_end(start([program, *words], self.environment | settings))

    def run(self, program: str, *words: str, **settings: str) -> Ran:
        """Run a program to its end."""
        return run([program, *words], self.environment | settings)

    def provision(self, *words: str, **settings: str) -> Ran:
        """Provision an environment, with the last step approved."""
        approved = ("--pre-approve", "chat.notify", "--on", "ecs", "--task-queue", self.task_queue)
        return self.run("starter.py", "provision", *words, *approved, **settings)

    @contextmanager
    def worker(self) -> Generator[subprocess.Popen[str]]:
        """A worker that polls and knows one more webhook, `revoked`; killed at the end if it still runs."""
        settings = {"RESCIND_CHAT_WEBHOOKS": webhooks_with_a_revoked_one(self.environment)}
        with self.started("worker.py", "--task-queue", self.task_queue, **settings) as process:
            until(process, "polls the task queue")
            yield process

    def world(self) -> World:
        """Everything outside but Docker's containers, since others use that engine, and these tests ECS."""
        return snapshot({name: each for name, each in self.environment.items() if name != SOCKET_VARIABLE})


def webhooks_with_a_revoked_one(environment: dict[str, str]) -> str:
    """The webhooks, and `revoked`, which leads to a place that the chat does not have."""
    webhooks = json.loads(environment["RESCIND_CHAT_WEBHOOKS"])
    return json.dumps(webhooks | {"revoked": webhooks["ops"].replace("/hook/", "/revoked/")})


@pytest.fixture(scope="session")
def idle_application(stack_environment: dict[str, str]) -> Application:
    """The application with its ledger and without a worker."""
    install(stack_environment["RESCIND_LEDGER_ADMIN_DSN"], workers=[LEDGER_LOGIN])
    return Application(stack_environment)


@pytest.fixture(scope="session")
def application(idle_application: Application) -> Iterator[Application]:
    """The application with a worker."""
    attended = Application(idle_application.environment)
    with attended.worker():
        yield attended
