"""A fake OpenAI-compatible HTTP server that returns scripted responses."""

import asyncio
import json
import threading
import time
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import uvicorn
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from rescind_dev.errors import StandInError


@dataclass(frozen=True, slots=True)
class Http:
    """A raw HTTP response. `wait` sets the Retry-After header."""

    status: int
    body: str = "{}"
    wait: str | None = None


@dataclass(frozen=True, slots=True)
class Words:
    """A text response without tool calls."""

    text: str


@dataclass(frozen=True, slots=True)
class Raw:
    """Tool call arguments that are sent verbatim, even if malformed."""

    arguments: str


@dataclass(frozen=True, slots=True)
class Held:
    """A response that is delayed until the `free` event is set."""

    answer: Any
    free: threading.Event


@dataclass(frozen=True, slots=True)
class Calls:
    """A response with parallel tool calls, each a function name and its arguments (a JSON value or `Raw`)."""

    calls: tuple[tuple[str, Any], ...]


HANG = "hang"


@dataclass
class Scripted:
    """The fake model: queued responses (`answers`), received requests (`asked`) and their API keys (`keys`).

    A queued function receives the request and returns the response.
    """

    answers: list[Any] = field(default_factory=list[Any])
    asked: list[dict[str, Any]] = field(default_factory=list[dict[str, Any]])
    keys: list[str] = field(default_factory=list[str])
    url: str = ""

    def environment(self) -> dict[str, str]:
        """Return the environment variables that point a process at this model."""
        return {
            "RESCIND_MODEL": "openai-chat:scripted",
            "OPENAI_BASE_URL": self.url,
            "OPENAI_API_KEY": KEY,
            "OPENAI_AGENTS_DISABLE_TRACING": "1",  # otherwise the SDK uploads traces to OpenAI
        }

    def said(self, number: int) -> dict[str, Any]:
        """Return the user message of the request at index `number`, parsed as JSON."""
        contents = [
            message["content"] for message in self.asked[number]["messages"] if message["role"] == "user"
        ]
        (content,) = contents
        text = content if isinstance(content, str) else "".join(part["text"] for part in content)
        return dict(json.loads(text))

    def heard(self, number: int = -1) -> list[str]:
        """Return the tool outputs that follow the last assistant message in the request at index `number`."""
        contents: list[str] = []
        for message in reversed(self.asked[number]["messages"]):
            if message["role"] == "assistant":
                break
            contents.append(message["content"])
        return contents[::-1]

    async def respond(self, request: Request) -> Response:
        """Handle `POST /responses` by translating to and from Chat Completions."""
        body = await request.json()
        items = (
            body["input"] if isinstance(body["input"], list) else [{"role": "user", "content": body["input"]}]
        )
        tools = [{"type": "function", "function": tool} for tool in body.get("tools", ())]
        response = await self._next_response(
            request, body | {"messages": [*map(_to_chat_message, items)], "tools": tools}
        )
        if response.status_code != 200:
            return response
        message = json.loads(bytes(response.body))["choices"][0]["message"]
        return JSONResponse(_RESPONSE_TEMPLATE | {"output": _to_response_items(message)})

    async def complete(self, request: Request) -> Response:
        """Handle `POST /chat/completions`."""
        return await self._next_response(request, await request.json())

    async def _next_response(self, request: Request, body: dict[str, Any]) -> Response:
        self.asked.append(body)
        self.keys.append(request.headers.get("authorization", ""))
        if orphans := _find_orphan_results(body["messages"]):
            return JSONResponse({"error": {"message": f"Tool results {orphans} match no tool call"}}, 400)
        response = self.answers.pop(0) if self.answers else Http(500)
        if response == HANG:
            while not await request.is_disconnected():  # noqa: ASYNC110  (there is no disconnect event to await)
                await asyncio.sleep(0.05)
            return Response()
        if isinstance(response, Held):
            while not response.free.is_set():  # noqa: ASYNC110  (a threading.Event cannot be awaited)
                await asyncio.sleep(0.05)
            response = response.answer
        if callable(response):
            response = response(body)
        if isinstance(response, Http):
            headers = {"retry-after": response.wait} if response.wait else None
            return Response(response.body, response.status, headers, "application/json")
        if isinstance(response, Words):
            return _build_completion({"content": response.text}, "stop")
        calls = (
            response.calls
            if isinstance(response, Calls)
            else ((body["tools"][0]["function"]["name"], response),)
        )
        tool_calls = [
            _build_tool_call(f"call-{len(self.asked)}-{number}", *call)
            for number, call in enumerate(calls, 1)
        ]
        return _build_completion({"content": None, "tool_calls": tool_calls}, "tool_calls")


KEY = "sk-not-to-be-told-to-anybody"


def calls(*each: tuple[str, Any]) -> Calls:
    """Return a response that calls these functions."""
    return Calls(each)


def _build_tool_call(call_id: str, function: str, arguments: Any) -> dict[str, Any]:
    text = arguments.arguments if isinstance(arguments, Raw) else json.dumps(arguments)
    return {"id": call_id, "type": "function", "function": {"name": function, "arguments": text}}


def _find_orphan_results(messages: list[dict[str, Any]]) -> list[str]:
    """Return the IDs of tool results that match no call. OpenAI rejects these."""
    calls = {call["id"] for message in messages for call in message.get("tool_calls") or ()}
    return [
        message["tool_call_id"]
        for message in messages
        if message["role"] == "tool" and message["tool_call_id"] not in calls
    ]


def _to_chat_message(item: dict[str, Any]) -> dict[str, Any]:
    """Convert a Responses API item to a Chat Completions message."""
    if item.get("type") == "function_call":
        return {"role": "assistant", "tool_calls": [{"id": item["call_id"]}]}
    if item.get("type") == "function_call_output":
        return {"role": "tool", "tool_call_id": item["call_id"], "content": item["output"]}
    return {"role": item.get("role", "assistant"), "content": item.get("content")}


_RESPONSE_TEMPLATE: dict[str, Any] = {
    "id": "response-1",
    "object": "response",
    "created_at": 1,
    "model": "scripted",
    "status": "completed",
    "parallel_tool_calls": True,
    "tool_choice": "auto",
    "tools": [],
    "usage": {
        "input_tokens": 10,
        "input_tokens_details": {"cached_tokens": 0},
        "output_tokens": 10,
        "output_tokens_details": {"reasoning_tokens": 0},
        "total_tokens": 20,
    },
}


def _to_response_items(message: dict[str, Any]) -> list[dict[str, Any]]:
    status = {"status": "completed"}
    if content := message["content"]:
        text: dict[str, Any] = {"type": "output_text", "text": content, "annotations": []}
        return [{"type": "message", "id": "message-1", "role": "assistant", "content": [text], **status}]
    return [
        {
            "type": "function_call",
            "id": f"item-{call['id']}",
            "call_id": call["id"],
            **call["function"],
            **status,
        }
        for call in message["tool_calls"]
    ]


def _build_completion(message: dict[str, Any], reason: str) -> Response:
    choice = {"index": 0, "finish_reason": reason, "message": {"role": "assistant", **message}}
    usage = {"prompt_tokens": 10, "completion_tokens": 10, "total_tokens": 20}
    envelope = {"id": "chat-1", "object": "chat.completion", "created": 1, "model": "scripted"}
    return JSONResponse({**envelope, "choices": [choice], "usage": usage})


@contextmanager
def scripted_model() -> Generator[Scripted]:
    """Serve a fake model on a free port for the duration of the block."""
    model = Scripted()
    routes = [
        Route("/v1/chat/completions", model.complete, methods=["POST"]),
        Route("/v1/responses", model.respond, methods=["POST"]),
    ]
    app = Starlette(routes=routes)
    config = uvicorn.Config(app, port=0, log_level="warning", timeout_graceful_shutdown=1, lifespan="off")
    server = uvicorn.Server(config)
    thread = threading.Thread(target=server.run)
    thread.start()
    try:
        while not server.started:
            if not thread.is_alive():
                raise StandInError("The scripted model did not start.")
            time.sleep(0.01)
        model.url = f"http://127.0.0.1:{server.servers[0].sockets[0].getsockname()[1]}/v1"
        yield model
    finally:
        server.should_exit = True
        thread.join()
