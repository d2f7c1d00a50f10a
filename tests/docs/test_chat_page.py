"""The chat sample survives a killed worker and continue-as-new, and then undoes one early turn."""

import json
import os
import subprocess
import sys
import threading
import uuid
from contextlib import AbstractContextManager
from pathlib import Path

import pytest
from temporalio.client import Client, WorkflowUpdateStage

from embedded.scripted_model import Held, calls, scripted_model
from tests.docs.pages import run_python
from tests.docs.test_agents_page import use_real_model, write_agent_project
from tests.rescind.agents.chat_scenarios import read_output, undo
from tests.rescind.agents.scenarios import DONE, GIVE_UP
from tests.rescind.sagas import eventually
from tests.support.forked import kill_on_exit, start

pytestmark = [pytest.mark.release, pytest.mark.timeout(900)]

TURNS = 200 if os.environ.get("RESCIND_SOAK") else 22
KILLED_IN = TURNS // 2

WORKER = """
import asyncio, os, sys
from temporalio.client import Client
from temporalio.worker import Worker
from chat import Chat
from pydantic_ai.durable_exec.temporal import PydanticAIPlugin
from rescind import RescindPlugin
from toolbox import TOOLS

async def main():
    client = await Client.connect(os.environ["TEMPORAL_ADDRESS"], plugins=[PydanticAIPlugin(), RescindPlugin(TOOLS)])
    await Worker(client, task_queue=sys.argv[1], workflows=[Chat]).run()

asyncio.run(main())
"""


def reserve(order: int):
    return calls(("activity-reserve", {"order": str(order), "item": "chair"}))


async def test_chat_sample_survives_worker_kill_and_undoes_early_turn(
    project: Path, stack_environment: dict[str, str]
) -> None:
    """The worker dies between a turn's step and its commit. Only turn 3 and the failed turn are undone in the end."""
    write_agent_project(project)
    use_real_model(project)
    client, name = await Client.connect(stack_environment["TEMPORAL_ADDRESS"]), f"chat-{uuid.uuid4()}"
    chat = client.get_workflow_handle(name)

    async def reserve_orders(orders: range) -> None:
        for order in orders:
            model.answers = [reserve(order), GIVE_UP if order == 5 else DONE]
            assert (await chat.execute_update("say", f"Order {order}") == "done") is (order != 5)

    def start_worker() -> AbstractContextManager[subprocess.Popen[str]]:
        environment = {"PATH": os.environ["PATH"]} | stack_environment | model.environment()
        return kill_on_exit(start([sys.executable, "-c", WORKER, name], environment, cwd=project))

    first_run = await client.start_workflow("Chat", args=[0, []], id=name, task_queue=name)
    with scripted_model() as model:
        with start_worker():
            await reserve_orders(range(1, KILLED_IN))
            model.answers = [reserve(KILLED_IN), Held(DONE, killed := threading.Event()), DONE]
            turn = await chat.start_update("say", "Another", wait_for_stage=WorkflowUpdateStage.ACCEPTED)
            await eventually(lambda: len(model.answers) == 1, within=60)
        killed.set()
        with start_worker():
            assert await turn.result() == "done"
            await reserve_orders(range(KILLED_IN + 1, TURNS + 1))
            model.answers = [
                calls(("history", {"before": None})),
                calls(("history", {"before": 4})),
                undo(3),
                DONE,
            ]
            assert await chat.execute_update("say", "Undo the third reservation") == "done"
        newest, oldest, undone = (read_output(model, request) for request in (-3, -2, -1))
    assert (await chat.describe()).run_id != first_run.first_execution_run_id
    await chat.terminate()
    assert (newest["turns"][0]["turn"], newest["next_before"]) == (TURNS, newest["turns"][-1]["turn"])
    assert len(json.dumps(newest)) < 4_000
    assert ([turn["turn"] for turn in oldest["turns"]], oldest["next_before"]) == ([3, 2, 1], None)
    assert [(turn["turn"], turn["status"]) for turn in undone] == [(3, "undone")]
    records = run_python(project, stack_environment, "shop.py").splitlines()
    assert {int(line.split()[1]) for line in records} == {*range(1, TURNS + 1)} - {3, 5}
