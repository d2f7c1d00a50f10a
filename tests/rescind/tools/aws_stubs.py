"""Answers of AWS that moto does not give, put in place of moto's at the tools' own clients."""

import threading
import time
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager
from email.utils import formatdate
from types import SimpleNamespace
from typing import Any

from moto.moto_server.werkzeug_app import MotoRequestHandler
from werkzeug.serving import make_server

from rescind.tools._aws import ec2_client, ecs_client, s3_client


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

    made: list[Any] = [make() for make in (s3_client, ecs_client, ec2_client)]
    clients = [client for client in made if operation in client.meta.service_model.operation_names]
    for client in clients:
        client.meta.events.register(f"before-call.*.{operation}", refuse)
        client.meta.events.register(f"after-call.*.{operation}", add)
    try:
        yield
    finally:
        for client in clients:
            client.meta.events.unregister(f"before-call.*.{operation}", refuse)
            client.meta.events.unregister(f"after-call.*.{operation}", add)
