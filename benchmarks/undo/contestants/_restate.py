"""Runs a local Restate server and its handler process."""

import asyncio
import os
import shutil
import socket
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any, ClassVar, Self

import httpx
from hypercorn.asyncio import serve  # pyright: ignore[reportUnknownVariableType]  (its WSGI half)
from hypercorn.config import Config
from restate import ObjectSharedContext, VirtualObject, app

from benchmarks.undo.contestant import MAX_CONCURRENT_CALLS, Contestant
from benchmarks.undo.scoring import ReportedOutcome
from benchmarks.undo.steps import Job

SERVER_BINARY = shutil.which("restate-server")
if SERVER_BINARY is None:
    raise ModuleNotFoundError("No program named 'restate-server'")


@dataclass(frozen=True)
class Invocation:
    """An invocation's ID, and the key of its virtual object."""

    id: str
    key: str


class RestateContestant(Contestant[Invocation]):
    """Base class for contestants on Restate.

    Attributes:
        service: A virtual object, keyed by resource. Its handler `submit` takes the `Job` and returns an invocation ID.
            Its state `recovered` receives the rollback of a killed invocation.
    """

    service: ClassVar[VirtualObject]

    async def __aenter__(self) -> Self:
        """Start the server."""
        internal, ingress, admin, _ = (f"127.0.0.1:{port}" for port in self._ports)
        settings = {
            "RESTATE_BASE_DIR": str(self.servers.path / "data"),
            "RESTATE_BIND_ADDRESS": internal,
            "RESTATE_INGRESS__BIND_ADDRESS": ingress,
            "RESTATE_ADMIN__BIND_ADDRESS": admin,
            "RESTATE_DISABLE_TELEMETRY": "true",
            "RESTATE_LISTEN_MODE": "tcp",
            "RESTATE_NODE_NAME": "undo",
        }
        with (self.servers.path / "server.log").open("ab") as log:
            self._server = await asyncio.create_subprocess_exec(
                str(SERVER_BINARY), env=os.environ | settings, stdout=log, stderr=log
            )
        self._http = httpx.AsyncClient(timeout=None, trust_env=False)
        self._killed = set[Invocation]()
        await _retry_until_success(lambda: self._http.get(f"http://{admin}/health"))
        return self

    async def __aexit__(self, *error: object) -> None:
        """Stop the server."""
        await self._http.aclose()
        self._server.terminate()
        await self._server.wait()

    async def work(self) -> None:
        """Serve the handler and register it with the server."""
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(MAX_CONCURRENT_CALLS))
        self.service.handler(kind="shared")(get_recovered)
        config, (_, _, admin, handler_port) = Config(), self._ports
        config.bind = [f"127.0.0.1:{handler_port}"]
        serving = asyncio.create_task(serve(app([self.service]), config))
        deployment = {"uri": f"http://127.0.0.1:{handler_port}", "force": True}
        async with httpx.AsyncClient(trust_env=False, timeout=30.0) as http:
            await _retry_until_success(
                lambda: http.post(f"http://127.0.0.1:{admin}/deployments", json=deployment)
            )
        await serving

    @property
    def _ports(self) -> list[int]:
        """The internal, ingress, admin and handler ports, shared between both processes through a file."""
        file = self.servers.path / "ports"
        if not file.exists():
            file.write_text(" ".join(str(_find_free_port()) for _ in range(4)))
        return [int(port) for port in file.read_text().split()]

    async def begin(self, job: Job) -> Invocation:
        """Queue the job on its virtual object."""
        url = self._build_ingress_url(f"{self.service.name}/{job.resource}/submit")
        response = await _retry_until_success(lambda: self._http.post(url, json=asdict(job)))
        return Invocation(response.json(), job.resource)

    async def cancel(self, handle: Invocation) -> None:
        """Cancel the invocation, which raises a terminal error in the handler."""
        await self._stop(handle, "cancel")

    async def terminate(self, handle: Invocation) -> None:
        """Kill the invocation without notifying the handler."""
        self._killed.add(handle)
        await self._stop(handle, "kill")

    async def ended(self, handle: Invocation) -> ReportedOutcome:
        """Return the handler's result, or the stored rollback if it was killed."""
        while handle in self._killed:
            url = self._build_ingress_url(f"{self.service.name}/{handle.key}/get_recovered")
            if (response := (await self._http.post(url)).raise_for_status()).content:
                return ReportedOutcome.from_rollback(response.json())
            await asyncio.sleep(1)
        url = self._build_ingress_url(f"restate/invocation/{handle.id}/attach")
        response = await _retry_until_success(lambda: self._http.get(url))
        return ReportedOutcome.from_rollback(response.json() if response.content else None)

    async def _stop(self, handle: Invocation, action: str) -> None:
        url = f"http://127.0.0.1:{self._ports[2]}/invocations/{handle.id}/{action}"
        (await self._http.patch(url)).raise_for_status()

    def _build_ingress_url(self, path: str) -> str:
        return f"http://127.0.0.1:{self._ports[1]}/{path}"


async def get_recovered(ctx: ObjectSharedContext) -> Any:
    """Return the rollback of a killed invocation, or None."""
    return await ctx.get("recovered")


def _find_free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port: int = probe.getsockname()[1]
        return port


async def _retry_until_success(send: Callable[[], Awaitable[httpx.Response]]) -> httpx.Response:
    """Retry a request until the server and its handler are ready."""
    while True:
        with suppress(httpx.TransportError):
            if (response := await send()).is_success:
                return response
        await asyncio.sleep(0.1)
