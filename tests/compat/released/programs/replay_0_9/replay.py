import asyncio
import json
import subprocess
import sys

from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import DescribeTaskQueueRequest
from temporalio.worker import Replayer

from rescind.cli import connect
from worker import PLUGIN, WORKFLOWS  # your worker's RescindPlugin and workflow classes


def list_unfinished():
    command = [sys.executable, "-m", "rescind", "unresolved", "--json", "--limit=100000"]
    sagas = json.loads(subprocess.check_output(command))
    return {each["saga"].rpartition("/")[0] for each in sagas if each["pivot"]}


async def fetch_histories(client, queues):
    searches = [(f"WorkflowId = {each!r}", 1) for each in list_unfinished()]
    for query, limit in [("ExecutionStatus = 'Running'", None), *searches]:
        runs = client.list_workflows(f"TaskQueue IN ({queues}) AND {query}", limit=limit)
        async for history in runs.map_histories():
            yield history


async def is_unused(client, queue):
    request = DescribeTaskQueueRequest(namespace=client.namespace, task_queue=TaskQueue(name=queue))
    workers = (await client.workflow_service.describe_task_queue(request)).pollers
    return not workers and not (await client.count_workflows(f"TaskQueue = {queue!r}")).count


async def main(queues):
    client = await connect()
    for queue in queues:
        if await is_unused(client, queue):
            print(f"Warning: the task queue {queue!r} has neither workers nor workflows. Check its name.")
    histories = fetch_histories(client, ", ".join(map(repr, queues)))
    replayer = Replayer(workflows=WORKFLOWS, plugins=[PLUGIN], namespace=client.namespace)
    async with replayer.workflow_replay_iterator(histories) as results:
        failures = {each.history.workflow_id: each.replay_failure async for each in results}
    broken = sorted(workflow_id for workflow_id, failure in failures.items() if failure)
    for workflow_id in broken:
        print(workflow_id, "does not replay")
    print(f"Workflows replayed in the namespace {client.namespace}: {len(failures)}, broken: {len(broken)}")
    return bool(broken)


if __name__ == "__main__":
    sys.exit(asyncio.run(main(sys.argv[1:])) if sys.argv[1:] else "Usage: python replay.py TASK_QUEUE...")
