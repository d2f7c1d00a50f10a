"""A process that runs one `rescind` command for each connection, so that a release is imported only once."""

import json
from importlib.util import find_spec
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer

import pytest

import rescind
from rescind.cli._app import app
from tests.support.commands import LONG_DEADLINES, invoke


class CommandHandler(StreamRequestHandler):
    """Reads a command's words and any answers that are typed on a terminal, and writes its exit code and output."""

    def handle(self) -> None:
        words, answers = json.loads(self.rfile.readline())
        result = invoke(app, *words, stdin=answers, is_terminal=bool(answers))
        self.wfile.write(json.dumps([result.code, result.out, result.err]).encode())


def locate_in_release(name: str) -> str:
    """Return a deadline's path in the release that this process runs. The alerts moved in 0.10.0."""
    if not find_spec("rescind._operator._pollers"):
        name = name.replace("_operator._pollers", "_operator._connection")
    if not (Path(rescind.__file__).parent / "_core/temporal_reads/_namespace.py").exists():
        name = name.replace("_core.temporal_reads._namespace._RPC", "_operator._connection.RPC")
    if find_spec("rescind._core.alerts"):
        return name
    return name.replace("alerts._facts", "reconciliation._alert_facts")


if __name__ == "__main__":
    for name, value in LONG_DEADLINES.items():
        pytest.MonkeyPatch().setattr(locate_in_release(name), value)
    if find_spec("rescind._operator._deadlines"):  # a busy worker must not pass for a frozen one
        pytest.MonkeyPatch().setattr("rescind._operator._deadlines._PERIOD_SECONDS", 150)
    with ThreadingTCPServer(("127.0.0.1", 0), CommandHandler) as server:
        print("listening on", server.server_address[1])  # noqa: T201 - signals readiness
        server.serve_forever()
