"""A provider of records on a real socket. It ignores idempotency keys unless a request has `Deduplicate`."""

import json
import threading
import uuid
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

RECORDS = {}
"""The records that exist, by ID."""

RECEIVED = []
"""The method and path of each request."""

_BY_KEY = {}


def answer(method, target, headers, body):
    """POST creates a record, GET searches by its fields, and DELETE removes `/ID`."""
    url = urlsplit(target)
    RECEIVED.append((method, url.path))
    if method == "GET":
        wanted = dict(parse_qsl(url.query)).items()
        return 200, [record for record in list(RECORDS.values()) if wanted <= record.items()]
    if method == "DELETE":
        return (200 if RECORDS.pop(url.path.rpartition("/")[2], None) else 404), {}
    key = headers.get("Deduplicate") or uuid.uuid4().hex
    if key not in _BY_KEY:
        fields = json.loads(body) if body.startswith(b"{") else {}
        _BY_KEY[key] = record = {**fields, "id": uuid.uuid4().hex, "kind": url.path.strip("/")}
        RECORDS[record["id"]] = record
    return 200, _BY_KEY[key]


def list_kinds(order):
    return sorted(record["kind"] for record in list(RECORDS.values()) if record.get("order") == order)


class _Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def respond(self):
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        status, value = answer(self.command, self.path, self.headers, body)
        content = json.dumps(value).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_POST = do_DELETE = respond  # noqa: N815  (the base class's names)


class _Server(ThreadingHTTPServer):
    request_queue_size = 128


@contextmanager
def serve():
    """Yield the provider's URL."""
    with _Server(("127.0.0.1", 0), _Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
