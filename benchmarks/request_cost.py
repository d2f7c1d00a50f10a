"""Time a POST with and without the worker's watching: `python -m benchmarks.request_cost`.

The figure is the CPU time of the client's thread, as the least of several rounds that take turns. The server runs in
another thread, so it does not count.
"""

import asyncio
import http.server
import threading
import time
from collections.abc import Awaitable, Callable

import aiohttp
import httpx
import requests

from benchmarks.turns import print_table
from rescind._core.wire._request_log import RequestLog
from rescind._core.wire._watching import watch_requests

_REQUESTS, _ROUNDS = 200, 5
_BODY_BYTES = (500, 1_000_000)


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def log_message(self, format: str, *args: object) -> None:  # noqa: A002  (the base class's own name)
        """Log nothing."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.send_response(204)
        self.end_headers()


async def _time(send: Callable[[bytes], Awaitable[object]], body: bytes, log: RequestLog | None) -> float:
    started = time.thread_time()
    with watch_requests(log):
        for _ in range(_REQUESTS):
            await send(body)
    return (time.thread_time() - started) / _REQUESTS * 1000


async def _measure(url: str) -> list[list[str]]:
    session, client = requests.Session(), httpx.Client(trust_env=False)
    session.trust_env = False

    async def with_requests(body: bytes) -> None:
        session.post(url, data=body)

    async def with_httpx(body: bytes) -> None:
        client.post(url, content=body)  # noqa: ASYNC212  (the server has its own thread)

    async def with_aiohttp(body: bytes) -> None:
        async with concurrent.post(url, data=body):
            pass

    rows = list[list[str]]()
    async with aiohttp.ClientSession() as concurrent:
        for name, send in {"requests": with_requests, "httpx": with_httpx, "aiohttp": with_aiohttp}.items():
            for size in _BODY_BYTES:
                body = b"x" * size
                rounds = [
                    [await _time(send, body, log) for log in (None, RequestLog(key="rsc-1"))]
                    for _ in range(_ROUNDS)
                ]
                plain, watched = map(min, zip(*rounds, strict=True))
                rows.append([name, f"{size:,}", f"{plain:.2f}", f"{watched - plain:.2f}"])
    return rows


def main() -> None:
    """Print the table."""
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        rows = asyncio.run(_measure(f"http://127.0.0.1:{server.server_port}/"))
    print_table(["Client", "Body bytes", "CPU ms", "More if watched"], rows)


if __name__ == "__main__":
    main()
