"""`rescind`, with two more MCP tools through which a test reaches the proxy's timeouts without waiting for them.

`advance_clock` moves the process's monotonic clock. `count_waits` returns how often the proxy has begun to wait for the
request `lock`, and under the timeout of a `rule`.
"""

import time
from typing import Any

from rescind.cli._main import main
from rescind.mcp._server import ProxyServer
from rescind.mcp._write_lock import WriteLock
from rescind.mcp.declarations._write import DeclaredWrite

WAITS = {"lock": 0, "rule": 0}
JUMPS: list[float] = []
monotonic, route, hold, limit = time.monotonic, ProxyServer._route, WriteLock.hold, DeclaredWrite._limit


async def route_test_tools(server: ProxyServer, method: str, call: Any, tools: Any) -> Any:
    match call.params.get("name"):
        case "advance_clock":
            JUMPS.append(call.params["arguments"]["seconds"])
            return {"content": []}
        case "count_waits":
            return {"content": [], "structuredContent": WAITS}
    return await route(server, method, call, tools)


def count_lock_wait(lock: WriteLock, **options: Any) -> Any:
    WAITS["lock"] += not lock.path.name.endswith("-attempt")
    return hold(lock, **options)


def count_rule_wait(write: DeclaredWrite, work: Any) -> Any:
    WAITS["rule"] += 1
    return limit(write, work)


if __name__ == "__main__":
    time.monotonic = lambda: monotonic() + sum(JUMPS)
    ProxyServer._route = route_test_tools
    WriteLock.hold = count_lock_wait
    DeclaredWrite._limit = count_rule_wait
    main()
