"""A process that runs one `rescind` command for each connection, so that a release is imported only once."""

import json
from socketserver import StreamRequestHandler, ThreadingTCPServer

import pytest

from rescind.cli._app import app
from tests.support.commands import LONG_DEADLINES, invoke


class CommandHandler(StreamRequestHandler):
    """Reads a command's words, and writes its exit code and output."""

    def handle(self) -> None:
        result = invoke(app, *json.loads(self.rfile.readline()))
        self.wfile.write(json.dumps([result.code, result.out, result.err]).encode())


if __name__ == "__main__":
    for name, value in LONG_DEADLINES.items():
        pytest.MonkeyPatch().setattr(name, value)
    with ThreadingTCPServer(("127.0.0.1", 0), CommandHandler) as server:
        print("listening on", server.server_address[1])  # noqa: T201 - signals readiness
        server.serve_forever()
