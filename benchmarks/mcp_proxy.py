"""Compare calls through `rescind mcp` with direct calls: `python -m benchmarks.mcp_proxy`.

Uses the official filesystem server and a temporary per-user backend, with fsync and encryption. Direct and proxied
calls alternate. Exits with 1 if a target is missed.
"""

import argparse
import asyncio
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import psycopg
from mcp import Client, StdioServerParameters

from rescind.mcp._backend._files import BackendFiles, Endpoints
from rescind_dev.settings import CONFIGURED_BY
from tests.rescind.mcp.backend.support import stop_backend
from tests.rescind.mcp.upstreams import filesystem_server

_SMALL_HISTORY = 100
_READ_TARGET_MS, _WRITE_TARGET_MS = 10, 150
_HISTORY_TOLERANCE = 1.25

_COPY_SQL = """
    insert into rescind.{table}
    select copy.*
    from rescind.{table} as original,
        (select lpad(n::text, 9, '0') || '-000000' from generate_series(1, %(copies)s) as n) as copies (copy_id),
        jsonb_populate_record(original, replace(to_jsonb(original)::text, %(change)s, copy_id)::jsonb) as copy
    where strpos(original.{column}, %(change)s) > 0
"""


def copy_change(dsn: str, change: str, copies: int) -> None:
    """Add older copies of a change's rows, because 10,000 real writes would take a quarter of an hour."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        assert connection.execute("show fsync").fetchone() == ("on",)
        for table, column in (("saga", "id"), ("effect", "saga"), ("journal", "saga")):
            statement = _COPY_SQL.format(table=table, column=column).encode()
            connection.execute(f"alter table rescind.{table} disable trigger user".encode())
            assert connection.execute(statement, {"change": change, "copies": copies}).rowcount >= copies
            connection.execute(f"alter table rescind.{table} enable trigger user".encode())
        connection.execute("vacuum analyze")


async def call(client: Client, tool: str, **arguments: Any) -> Any:
    """Call a tool that must succeed, and return its structured result."""
    result = await client.call_tool(tool, arguments)
    assert not result.is_error, result.content
    return result.structured_content


async def measure(count: int, *actions: Callable[[int], Awaitable[object]]) -> list[list[float]]:
    """Run the actions in turn `count` times, and return the milliseconds of each."""
    samples: list[list[float]] = [[] for _ in actions]
    for number in range(count):
        for action, elapsed in zip(actions, samples, strict=True):
            started = time.perf_counter()
            await action(number)
            elapsed.append(1000 * (time.perf_counter() - started))
    return samples


def print_row(name: str, baseline: list[float], measured: list[float], limit_ms: float) -> bool:
    """Print medians and 95th percentiles, and return whether the median adds less than the limit."""
    cells = [
        f"{statistics.median(ms):.1f} ({statistics.quantiles(ms, n=20)[-1]:.1f})"
        for ms in (baseline, measured)
    ]
    added = statistics.median(measured) - statistics.median(baseline)
    verdict = "met" if added < limit_ms else "MISSED"
    print(f"| {name} | {' | '.join(cells)} | {added:.1f} | under {limit_ms:.1f}: {verdict} |", flush=True)
    return added < limit_ms


async def compare(direct: Client, proxy: Client, root: Path, changes: int) -> bool:
    """Print the table, and return whether all targets are met."""

    def write(client: Client, name: str) -> Callable[[int], Awaitable[object]]:
        return lambda number: call(
            client, "write_file", path=str(root / name), content=f"line {number}\n" * 100
        )

    def read(client: Client) -> Callable[[int], Awaitable[object]]:
        return lambda _: call(client, "read_text_file", path=str(root / "direct"))

    print("| call | baseline, ms: median (p95) | measured | added | target |\n|---|---|---|---|---|")
    writes = await measure(_SMALL_HISTORY, write(direct, "direct"), write(proxy, "proxied"))
    reads = await measure(300, read(direct), read(proxy))
    met = [
        print_row("read, against direct", reads[0], reads[1], _READ_TARGET_MS),
        print_row("write, against direct", writes[0], writes[1], _WRITE_TARGET_MS),
    ]
    (small,) = await measure(200, lambda _: call(proxy, "rescind_history"))
    newest = (await call(proxy, "rescind_history"))["changes"][0]["id"]
    dsn = Endpoints.model_validate_json(BackendFiles.locate().endpoints.read_text()).admin_dsn
    await asyncio.to_thread(copy_change, dsn, newest, changes - _SMALL_HISTORY)
    assert len((await call(proxy, "rescind_history", before="000000021-000000"))["changes"]) == 20
    (large,) = await measure(200, lambda _: call(proxy, "rescind_history"))
    limit = (_HISTORY_TOLERANCE - 1) * statistics.median(small)
    return all([*met, print_row(f"history of {changes:,}, against {_SMALL_HISTORY}", small, large, limit)])


async def run(root: Path, changes: int) -> bool:
    """Start both clients and compare them."""
    server, started = filesystem_server(root), time.perf_counter()
    arguments = ["-m", "rescind", "mcp", "--timeout", "300", "--", server.command, *server.args]
    proxied = StdioServerParameters(command=sys.executable, args=arguments, env=dict(os.environ))
    async with Client(proxied, mode="legacy") as proxy:
        await proxy.list_tools()
        listed = time.perf_counter() - started
        await call(proxy, "rescind_history")
        print(
            f"From an empty folder: tools after {listed:.1f} s, recording after {time.perf_counter() - started:.1f} s"
        )
        async with Client(server, mode="legacy") as direct:
            return await compare(direct, proxy, root, changes)


def main() -> None:
    """Run the benchmark in a temporary folder."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--changes", type=int, default=10_000, help="size of the long history, at least 200")
    changes = max(parser.parse_args().changes, 2 * _SMALL_HISTORY)
    with tempfile.TemporaryDirectory() as temporary:
        root, private = Path(temporary).resolve() / "files", Path(temporary) / "private"
        root.mkdir()
        Path(temporary).chmod(0o755)  # for a PostgreSQL that root runs under another user
        for name in CONFIGURED_BY:
            os.environ.pop(name, None)
        os.environ["RESCIND_MCP_DIRECTORY"] = str(private)
        try:
            is_met = asyncio.run(run(root, changes))
        finally:
            stop_backend(private)
    sys.exit(not is_met)


if __name__ == "__main__":
    main()
