"""`starter.py agent` without a terminal: a model's five steps, the stop for approval, and the failure notices."""

import uuid
from collections.abc import Generator
from contextlib import contextmanager
from subprocess import Popen
from typing import Any

import pytest
from temporalio.client import Client

from demo._environment_plan import build_steps
from embedded.scripted_model import Http, calls, scripted_model
from tests.support.application import Application
from tests.support.forked import read_until

ENVIRONMENT = {"branch", "bucket", "table", "service"}


@pytest.fixture
def name() -> str:
    return f"a-{uuid.uuid4().hex[:8]}"


@contextmanager
def start_agent(
    application: Application, name: str, mode: str, last_answer: Any = None
) -> Generator[Popen[str]]:
    """Run the command until it shows how to approve its last step. Only `--steps` asks for the last answer."""
    steps = build_steps(name)
    one_by_one = [calls((step["tool"].replace(".", "-"), step["arguments"])) for step in steps]
    words = (
        "agent",
        f"Provision {name}",
        mode,
        "--workflow-id",
        name,
        "--task-queue",
        application.task_queue,
    )
    with scripted_model() as model:
        model.answers = [*one_by_one, last_answer] if mode == "--steps" else [{"steps": steps}]
        with application.started("starter.py", *words, **model.environment()) as process:
            read_until(process, f"python starter.py approve {name} --step ")
            assert list_effects(application, name) == ENVIRONMENT
            yield process


def list_effects(application: Application, name: str) -> set[str]:
    world = application.world()
    exists = {
        "branch": f"refs/heads/env/{name}" in world.git["app"],
        "bucket": f"env-{name}" in world.buckets,
        "table": f"public.{name}_settings" in world.databases["app"].relations,
        "service": name in world.clusters["default"].services,
        "message": any(message.text == f"The environment {name} is ready." for message in world.messages),
    }
    return {kind for kind, found in exists.items() if found}


def count_notices(application: Application, name: str) -> tuple[int, int]:
    """Count the failure notices in the chat and in the mail. An alert does not quote the goal."""
    world, goal = application.world(), f'"Provision {name}"'
    return sum(goal in each.text for each in world.messages), sum(
        goal in each.subject for each in world.mails
    )


def decide(application: Application, process: Popen[str], verb: str, name: str, *, exit_code: int) -> None:
    assert application.starter(verb, name, "--note", "decided").code == 0
    output, _ = process.communicate()
    assert process.returncode == exit_code, output


@pytest.mark.parametrize("mode", ["--yes", pytest.param("--steps", marks=pytest.mark.release)])
def test_rejected_run_is_undone_and_notifies_operations_once(
    application: Application, name: str, mode: str
) -> None:
    with start_agent(application, name, mode, calls(("give_up", {"reason": "rejected"}))) as process:
        decide(application, process, "reject", name, exit_code=1)
    assert (list_effects(application, name), count_notices(application, name)) == (set(), (1, 1))


@pytest.mark.release
@pytest.mark.parametrize("mode", ["--yes", "--steps"])
def test_approved_run_commits_without_notice(application: Application, name: str, mode: str) -> None:
    with start_agent(
        application, name, mode, calls(("finish", {"summary": "ready", "success": True}))
    ) as process:
        decide(application, process, "approve", name, exit_code=0)
    assert list_effects(application, name) == {*ENVIRONMENT, "message"}
    assert count_notices(application, name) == (0, 0)


@pytest.mark.trial
def test_run_that_is_not_fully_undone_notifies_operations(application: Application, name: str) -> None:
    with start_agent(application, name, "--steps", Http(400)) as process:
        decide(application, process, "approve", name, exit_code=3)
    assert (list_effects(application, name), count_notices(application, name)) == ({"message"}, (1, 1))


@pytest.mark.trial
async def test_cancelled_run_is_undone_without_notice(application: Application, name: str) -> None:
    client = await Client.connect(application.environment["TEMPORAL_ADDRESS"])
    with start_agent(application, name, "--yes") as process:
        await client.get_workflow_handle(name).cancel()
        process.communicate()
    assert (list_effects(application, name), count_notices(application, name)) == (set(), (0, 0))


@pytest.mark.trial
def test_notice_is_sent_after_the_command_and_the_worker_were_killed(
    idle_application: Application, name: str
) -> None:
    with idle_application.worker(), start_agent(idle_application, name, "--yes"):
        pass
    with idle_application.worker():
        assert idle_application.starter("reject", name, "--note", "decided").code == 0
        assert idle_application.starter("watch", name).code == 1
    assert (list_effects(idle_application, name), count_notices(idle_application, name)) == (set(), (1, 1))
