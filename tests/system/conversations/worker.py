"""Keeps a worker process running for each task queue. It uses only the public API, because it also runs on a release.

The frameworks take many seconds to import, so this process imports them once and forks each worker.
"""

import asyncio
import gc
import os
import signal
from datetime import timedelta
from pathlib import Path

from pydantic_ai.durable_exec.temporal import AgentPlugin, PydanticAIPlugin
from temporalio.client import Client
from temporalio.langgraph import LangGraphPlugin
from temporalio.openai_agents import ModelActivityParameters, OpenAIAgentsPlugin
from temporalio.worker import Worker

import rescind
from rescind.ledger import install
from rescind.reconciliation import Alert
from tests.system.applications.program import post
from tests.system.conversations import models
from tests.system.conversations.tools import CAN_DEFER, TOOLS
from tests.system.conversations.workflows import SupportChat, SupportRequest


class Webhook:
    """The operators' alert channel."""

    name = "webhook"

    async def send(self, alert: Alert) -> None:
        if alert.number:  # not the all-clear
            await post("operators", "alerts", key=alert.key, text=f"{alert.saga}: {alert.text}")


async def serve(queue: str) -> None:
    if queue == "openai":
        parameters = ModelActivityParameters(streaming_topic="model", **models.TIMEOUT)
        plugins = [OpenAIAgentsPlugin(parameters, models.OpenAIModel(), add_temporal_spans=False)]
    else:
        plugins = [
            PydanticAIPlugin(),
            AgentPlugin(models.PYDANTIC_AGENT),
            AgentPlugin(models.STREAMING_PYDANTIC_AGENT),
            LangGraphPlugin(graphs={"support": models.build_graph()}),
        ]
    client = await Client.connect(
        os.environ["TEMPORAL_ADDRESS"],
        namespace=os.environ["TEMPORAL_NAMESPACE"],
        plugins=[*plugins, rescind.RescindPlugin(TOOLS, alerts=[Webhook()])],
    )
    async with Worker(
        client,
        task_queue=queue,
        workflows=[SupportRequest, SupportChat],
        activities=[models.ask_model],
        max_cached_workflows=100,
        sticky_queue_schedule_to_start_timeout=timedelta(seconds=5),
    ):
        code = str(Path(rescind.__file__).parents[1])
        await post("operators", "workers", queue=queue, pid=os.getpid(), code=code, can_defer=CAN_DEFER)
        print("polling")  # noqa: T201 - signals readiness
        await asyncio.Event().wait()


def fork_worker(queue: str) -> int:
    if not (pid := os.fork()):
        asyncio.run(serve(queue))
    return pid


def supervise() -> None:
    """Replace each worker that is killed, and exit if one ends in any other way."""
    install(os.environ["RESCIND_LEDGER_DSN"])
    gc.freeze()
    gc.set_threshold(50_000)  # saves processor time
    queues = {fork_worker(queue): queue for queue in ("openai", "others")}
    while (ended := os.wait())[1] == signal.SIGKILL:
        queue = queues.pop(ended[0])
        queues[fork_worker(queue)] = queue


if __name__ == "__main__":
    supervise()
