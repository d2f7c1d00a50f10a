"""Small real servers for the tests of the faults; each is gone when its block is left."""

import json
import subprocess
import tarfile
import tempfile
import threading
from collections.abc import Generator
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from io import BytesIO
from pathlib import Path

import docker
import psycopg
from moto.server import ThreadedMotoServer

from rescind.testing import own_database
from tests.support.faults.one_call import IMAGE
from tests.support.private_docker import own_engine


@contextmanager
def bare_repository() -> Generator[Path]:
    """A bare git repository without any ref."""
    with tempfile.TemporaryDirectory() as folder:
        repository = Path(folder) / "app.git"
        subprocess.run(["git", "init", "--quiet", "--bare", repository], check=True)
        yield repository


@contextmanager
def database() -> Generator[str]:
    """The superuser's address of a PostgreSQL with an empty table t that belongs to the role app."""
    with own_database() as dsn:
        with psycopg.connect(dsn, autocommit=True) as admin:
            admin.execute("CREATE ROLE app LOGIN; CREATE TABLE t (); ALTER TABLE t OWNER TO app")
        yield dsn


@contextmanager
def aws() -> Generator[str]:
    """The address of an AWS that keeps everything in memory."""
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    try:
        yield "http://{}:{}".format(*server.get_host_and_port())
    finally:
        server.stop()


class Webhook(ThreadingHTTPServer):
    """A chat webhook that keeps the texts it got."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Post)
        self.texts: list[str] = []

    @property
    def address(self) -> str:
        """Where it listens."""
        return f"http://127.0.0.1:{self.server_address[1]}"


class _Post(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        """Keeps the text."""
        assert isinstance(self.server, Webhook)
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.texts.append(json.loads(body)["text"])
        self.send_response(200)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"ok")

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002 - the base class names it so
        """Says nothing: the texts are the log."""


@contextmanager
def webhook() -> Generator[Webhook]:
    """A chat webhook in a thread of its own."""
    with Webhook() as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


@contextmanager
def docker_engine() -> Generator[str]:
    """The unix:// address of a Docker engine with one empty image."""
    with own_engine() as address:
        _import_image(address)
        yield address


def _import_image(address: str) -> None:
    """Makes the image from an archive that holds one empty folder."""
    archive = BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        folder = tarfile.TarInfo("bin")
        folder.type, folder.mode = tarfile.DIRTYPE, 0o755
        tar.addfile(folder)
    with closing(docker.DockerClient(base_url=address)) as client:
        repository, tag = IMAGE.split(":")
        client.api.import_image_from_data(archive.getvalue(), repository=repository, tag=tag)
