"""Loopback servers that send scripted bytes."""

from __future__ import annotations

import atexit
import functools
import socket
import threading
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, contextmanager

HANG = b"\x00hang"
"""A response that makes the server stay silent until the test ends."""


@contextmanager
def listening(serve: Callable[[socket.socket, threading.Event], None]) -> Generator[int]:
    """Serve connections one at a time and yield the port."""
    stopped = threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(0.05)
        thread = threading.Thread(target=_accept, args=(server, serve, stopped), daemon=True)
        thread.start()
        try:
            yield server.getsockname()[1]
        finally:
            stopped.set()
            thread.join(10)


def _accept(
    server: socket.socket, serve: Callable[[socket.socket, threading.Event], None], stopped: threading.Event
) -> None:
    while not stopped.is_set():
        try:
            connection, _ = server.accept()
        except TimeoutError:
            continue
        with connection:
            connection.settimeout(60)
            serve(connection, stopped)


@contextmanager
def answering(response: bytes) -> Generator[int]:
    """Send `response` to each request. An empty response drops the connection."""

    def serve(connection: socket.socket, stopped: threading.Event) -> None:
        connection.recv(65536)
        if response == HANG:
            stopped.wait(20)
        else:
            connection.sendall(response)

    with listening(serve) as port:
        yield port


def http(status: int, body: str = "{}", **headers: str) -> bytes:
    """Return a raw HTTP response."""
    extra_headers = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in headers.items())
    head = f"HTTP/1.1 {status} Scripted\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n"
    return f"{head}{extra_headers}Connection: close\r\n\r\n{body}".encode()


@contextmanager
def smtp_server(replies: Sequence[bytes]) -> Generator[int]:
    """A mail server with one reply for each of: the connection, EHLO, MAIL, RCPT, DATA, the final dot.

    It closes the connection after the last reply.
    """

    def serve(connection: socket.socket, stopped: threading.Event) -> None:
        lines = connection.makefile("rb")
        for number, reply in enumerate(replies):
            if number == 5:
                while lines.readline() not in (b".\r\n", b""):
                    pass
            elif number:
                lines.readline()
            if reply == HANG:
                stopped.wait(20)
                return
            if not reply:
                return
            connection.sendall(reply + b"\r\n")
        lines.readline()

    with listening(serve) as port:
        yield port


@contextmanager
def refusing_port() -> Generator[int]:
    """Yield a port that is reserved but not listening, so that connecting is refused."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


@contextmanager
def backlogged_port() -> Generator[int]:
    """Yield a port whose backlog is full, so that connecting times out."""
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        server.listen(0)
        waiting = [socket.socket() for _ in range(4)]
        for client in waiting:
            client.setblocking(False)
            client.connect_ex(server.getsockname())
        try:
            yield server.getsockname()[1]
        finally:
            for client in waiting:
                client.close()


@functools.cache
def get_refused_address() -> str:
    """Return a `HOST:PORT` that refuses connections, and that this process reserves until it exits."""
    reservation = ExitStack()
    atexit.register(reservation.close)
    return f"127.0.0.1:{reservation.enter_context(refusing_port())}"
