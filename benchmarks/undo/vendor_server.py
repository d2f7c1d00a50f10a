"""Serves each run's vendors at `http://127.0.0.1:PORT/RUN`."""

import json
import socket
import sys
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from types import TracebackType
from typing import Any, Self, TypeAlias
from urllib.parse import parse_qs, urlsplit

from benchmarks.undo.faults import DropConnection
from benchmarks.undo.vendor_state import Request, VendorError

RequestHandler: TypeAlias = Callable[[Request], dict[str, Any]]


class VendorServer:
    """A loopback HTTP server shared by many runs."""

    def __init__(self) -> None:
        self._runs = dict[str, RequestHandler]()
        handler = type("Handler", (_Handler,), {"runs": self._runs})
        self._server = _Server(("127.0.0.1", 0), handler)

    def register_run(self, name: str, handler: RequestHandler) -> str:
        """Register the handler of one execution's requests and return its base URL."""
        self._runs[name] = handler
        return f"http://127.0.0.1:{self._server.server_port}/{name}"

    def __enter__(self) -> Self:
        Thread(target=self._server.serve_forever, daemon=True).start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._server.shutdown()
        self._server.server_close()


class _Server(ThreadingHTTPServer):
    daemon_threads, request_queue_size = True, 512

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Report errors, except connection errors caused by a killed worker."""
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)


class _Handler(BaseHTTPRequestHandler):
    runs: dict[str, RequestHandler]
    protocol_version = "HTTP/1.1"
    wbufsize = -1  # send each response in one write

    def _handle_request(self) -> None:
        name, request = self._parse_request()
        try:
            handler = self.runs.get(name)
            if handler is None:
                raise VendorError(404, f"unknown run {name!r}")
            self._send_json(200, handler(request))
        except VendorError as error:
            self._send_json(error.status, {"error": str(error)})
        except DropConnection:
            self.close_connection = True
            self.connection.shutdown(socket.SHUT_RDWR)

    do_GET = do_POST = do_PATCH = do_DELETE = _handle_request  # noqa: N815  (the names that http.server looks for)

    def _parse_request(self) -> tuple[str, Request]:
        url = urlsplit(self.path)
        name, vendor, kind, record, action = [*url.path.strip("/").split("/"), *[""] * 5][:5]
        body: dict[str, Any] = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "{}")
        return name, Request(
            method=self.command,
            where=f"{vendor}/{kind}",
            record=record,
            action=action,
            reference=body.get("reference", "") or "".join(parse_qs(url.query).get("reference", [])),
            key=self.headers.get("Idempotency-Key", ""),
            if_match=self.headers.get("If-Match", ""),
            what=body.get("what", {}),
        )

    def _send_json(self, status: int, payload: dict[str, Any]) -> None:
        body = json.dumps(payload).encode()
        try:
            self.send_response(status)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)
            self.wfile.flush()
        except OSError:
            return  # the client is gone

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002  (its name in http.server)
        """Suppress request logging."""
