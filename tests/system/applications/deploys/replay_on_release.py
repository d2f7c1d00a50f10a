"""Stands in for `rescind replay` on a release that lacks the command. Run it in the folder of `worker.py`."""

import asyncio
import json
import subprocess
import sys
from collections.abc import AsyncIterator

from temporalio.client import Client, WorkflowHistory
from temporalio.worker import Replayer

from rescind.cli import connect
from worker import ORDERS, PLUGIN


def list_unfinished_workflows() -> set[str]:
    command = [sys.executable, "-m", "rescind", "unresolved", "--json", "--limit=100000"]
    sagas = json.loads(subprocess.check_output(command))
    return {each["saga"].rpartition("/")[0] for each in sagas if each["pivot"]}


async def fetch_histories(client: Client) -> AsyncIterator[WorkflowHistory]:
    """Yield the running orders, and the closed ones that an operator may still resume."""
    queues = ", ".join(map(repr, sys.argv[1:]))
    searches = [(f"WorkflowId = {each!r}", 1) for each in list_unfinished_workflows()]
    for query, limit in [("ExecutionStatus = 'Running'", None), *searches]:
        runs = client.list_workflows(f"TaskQueue IN ({queues}) AND {query}", limit=limit)
        async for history in runs.map_histories():
            yield history


async def replay() -> int:
    client = await connect()
    replayer = Replayer(workflows=[*ORDERS.values()], plugins=[PLUGIN], namespace=client.namespace)
    async with replayer.workflow_replay_iterator(fetch_histories(client)) as results:
        broken = {each.history.workflow_id async for each in results if each.replay_failure}
    for workflow_id in sorted(broken):
        print(workflow_id, "does not replay")  # noqa: T201 - the program's output
    return 3 if broken else 0


if __name__ == "__main__":
    sys.exit(asyncio.run(replay()))
