"""An MCP server that keeps notes in a folder: `notes_server.py FOLDER [PORT]`.

A call of `put` or `append` adds the process ID to the file `writers` and creates `arrived`. It waits while the file
`hold-before` exists, writes, creates `written`, and waits while `hold-after` exists. `get` creates `reading` and waits
while `hold-read` exists. `tools/list` fails while `logged-out` exists.
"""

import asyncio
import os
import sys
from pathlib import Path
from typing import Any

import mcp_types as types
import uvicorn
from mcp import MCPError, stdio_server
from mcp.server.context import ServerRequestContext
from mcp.server.lowlevel import NotificationOptions, Server
from mcp.server.subscriptions import InMemorySubscriptionBus, ListenHandler, ToolsListChanged

Context = ServerRequestContext[Any, Any]
FOLDER = Path(sys.argv[1])
PAGE_SIZE = 4
BUS = InMemorySubscriptionBus()


def define(name: str, *fields: str, **more: Any) -> types.Tool:
    schema = {"type": "object", "properties": {field: {"type": "string"} for field in fields}}
    return types.Tool(
        name=name, description=f"Run {name}.", input_schema=schema | {"required": [*fields]}, **more
    )


TOOLS = [
    define("get", "name"),
    define("put", "name", "text", output_schema={"type": "object", "required": ["name"]}),
    define("remove", "name"),
    define("append", "name", "text"),
    define("describe", annotations=types.ToolAnnotations(read_only_hint=True)),
    define("watch", annotations=types.ToolAnnotations(read_only_hint=True)),
    *map(define, ("failLate", "reject", "crash", "grow", "large", "hang")),
]


def reply(text: str, **more: Any) -> types.CallToolResult:
    return types.CallToolResult(content=[types.TextContent(text=text)], **more)


async def wait_while(flag: str) -> None:
    while (FOLDER / flag).exists():  # noqa: ASYNC110  (another process removes it)
        await asyncio.sleep(0.01)


async def read(note: Path) -> types.CallToolResult:
    if (FOLDER / "hold-read").exists():
        (FOLDER / "reading").touch()
        await wait_while("hold-read")
    try:
        return reply("found", structured_content={"text": note.read_text()})  # noqa: ASYNC240  (a small local file)
    except FileNotFoundError:
        return reply("no such note", is_error=True)


async def write(note: Path, text: str) -> types.CallToolResult:
    with (FOLDER / "writers").open("a") as writers:
        print(os.getpid(), file=writers)
    (FOLDER / "arrived").touch()
    await wait_while("hold-before")
    note.write_text(text)  # noqa: ASYNC240  (a small local file)
    (FOLDER / "written").touch()
    await wait_while("hold-after")
    return reply("written", structured_content={"name": note.name, "pid": os.getpid(), "empty": None})


async def subscribe(context: Context, params: types.SubscribeRequestParams) -> types.EmptyResult:
    await context.session.send_resource_updated(params.uri)
    return types.EmptyResult()


async def call_tool(context: Context, params: types.CallToolRequestParams) -> types.CallToolResult:
    arguments = params.arguments or {}
    note = FOLDER / arguments.get("name", "log")
    match params.name:
        case "get":
            return await read(note)
        case "put":
            return await write(note, arguments["text"])
        case "append":
            return await write(note, (note.read_text() if note.exists() else "") + arguments["text"])
        case "remove":
            note.unlink()
            return reply("removed")
        case "describe":
            await context.session.report_progress(1, 2, "half")
            offered = context.session.client_capabilities
            described = {
                "pid": os.getpid(),
                "roots": bool(offered and offered.roots),
                "trace": (params.meta or {}).get("example/trace"),
                "token": context.request and context.request.headers.get("authorization"),
            }
            return reply("described", structured_content=described)
        case "failLate":
            note.write_text("half done")
            return reply("it failed\nlate", is_error=True)
        case "reject":
            raise MCPError(-32050, "rejected", {"quota": 0})
        case "crash":
            note.write_text("crashed")
            os._exit(1)
        case "grow":
            TOOLS.append(define("grown"))
            await context.session.send_tool_list_changed()
            await BUS.publish(ToolsListChanged())
            return reply("grown")
        case "large":
            return reply("x" * 3_000_000)
        case "hang" | "watch":
            (FOLDER / "arrived").touch()
            await asyncio.Future()
    return reply(f"Unknown tool: {params.name}", is_error=params.name != "grown")


async def list_tools(_: Context, params: types.PaginatedRequestParams | None) -> types.ListToolsResult:
    if (FOLDER / "logged-out").exists():
        raise MCPError(-32052, "log in first")
    start = int((params and params.cursor) or 0)
    end = start + PAGE_SIZE
    return types.ListToolsResult(tools=TOOLS[start:end], next_cursor=str(end) if end < len(TOOLS) else None)


async def list_resources(
    _: Context, params: types.PaginatedRequestParams | None
) -> types.ListResourcesResult:
    name = (params and params.cursor) or "first"
    resource = types.Resource(name=name, uri=f"note:///{name}")
    return types.ListResourcesResult(resources=[resource], next_cursor="second" if name == "first" else None)


async def read_resource(_: Context, params: types.ReadResourceRequestParams) -> types.ReadResourceResult:
    if params.uri != "note:///first":
        raise MCPError(-32051, "no such resource", {"uri": params.uri})
    return types.ReadResourceResult(contents=[types.BlobResourceContents(uri=params.uri, blob="AAE=")])


SERVER = Server[Any](
    "notes",
    version="1.2",
    instructions="Keeps notes.",
    on_list_tools=list_tools,
    on_call_tool=call_tool,
    on_list_resources=list_resources,
    on_read_resource=read_resource,
    on_subscribe_resource=subscribe,
    on_subscriptions_listen=ListenHandler(BUS),
)


async def serve_stdio() -> None:
    async with stdio_server() as streams:
        await SERVER.run(
            *streams, SERVER.create_initialization_options(NotificationOptions(tools_changed=True))
        )
    await wait_while("hold-before")


if __name__ == "__main__":
    if sys.argv[2:]:
        uvicorn.run(SERVER.streamable_http_app(), host="127.0.0.1", port=int(sys.argv[2]), log_level="error")
    else:
        asyncio.run(serve_stdio())
