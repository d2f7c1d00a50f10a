"""Connects to Temporal and checks task queues for workers."""

import asyncio
import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import TypeAlias
from urllib.parse import quote

from temporalio.client import Client, Plugin
from temporalio.contrib.pydantic import pydantic_data_converter
from temporalio.converter import DataConverter
from temporalio.envconfig import ClientConfigProfile
from temporalio.service import RPCError, RPCStatusCode

from rescind._core.encryption._config import EncryptionConfig
from rescind._core.ledger._discovery import use_local_dev_servers
from rescind._core.temporal_reads._namespace import fetch_namespace_id
from rescind._operator._errors import ExitCode, Stopped

DEFAULT_ADDRESS = "localhost:7233"
CONNECT_TIMEOUT_SECONDS = 8.0  # so that a command reports an unreachable server within ten seconds
RPC_TIMEOUT = timedelta(seconds=8)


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
        return format_web_ui_url(self.web_ui, self.client.namespace, workflow_id)


def format_web_ui_url(web_ui: str | None, namespace: str, workflow_id: str, *path: str) -> str | None:
    """Return the URL of a workflow in Temporal's Web UI, or None if the UI's address is unknown."""
    parts = ("namespaces", namespace, "workflows", workflow_id, *path)
    return web_ui and "/".join([web_ui, *(quote(part, safe="") for part in parts)])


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


async def _require_namespace(client: Client) -> None:
    try:
        await fetch_namespace_id(client)
    except RPCError as error:
        # A client may be allowed to use a namespace but not to describe it.
        if error.status is not RPCStatusCode.PERMISSION_DENIED:
            raise
