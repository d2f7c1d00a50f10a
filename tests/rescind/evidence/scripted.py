"""A loopback HTTP server that sends a list of responses."""

import contextlib
import itertools
import socket
import threading

LOST = b""
"""The server reads the request and drops the connection."""


@contextlib.contextmanager
def serving(*responses):
    """Yield the URL of a server that sends these responses in turn, and refuses connections after the last."""
    listener = socket.create_server(("127.0.0.1", 0))
    listener.settimeout(120)
    url, pending = f"http://127.0.0.1:{listener.getsockname()[1]}", list(responses)

    def serve():
        while pending:
            connection, _ = listener.accept()
            response = pending.pop(0)
            if not pending:
                listener.close()
            with connection, connection.makefile("rb") as stream:
                head = [line.lower() for line in itertools.takewhile(bytes.strip, stream)]
                if b"expect: 100-continue\r\n" in head:
                    connection.sendall(b"HTTP/1.1 100 Continue\r\n\r\n")
                stream.read(sum(int(line[15:]) for line in head if line.startswith(b"content-length:")))
                connection.sendall(response)

    if not pending:
        listener.close()
    thread = threading.Thread(target=serve, daemon=True)
    thread.start()
    with listener:
        yield url
    assert not pending
    thread.join()
