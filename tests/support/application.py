"""Runs the example application: worker.py as a process, and starter.py in the test's process or its own."""

import json
import subprocess
import uuid
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field

import pytest
from temporalio.client import Client
from temporalio.service import RPCError, RPCStatusCode

from embedded.environment import SOCKET_VARIABLE
from embedded.world import World, snapshot
from rescind._core.protocol._system_workflows import OPERATIONS_QUEUES
from rescind.ledger import install
from tests.support.forked import CommandResult, kill_on_exit, read_until, run, start

LEDGER_LOGIN = "rescind_ledger_worker"


@dataclass(frozen=True, slots=True)
class Application:
    """The example application in one environment, on its own task queue."""

    environment: dict[str, str]
    task_queue: str = field(default_factory=lambda: f"application-{uuid.uuid4()}")

    def started(
        self, program: str, *args: str, **settings: str
    ) -> AbstractContextManager[subprocess.Popen[str]]:
        """Start a program with its output in one log, and kill it when the block exits."""
        return kill_on_exit(start([program, *args], self.environment | settings))

    def run(self, program: str, *args: str, **settings: str) -> CommandResult:
        """Run a program to completion."""
        return run([program, *args], self.environment | settings)

    def starter(self, *args: str) -> CommandResult:
        """Run a command of starter.py in this process."""
        import starter  # noqa: PLC0415  (every test imports this module, and few need the commands)
        from tests.support.commands import invoke  # noqa: PLC0415  (likewise)

        return invoke(starter.app, *args, environment=self.environment)

    def provision(self, *args: str) -> CommandResult:
        """Provision an environment, with the last step approved."""
        approved = ("--pre-approve", "chat.notify", "--on", "ecs", "--task-queue", self.task_queue)
        return self.starter("provision", *args, *approved)

    @contextmanager
    def worker(self) -> Generator[subprocess.Popen[str]]:
        """Run a worker, with the additional webhook `revoked`, until the block exits."""
        settings = {"RESCIND_CHAT_WEBHOOKS": add_revoked_webhook(self.environment)}
        with self.started("worker.py", "--task-queue", self.task_queue, **settings) as process:
            read_until(process, "polls the task queue")
            yield process

    def world(self) -> World:
        """Snapshot external state except Docker containers: the engine is shared, and these tests use ECS."""
        return snapshot({name: value for name, value in self.environment.items() if name != SOCKET_VARIABLE})


def add_revoked_webhook(environment: dict[str, str]) -> str:
    """Return the webhook setting with an additional webhook, `revoked`, that the chat service rejects."""
    webhooks = json.loads(environment["RESCIND_CHAT_WEBHOOKS"])
    return json.dumps(webhooks | {"revoked": webhooks["ops"].replace("/hook/", "/revoked/")})


@pytest.fixture(scope="module")
async def empty_operations_queue(stack_environment: dict[str, str]) -> None:
    """Terminate what earlier test files left on the operations queues.

    A new worker would have to replay them, and their alerts and reminders would change the state that tests compare.
    """
    client = await Client.connect(stack_environment["TEMPORAL_ADDRESS"])
    async for execution in client.list_workflows(
        f"TaskQueue IN {tuple(OPERATIONS_QUEUES)} AND ExecutionStatus = 'Running'"
    ):
        try:
            await client.get_workflow_handle(execution.id).terminate(reason="left by an earlier test")
        except RPCError as error:
            # The list can include workflows that just closed.
            if error.status is not RPCStatusCode.NOT_FOUND:
                raise


@pytest.fixture(scope="module")
def idle_application(stack_environment: dict[str, str], empty_operations_queue: None) -> Application:
    """The application with its ledger and without a worker."""
    install(stack_environment["RESCIND_LEDGER_ADMIN_DSN"], workers=[LEDGER_LOGIN])
    return Application(stack_environment)


@pytest.fixture(scope="module")
def application(idle_application: Application) -> Iterator[Application]:
    """The application with a worker.

    The worker stops after each test file: it polls the shared operations queue, where it would take undo tasks for
    other tests' tools.
    """
    with_worker = Application(idle_application.environment)
    with with_worker.worker():
        yield with_worker
