"""AWS and a Docker engine behind the sandbox's gate: what is planned at the sandbox meets their requests too."""

import asyncio
import re
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from math import ceil
from pathlib import Path

import httpx
from psycopg.conninfo import make_conninfo
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import ASGIApp

from embedded.sandbox import wire
from embedded.sandbox.faults import Fault
from embedded.sandbox.misbehave import Answer, Misbehaving, Named, Problem
from embedded.sandbox.plans import Plans
from embedded.sandbox.storage import Storage, is_stale
from embedded.stack import SANDBOX_LOGIN
from rescind_dev.ports import LOOPBACK, answers, any_free
from tests.rescind.sagas import eventually
from tests.support.faults.http_proxy import Dialect
from tests.support.faults.providers import DOCKER, EC2, ECS, S3

_S3_VERBS = {"GET": "get", "HEAD": "get", "PUT": "put", "DELETE": "delete"}
_NOT_PASSED_ON = ("accept-encoding", "date", "content-length", "transfer-encoding", "connection", "expect")
_NO_SUCH_INSTANCE = (
    b"<Response><Errors><Error><Code>InvalidInstanceID.NotFound</Code><Message>The instance ID does not exist</Message>"
    b"</Error></Errors></Response>"
)
_NOTHING_LISTED = (
    b'<DescribeInstancesResponse xmlns="http://ec2.amazonaws.com/doc/2016-11-15/"><reservationSet/>'
    b"</DescribeInstancesResponse>"
)


@asynccontextmanager
async def fronts(stack: dict[str, str], engine: Path | None) -> AsyncGenerator[dict[str, str]]:
    """The environment of a worker whose requests to S3, EC2, ECS and this engine meet what is planned."""
    stopped = asyncio.Event()
    async with AsyncExitStack() as room:
        storage = await room.enter_async_context(Storage(_sandbox_dsn(stack)))
        aws = _application(await room.enter_async_context(_client(stack["RESCIND_S3_ENDPOINT"])))
        behind: dict[str, tuple[ASGIApp, Named, Problem]] = {
            "RESCIND_S3_ENDPOINT": (aws, _s3_operation, _problem(S3)),
            "RESCIND_EC2_ENDPOINT": (aws, _aws_operation, _problem(EC2)),
            "RESCIND_ECS_ENDPOINT": (aws, _aws_operation, _problem(ECS)),
        }
        if engine:
            docker = _application(await room.enter_async_context(_client("http://engine", engine)))
            behind["RESCIND_DOCKER_HOST"] = (docker, _engine_operation, _problem(DOCKER))
        ports = {variable: any_free() for variable in behind}
        plans = Plans(storage)
        gates: dict[int, ASGIApp] = {
            ports[variable]: Misbehaving(app, plans, named, problem)
            for variable, (app, named, problem) in behind.items()
        }
        serving = asyncio.create_task(wire.serve(gates, LOOPBACK, stopped))
        try:
            await eventually(lambda: all(map(answers, gates)))
            yield {variable: _address(variable, port) for variable, port in ports.items()}
        finally:
            stopped.set()
            await serving


def _address(variable: str, port: int) -> str:
    return f"{'tcp' if variable == 'RESCIND_DOCKER_HOST' else 'http'}://{LOOPBACK}:{port}"


def _sandbox_dsn(stack: dict[str, str]) -> str:
    return make_conninfo(stack["RESCIND_LEDGER_ADMIN_DSN"], dbname="sandbox", user=SANDBOX_LOGIN)


def _client(upstream: str, socket: Path | None = None) -> httpx.AsyncClient:
    through = httpx.AsyncHTTPTransport(uds=str(socket), verify=False) if socket else None
    return httpx.AsyncClient(base_url=upstream, trust_env=False, verify=False, timeout=30, transport=through)


def _application(client: httpx.AsyncClient) -> Starlette:
    """Everything is passed on as it came; an EC2 that lags behind does not list what was launched just now."""

    async def serve(request: Request) -> Response:
        body = await request.body()
        if is_stale():
            return _ec2_behind(body)
        target = request.scope["raw_path"].decode()
        query = request.scope["query_string"].decode()
        headers = [pair for pair in request.headers.items() if pair[0] not in _NOT_PASSED_ON]
        answer = await client.request(
            request.method, f"{target}?{query}" if query else target, content=body, headers=headers
        )
        kept = {name: value for name, value in answer.headers.items() if name not in _NOT_PASSED_ON}
        return Response(answer.content, answer.status_code, kept)

    return Starlette(routes=[Route("/{path:path}", serve, methods=["GET", "HEAD", "POST", "PUT", "DELETE"])])


def _ec2_behind(body: bytes) -> Response:
    """An instance is not found by its id, and is not in any list."""
    if b"InstanceId.1=" in body:
        return Response(_NO_SUCH_INSTANCE, 400)
    return Response(_NOTHING_LISTED, media_type="text/xml")


def _s3_operation(method: str, _path: str) -> str | None:
    verb = _S3_VERBS.get(method)
    return f"aws.{verb}" if verb else None


def _aws_operation(method: str, _path: str) -> str | None:
    return "aws.ask" if method == "POST" else None


def _engine_operation(method: str, path: str) -> str | None:
    if method == "POST" and path.endswith("/containers/create"):
        return "engine.create"
    return "engine.remove" if method == "DELETE" and re.search(r"/containers/[^/]+$", path) else None


def _problem(dialect: Dialect) -> Problem:
    """The provider's own errors; to be unavailable for a while is its 503, with when to come again."""

    def answer(fault: Fault, seconds: float) -> Answer:
        words = {Fault.REFUSE: dialect.refused, Fault.THROTTLED: dialect.unavailable}.get(
            fault, dialect.broken
        )
        headers = [(name.encode(), value.encode()) for name, value in words.headers]
        if fault is Fault.UNAVAILABLE:
            headers.append((b"retry-after", str(ceil(seconds)).encode()))
        return Answer(words.status, headers, words.body)

    return answer
