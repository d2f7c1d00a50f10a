"""Connects to Temporal and checks task queues for pollers."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TypeAlias

from temporalio.api.enums.v1 import TaskQueueType
from temporalio.api.taskqueue.v1 import TaskQueue
from temporalio.api.workflowservice.v1 import (
    DescribeNamespaceRequest,
    DescribeTaskQueueRequest,
    DescribeTaskQueueResponse,
)
from temporalio.client import Client, Plugin
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.converter import DataConverter
from temporalio.envconfig import ClientConfigProfile
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.encryption._config import EncryptionConfig
from rescind._core.ledger._discovery import use_local_dev_servers
from rescind._core.protocol._keys import get_companion_queue
from rescind.cli._exit import ExitCode, Stopped

DEFAULT_ADDRESS = "localhost:7233"
CONNECT_TIMEOUT_SECONDS = 8.0  # so that a command reports an unreachable server within ten seconds
RPC_TIMEOUT = timedelta(seconds=8)
# Twice the SDK's 70-second long poll, plus a margin for clock skew.
MAX_POLLER_AGE = timedelta(minutes=3)
# A worker reports that it is running slightly before the server sees its first poll.
_POLLER_RECHECKS, _POLLER_RECHECK_SECONDS = 4, 0.5


@dataclass(frozen=True, slots=True)
class Server:
    """A connection to a Temporal server.

    Attributes:
        client: The connected client.
        where: The address and namespace, for display.
        web_ui: The URL of the Web UI, if known.
        ledger: The ledger DSN, if known.
    """

    client: Client
    where: str
    web_ui: str | None = None
    ledger: str | None = None

    def page(self, workflow_id: str) -> str | None:
        """Return the workflow's URL in the Web UI, or None if `web_ui` is not set."""
        return self.web_ui and f"{self.web_ui}/namespaces/{self.client.namespace}/workflows/{workflow_id}"


def profile() -> ClientConfigProfile:
    """Load the Temporal client profile from the environment and the user's configuration file.

    Raises:
        Stopped: The configuration is invalid.
    """
    try:
        return ClientConfigProfile.load()
    except (RuntimeError, ValueError, OSError) as error:
        raise Stopped(
            f"Cannot load the Temporal configuration: {error}. Nothing was contacted. Check TEMPORAL_CONFIG_FILE, "
            "TEMPORAL_PROFILE and the configuration file.",
            ExitCode.UNREACHABLE,
        ) from None


ServerConnector: TypeAlias = Callable[[], Awaitable[Server]]
"""Connects to Temporal. Raises `Stopped` if the server is unreachable."""


async def connect(*, plugins: Sequence[Plugin] = ()) -> Client:
    """Connect to Temporal with the address, namespace, API key and TLS settings from `temporalio.envconfig`.

    If no server is configured, use the `rescind dev` servers of the current directory, or else localhost:7233.
    Without plugins, the client uses the Pydantic data converter, with the keys in `RESCIND_KEYS`.

    Raises:
        Stopped: The server does not respond within eight seconds, or the namespace does not exist.
    """
    use_local_dev_servers()
    loaded = profile()
    config = loaded.to_client_connect_config()
    config.setdefault("target_host", DEFAULT_ADDRESS)
    config["plugins"] = plugins
    converter = (
        DataConverter.default
        if plugins
        else EncryptionConfig.load().configure_converter(pydantic_data_converter)
    )
    address = format_server_address(loaded)
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_SECONDS):
            client = await Client.connect(**config, data_converter=converter)
            await _require_namespace(client)
    except TimeoutError:
        reason = f"no response in {CONNECT_TIMEOUT_SECONDS:.0f} seconds"
        raise _build_unreachable_error(address, reason) from None
    except (RuntimeError, ValueError, OSError) as error:
        raise _build_unreachable_error(address, _extract_error_message(error)) from None
    except RPCError as error:
        raise _build_unreachable_error(address, error.message) from None
    return client


def format_server_address(loaded: ClientConfigProfile) -> str:
    """Format a profile's address and namespace for display."""
    return f"{loaded.address or DEFAULT_ADDRESS}, namespace {loaded.namespace or 'default'}"


def server_from_client(client: Client) -> Server:
    """Wrap a client that `connect` returned in a `Server`."""
    return Server(client, format_server_address(profile()))


def _build_unreachable_error(address: str, reason: str) -> Stopped:
    """Build the error for a failed connection. `doctor` splits it into problem and remedy at the newline."""
    return Stopped(
        f"Cannot reach the Temporal server at {address}: {reason}\nNothing was started. Run `rescind dev`, or "
        "configure a server with TEMPORAL_ADDRESS, TEMPORAL_NAMESPACE, TEMPORAL_API_KEY or TEMPORAL_PROFILE.",
        ExitCode.UNREACHABLE,
    )


def _extract_error_message(error: Exception) -> str:
    messages = re.findall(r'(?:message|error): "([^"]+)"', str(error))
    return str(messages[-1] if messages else error)


async def fetch_namespace_id(client: Client) -> str:
    """Return the ID of the client's namespace, which prefixes saga IDs in the ledger."""
    request = DescribeNamespaceRequest(namespace=client.namespace)
    description = await client.workflow_service.describe_namespace(request, timeout=RPC_TIMEOUT)
    return description.namespace_info.id


async def recheck_unpolled_task_types(client: Client, task_queue: str) -> list[str]:
    """Like `find_unpolled_task_types`, but first wait briefly for a worker that has just started."""
    for _ in range(_POLLER_RECHECKS):
        if not await find_unpolled_task_types(client, task_queue):
            return []
        await asyncio.sleep(_POLLER_RECHECK_SECONDS)
    return await find_unpolled_task_types(client, task_queue)


async def find_unpolled_task_types(client: Client, task_queue: str) -> list[str]:
    """Return the task types (`workflow`, `activity`) that have no recent poller on the queue.

    A killed worker still counts as a poller for up to three minutes.
    """
    kinds = {
        "workflow": TaskQueueType.TASK_QUEUE_TYPE_WORKFLOW,
        "activity": TaskQueueType.TASK_QUEUE_TYPE_ACTIVITY,
    }
    requests = (_describe_task_queue(client, task_queue, kind) for kind in kinds.values())
    responses = await asyncio.gather(*requests)
    idle = [name for name, response in zip(kinds, responses, strict=True) if not _has_recent_poller(response)]
    if "activity" in idle:
        companion = await _describe_task_queue(client, get_companion_queue(task_queue), kinds["activity"])
        if _has_recent_poller(companion):
            idle.remove("activity")
    return idle


async def _describe_task_queue(
    client: Client, task_queue: str, kind: TaskQueueType.ValueType
) -> DescribeTaskQueueResponse:
    request = DescribeTaskQueueRequest(
        namespace=client.namespace, task_queue=TaskQueue(name=task_queue), task_queue_type=kind
    )
    return await client.workflow_service.describe_task_queue(request, timeout=RPC_TIMEOUT)


def _has_recent_poller(response: DescribeTaskQueueResponse) -> bool:
    now = datetime.now(UTC)
    return any(now - poller.last_access_time.ToDatetime(UTC) < MAX_POLLER_AGE for poller in response.pollers)


async def _require_namespace(client: Client) -> None:
    try:
        await fetch_namespace_id(client)
    except RPCError as error:
        # A client may be allowed to use a namespace but not to describe it.
        if error.status is not RPCStatusCode.PERMISSION_DENIED:
            raise
