"""Docker health check: exits with 0 if this container's worker has polled Temporal recently, otherwise with 1."""

import asyncio
import socket
import sys
from datetime import UTC, datetime, timedelta

from temporalio.api.enums.v1 import TaskQueueType
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import DescribeTaskQueueRequest
from temporalio.client import Client
from temporalio.envconfig import ClientConfig

# Two of the SDK's 70-second long polls, plus a margin for clock skew.
MAX_POLL_AGE = timedelta(minutes=3)


async def fetch_last_poll_time(task_queue: str) -> datetime | None:
    """Return when a worker on this host last polled the task queue, or None if Temporal lists no such worker.

    This relies on the SDK's default worker identity, `<pid>@<host name>`.
    """
    client = await Client.connect(**ClientConfig.load_client_connect_config())
    request = DescribeTaskQueueRequest(
        namespace=client.namespace,
        task_queue=TaskQueue(name=task_queue),
        task_queue_type=TaskQueueType.TASK_QUEUE_TYPE_WORKFLOW,
    )
    response = await client.workflow_service.describe_task_queue(request)
    pollers = [poller for poller in response.pollers if poller.identity.endswith("@" + socket.gethostname())]
    return max((poller.last_access_time.ToDatetime(UTC) for poller in pollers), default=None)


def main(task_queue: str) -> int:
    """Print one status line and return the exit code."""
    try:
        last_poll = asyncio.run(asyncio.wait_for(fetch_last_poll_time(task_queue), timeout=20))
    except (RuntimeError, OSError) as error:  # The SDK raises RuntimeError if it cannot connect.
        print(f"Cannot reach Temporal: {error}")  # noqa: T201 - Docker stores the output of a health check
        return 1
    healthy = last_poll is not None and datetime.now(UTC) - last_poll < MAX_POLL_AGE
    print(f"last poll of {task_queue}: {last_poll.isoformat() if last_poll else 'never'}")  # noqa: T201 - as above
    return 0 if healthy else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1] if len(sys.argv) > 1 else "rescind"))
