"""Chooses between configured servers and the per-user backend, and connects to them."""

import asyncio
import functools
import logging
import os
from collections.abc import AsyncGenerator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from temporalio.client import Client, Plugin
from temporalio.envconfig import ClientConfigProfile
from temporalio.runtime import LogForwardingConfig, LoggingConfig, Runtime, TelemetryConfig

from rescind import RescindPlugin, Tool
from rescind._temporal_compat import InlinePayloadDataConverter
from rescind.encryption import EncryptionError, StrictKeyRing
from rescind.ledger import Ledger, LedgerError, LedgerNotInstalled, install
from rescind.mcp._backend._files import (
    BackendFiles,
    BackendUnavailableError,
    Endpoints,
    ensure_private_directory,
)
from rescind.mcp._backend._guard import InputGuardPlugin
from rescind.mcp._backend._lease import Lease
from rescind_dev.settings import CONFIGURED_BY

_LOG = logging.getLogger(__name__)

_LEDGER_VARIABLE = "RESCIND_LEDGER_DSN"
_CONNECT_TIMEOUT_SECONDS = 15.0
_CHECK_INTERVAL_SECONDS = 0.5
_RESTART_INTERVAL_SECONDS = 30.0


@dataclass(frozen=True)
class Backend:
    """Temporal and the ledger, as `open_backend` provides them.

    Attributes:
        directory: The user's private folder.
        address: Temporal's host and port.
        ledger_dsn: The ledger's DSN, for the worker role.
    """

    directory: Path
    address: str
    ledger_dsn: str = field(repr=False)

    @property
    def is_per_user(self) -> bool:
        """Whether this is the per-user backend rather than configured servers."""
        return False

    async def connect(self, tools: Iterable[Tool[Any, Any]] = (), **plugin_options: Any) -> Client:
        """Return a client with `RescindPlugin(tools, **plugin_options)`. It logs nothing to standard output.

        Raises:
            BackendUnavailableError: Temporal cannot be reached, or the encryption settings are invalid.
        """
        try:
            # The MCP client is told of each problem, and when its call waits for approval.
            has_channels = bool(os.environ.get("RESCIND_ALERT_URLS", "").strip())
            defaults: dict[str, Any] = {
                "alerts": None if has_channels else (),
                "approval_alerts": (),
                "operators": False,
            }
            options = self._build_client_options(tools, defaults | plugin_options)
            async with asyncio.timeout(_CONNECT_TIMEOUT_SECONDS):
                return await Client.connect(**options, runtime=_get_runtime())
        except EncryptionError as error:
            raise BackendUnavailableError(str(error)) from error
        except (RuntimeError, OSError) as error:
            reason = str(error) or f"no response in {_CONNECT_TIMEOUT_SECONDS:.0f} seconds"
            raise BackendUnavailableError(
                f"Cannot reach Temporal at {self.address}: {reason}. Check that it is running, and retry."
            ) from error

    def open_ledger(self, connections: int = 2) -> Ledger:
        """Return a ledger client that has the keys, for use with `async with`."""
        return Ledger(self.ledger_dsn, connections=connections, **self.build_ledger_options())

    def build_ledger_options(self) -> dict[str, Any]:
        """Return the encryption options for a ledger client. Configured servers use those in the environment."""
        return {}

    async def ensure_running(self) -> None:
        """Restart the per-user backend if it has died, and wait until it is ready.

        Raises:
            BackendUnavailableError: It did not start, or its addresses have changed. Call `open_backend` again.
        """

    def _build_client_options(
        self, tools: Iterable[Tool[Any, Any]], plugin_options: dict[str, Any]
    ) -> dict[str, Any]:
        plugin = RescindPlugin(tools, ledger=self.ledger_dsn, **plugin_options)
        return {**_load_profile().to_client_connect_config(), "plugins": [plugin]}


@dataclass(frozen=True)
class _UserBackend(Backend):
    """Always uses its own keys, whatever `RESCIND_KEYS`, `RESCIND_ENCRYPT` and `RESCIND_CODEC` are set to."""

    endpoints: Endpoints
    lease: Lease

    @property
    def is_per_user(self) -> bool:
        return True

    def build_ledger_options(self) -> dict[str, Any]:
        return self.endpoints.build_ledger_options()

    async def ensure_running(self) -> None:
        if await self.lease.wait_until_ready() != self.endpoints:
            raise BackendUnavailableError(
                "Rescind's backend was restarted with new addresses or keys. Retry."
            )

    def _build_client_options(
        self, tools: Iterable[Tool[Any, Any]], plugin_options: dict[str, Any]
    ) -> dict[str, Any]:
        keys = self.endpoints.keys
        plugins: list[Plugin] = [
            RescindPlugin(tools, ledger=self.ledger_dsn, keys=keys, encrypt=True, **plugin_options),
            InputGuardPlugin(keys),
        ]
        converter = InlinePayloadDataConverter(payload_codec=StrictKeyRing(keys))
        return {"target_host": self.address, "plugins": plugins, "data_converter": converter}


@asynccontextmanager
async def open_backend() -> AsyncGenerator[Backend]:
    """Yield the configured servers, or else start the per-user backend and keep it running during the block.

    A first start can take minutes. It does not block the event loop, and it continues if the caller is cancelled.

    Raises:
        BackendUnavailableError: The configuration is incomplete or invalid, or the backend did not start.
    """
    directory = ensure_private_directory()
    if any(os.environ.get(name) for name in CONFIGURED_BY):
        yield _load_configured_backend(directory)
        return
    backend = await _acquire_user_backend(directory)
    monitor = asyncio.create_task(_keep_running(backend.lease))
    try:
        yield backend
    finally:
        monitor.cancel()
        backend.lease.release()


async def hold_user_backend() -> Backend:
    """Start the per-user backend and keep it from stopping for as long as the result exists. For commands.

    Raises:
        BackendUnavailableError: The backend did not start.
    """
    return await _acquire_user_backend(ensure_private_directory())


async def _acquire_user_backend(directory: Path) -> _UserBackend:
    lease = Lease(BackendFiles.locate())
    try:
        endpoints = await lease.acquire()
        await _upgrade_ledger(endpoints)
    except BaseException:
        lease.release()
        raise
    return _UserBackend(directory, endpoints.temporal, endpoints.ledger_dsn, endpoints, lease)


async def _upgrade_ledger(endpoints: Endpoints) -> None:
    """Upgrade the ledger if an earlier release started the backend and is still running it."""
    try:
        try:
            async with Ledger(endpoints.ledger_dsn, connections=1, **endpoints.build_ledger_options()):
                return
        except LedgerNotInstalled:
            await asyncio.to_thread(install, endpoints.admin_dsn)
    except (LedgerError, EncryptionError) as error:
        raise BackendUnavailableError(f"Cannot open the ledger of Rescind's backend: {error}") from error


async def _keep_running(lease: Lease) -> None:
    """Restart the backend without waiting for the next write, because one may be in progress."""
    while True:
        await asyncio.sleep(_CHECK_INTERVAL_SECONDS)
        try:
            await lease.wait_until_ready()
        except BackendUnavailableError as error:
            _LOG.warning("%s", error)
            await asyncio.sleep(_RESTART_INTERVAL_SECONDS)


def _load_configured_backend(directory: Path) -> Backend:
    address = _load_profile().address
    dsn = os.environ.get(_LEDGER_VARIABLE)
    if address and dsn:
        return Backend(directory, address, dsn)
    present = " and ".join(name for name in CONFIGURED_BY if os.environ.get(name))
    missing = " and ".join(
        name for name, value in (("TEMPORAL_ADDRESS", address), (_LEDGER_VARIABLE, dsn)) if not value
    )
    raise BackendUnavailableError(
        f"The servers are only partly configured: the environment has {present}, but not {missing}. Set {missing} "
        f"to use your own servers, or unset {present} to use Rescind's per-user backend."
    )


def _load_profile() -> ClientConfigProfile:
    try:
        return ClientConfigProfile.load()
    except (RuntimeError, ValueError, OSError) as error:
        raise BackendUnavailableError(
            f"Cannot load the Temporal configuration: {error}. Check TEMPORAL_CONFIG_FILE and TEMPORAL_PROFILE."
        ) from None


@functools.cache
def _get_runtime() -> Runtime:
    """Return a runtime that logs through `logging`. The default one writes to the protocol's stream, stdout."""
    forwarding = LogForwardingConfig(logger=logging.getLogger("temporalio.core"))
    config = LoggingConfig(filter=LoggingConfig.default.filter, forwarding=forwarding)
    return Runtime(telemetry=TelemetryConfig(logging=config))
