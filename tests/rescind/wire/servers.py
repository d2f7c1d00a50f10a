"""Servers on loopback that apply a write, and can then lose its response."""

import json
import socket
import socketserver
import threading
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

LOST = "lost"
"""The write is made, and the connection is closed without a response."""

CUT = "cut"
"""The write is made, and the connection is closed in the middle of the response's body."""


class Api(ThreadingHTTPServer):
    """Answers each path from a script, and then with 200. `writes` has the bodies that have had an effect."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.host = f"127.0.0.1:{self.server_port}"
        self.url = f"http://{self.host}"
        self.script: defaultdict[str, list[Any]] = defaultdict(list)
        self.writes: defaultdict[str, list[str]] = defaultdict(list)


class _Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    server: Api

    def log_message(self, *_: Any) -> None: ...

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length") or 0))
        while self.headers.get("transfer-encoding"):
            size = int(self.rfile.readline(), 16)
            body += self.rfile.read(size + 2)[:-2]
            if not size:
                break
        script = self.server.script[self.path]
        status = script.pop(0) if script else 200
        if status in (200, 500, 504, LOST, CUT):
            self.server.writes[self.path].append(body.decode())
        if status == LOST:
            self.close_connection = True
            return
        answer = json.dumps({"MessageId": "1", "error": {"message": "no"}}).encode()
        self.send_response(200 if status == CUT else status)
        self.send_header("content-length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer[:5] if status == CUT else answer)
        self.close_connection |= status == CUT

    do_GET = do_PUT = do_POST  # noqa: N815  (the names of `http.server`)

    def do_CONNECT(self) -> None:
        """Act as a proxy whose tunnel leads back to this handler."""
        self.send_response(200)
        self.end_headers()
        self.close_connection = False


class Counters(socketserver.ThreadingTCPServer):
    """Speaks enough of Redis's protocol for counters. It loses the replies to the next `losses` requests that count."""

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _CounterHandler)
        self.port = self.server_address[1]
        self.totals = Counter[str]()
        self.losses = 0


class _CounterHandler(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True
    server: Counters

    def handle(self) -> None:
        queued: list[list[str]] | None = None
        while header := self.rfile.readline():
            command = [
                (self.rfile.readline(), self.rfile.readline())[1].decode().strip()
                for _ in range(int(header[1:]))
            ]
            if command[0] == "MULTI":
                queued, reply = [], "+OK\r\n"
            elif command[0] == "EXEC":
                queued, reply = None, f"*{len(queued)}\r\n" + "".join(map(self._run, queued))
            elif queued is not None:
                queued.append(command)
                reply = "+QUEUED\r\n"
            else:
                reply = self._run(command)
            if ":" in reply and self.server.losses:
                self.server.losses -= 1
                self.connection.shutdown(socket.SHUT_RDWR)
                return
            self.wfile.write(reply.encode())

    def _run(self, command: list[str]) -> str:
        if command[0] == "INCRBY":
            self.server.totals[command[1]] += int(command[2])
        return f":{self.server.totals[command[1]]}\r\n" if command[0] in ("INCRBY", "EXISTS") else "+OK\r\n"


@contextmanager
def serve[ServerT: socketserver.BaseServer](server: ServerT) -> Iterator[ServerT]:
    with server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()
