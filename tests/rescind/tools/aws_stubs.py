"""Answers of AWS that moto does not give, put in place of moto's at the tools' own clients."""

import threading
import time
from collections.abc import AsyncGenerator, Callable, Generator, Iterable
from contextlib import ExitStack, asynccontextmanager, contextmanager
from email.utils import formatdate
from types import SimpleNamespace
from typing import Any

from moto.moto_server.werkzeug_app import MotoRequestHandler
from werkzeug.serving import make_server

from rescind.tools._aws import ec2_client, ecs_client, s3_client
from tests.rescind.sagas import eventually
from tests.support.faults import Fault
from tests.support.faults.http_proxy import HttpFaults


@contextmanager
def serve_fake_aws(app: Callable[..., Iterable[bytes]]) -> Generator[str]:
    """The address at which this stand-in answers while it lasts."""
    server = make_server("127.0.0.1", 0, app, threaded=True, request_handler=MotoRequestHandler)
    thread = threading.Thread(target=server.serve_forever, args=[0.02])
    thread.start()
    try:
        yield f"http://127.0.0.1:{server.server_port}"
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


@contextmanager
def stub_aws_response(
    operation: str, status: int, code: str = "", *, times: int = 1_000, dated: bool = True, **more: Any
) -> Generator[None]:
    """While it lasts, this operation is not done and answered with this error; without a code, done and answered so.

    Args:
        operation: Its name in AWS's model.
        status: The status of the answer.
        code: The error's code.
        times: How many calls are answered so.
        dated: Whether the answer says when it was given.
        more: What is added to moto's answer, where there is no code.
    """
    left = [None] * times

    def refuse(**_: Any) -> tuple[Any, dict[str, Any]] | None:
        if not (code and left):
            return None
        left.pop()
        headers = {"date": formatdate(time.time(), usegmt=True)} if dated else {}
        said = {"HTTPStatusCode": status, "HTTPHeaders": headers}
        response = {"Error": {"Code": code, "Message": code}, "ResponseMetadata": said}
        return SimpleNamespace(status_code=status, headers=headers), response

    def add(parsed: dict[str, Any], **_: Any) -> None:
        parsed.update(more)

    with (
        handle_aws_event(f"before-call.*.{operation}", refuse),
        handle_aws_event(f"after-call.*.{operation}", add),
    ):
        yield


@contextmanager
def handle_aws_event(event: str, handler: Callable[..., Any]) -> Generator[None]:
    """Register a botocore event handler with the tools' clients during the block."""
    with ExitStack() as stack:
        for client in (s3_client(), ecs_client(), ec2_client()):
            client.meta.events.register(event, handler)
            stack.callback(client.meta.events.unregister, event, handler)
        yield


@asynccontextmanager
async def time_out_if_held(proxy: HttpFaults, operation: str, fault: Fault) -> AsyncGenerator[None]:
    """If the fault is a hang, give only this operation a short timeout. Leave once the proxy has finished the call."""

    def shorten(context: dict[str, Any], **_: Any) -> None:
        if fault is Fault.HANG_AFTER:
            context["read_timeout"] = 0.2

    with handle_aws_event(f"before-call.*.{operation}", shorten):
        yield
    await eventually(lambda: any(call.fault is fault and not call.under_way for call in proxy.calls()))
