"""A moto server for S3, ECS and EC2 whose state survives restarts.

Moto stores state in memory, so each write is synced to a journal file before the response is sent. A restart
replays the journal with the same random seeds, which restores resources and their IDs but not their creation times.
"""

import base64
import io
import json
import logging
import os
import threading
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

from moto.moto_api._internal import mock_random
from moto.moto_server.werkzeug_app import (
    DomainDispatcherApplication,
    MotoRequestHandler,
    create_backend_app,
)
from werkzeug.serving import run_simple
from werkzeug.test import run_wsgi_app
from werkzeug.wsgi import get_input_stream

from embedded.aws._moto_patches import Shutdowns, patch_ec2, patch_ecs, patch_s3, tag_new_bucket
from embedded.aws._stale_reads import StaleReadCache

Environ = dict[str, Any]
StartResponse = Callable[..., Any]
LOG = logging.getLogger(__name__)
READ_ACTION_PREFIXES = ("Describe", "List", "Get")


class Remembering:
    """A WSGI wrapper that persists moto's state. Handles one request at a time."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.lock = threading.Lock()
        self.moto = DomainDispatcherApplication(create_backend_app)
        self.changes = 0
        self.lag = StaleReadCache()
        patch_s3()
        patch_ecs()
        patch_ec2()
        self.replay()
        self.shutdowns = Shutdowns()  # after the replay, whose shutdowns have long ended

    def replay(self) -> None:
        """Replay the journal, truncating an incomplete last line."""
        self.path.touch()
        journal = self.path.read_bytes()
        end = journal.rfind(b"\n") + 1
        if end < len(journal):
            os.truncate(self.path, end)
        for line in journal[:end].splitlines():
            change = json.loads(line)
            _, status, _ = self.answer(change["environ"], base64.b64decode(change["body"]), change["seed"])
            if status >= "4":
                request_path = change["environ"].get("PATH_INFO")
                LOG.warning(
                    "change %s (%s) is lost: its replay returned %s", change["seed"], request_path, status
                )
            self.changes = change["seed"]

    def __call__(self, environ: Environ, start_response: StartResponse) -> Iterable[bytes]:
        """Handle a request, persisting any write before responding."""
        body = get_input_stream(environ).read()
        with self.lock:
            self.shutdowns.finish_due()
            seed = self.changes + 1
            content, status, headers = self.lag.get_response(environ, body) or self.answer(
                environ, body, seed
            )
            self.lag.store_response(environ, body, (content, status, headers))
            if is_write_request(environ, body) and status < "4":
                self.keep(environ, body, seed)
                self.changes = seed
        start_response(status, headers)
        return [content]

    def answer(self, environ: Environ, body: bytes, seed: int) -> tuple[bytes, str, list[tuple[str, str]]]:
        """Return moto's response. The seed determines generated IDs."""
        mock_random.seed(seed)
        request = {**environ, "wsgi.input": io.BytesIO(body), "CONTENT_LENGTH": str(len(body))}
        request.setdefault("wsgi.errors", io.StringIO())
        request.setdefault("wsgi.url_scheme", "http")
        request.pop("HTTP_TRANSFER_ENCODING", None)
        chunks, status, headers = run_wsgi_app(self.moto, request)
        if status < "3":
            tag_new_bucket(environ, body)
        return b"".join(chunks), status, list(headers)

    def keep(self, environ: Environ, body: bytes, seed: int) -> None:
        """Append a request to the journal and sync it to disk."""
        string_values = {name: value for name, value in environ.items() if isinstance(value, str)}
        change = {"seed": seed, "environ": string_values, "body": base64.b64encode(body).decode()}
        with self.path.open("a") as file:
            file.write(json.dumps(change) + "\n")
            file.flush()
            os.fsync(file.fileno())


def is_write_request(environ: Environ, body: bytes) -> bool:
    """Return True unless the request is known to be read-only."""
    action = str(environ.get("HTTP_X_AMZ_TARGET", "")).rpartition(".")[2]
    if not action and environ.get("CONTENT_TYPE", "").startswith("application/x-www-form-urlencoded"):
        action = parse_qs(body.decode(errors="replace")).get("Action", [""])[0]
    if action:
        return not action.startswith(READ_ACTION_PREFIXES)
    return environ["REQUEST_METHOD"] not in ("GET", "HEAD", "OPTIONS")


def serve(host: str, port: int, path: Path) -> None:
    """Serve until the process exits, with the journal at `path`."""
    run_simple(host, port, Remembering(path), threaded=True, request_handler=MotoRequestHandler)
