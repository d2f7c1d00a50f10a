"""A loopback endpoint for the OpenAI, Anthropic, Gemini and Bedrock clients that rejects what their APIs forbid."""

import json
import re
import struct
import threading
import zlib
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from jsonschema import Draft202012Validator

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_-]{0,63}")
_SIGNATURE = "c2lnbmF0dXJl"
_OUTCOME_FUNCTIONS = {"final_result", "AgentOutcome", "finish"}

MODELS = {
    "openai": "openai:gpt-5.2",
    "anthropic": "anthropic:claude-sonnet-5-5",
    "gemini": "google:gemini-3.1-pro-preview",
    "bedrock": "bedrock:us.anthropic.claude-sonnet-4-5-20250929-v1:0",
}

OUTCOME = "the structured result"
"""In a script, stands for a call to whichever function reports success."""


@dataclass
class Endpoint:
    """Answers from a script of texts, lists of calls and HTTP statuses, and collects the rules that requests break."""

    url: str = ""
    script: list[Any] = field(default_factory=list)
    offered: list[list[str]] = field(default_factory=list)
    violations: list[str] = field(default_factory=list)
    requests: list[dict[str, Any]] = field(default_factory=list)
    authorization: str = ""

    def environment(self) -> dict[str, str]:
        keys = dict.fromkeys(["OPENAI_API_KEY", "ANTHROPIC_API_KEY", "GOOGLE_API_KEY"], "none")
        urls = dict.fromkeys(["ANTHROPIC_BASE_URL", "GOOGLE_GEMINI_BASE_URL"], self.url)
        aws = dict.fromkeys(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"], "none") | {
            "AWS_ENDPOINT_URL_BEDROCK_RUNTIME": self.url,
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        return keys | urls | aws | {"OPENAI_BASE_URL": f"{self.url}/v1", "OPENAI_AGENTS_DISABLE_TRACING": "1"}

    def respond(self, path: str, request: dict[str, Any]) -> tuple[int, Any]:
        check, build = next(api for marker, api in _APIS.items() if marker in path)
        tools = _list_tools(request)
        names = [tool["name"] for tool in tools]
        self.offered.append(names)
        self.requests.append(request)
        problems = [*_check_tools(tools), *check(request, tools)]
        self.violations += problems
        item = 400 if problems or not self.script else self.script.pop(0)
        if isinstance(item, int):
            return item, {
                "error": {"code": item, "type": "invalid_request_error", "message": f"rejected {problems}"}
            }
        if item == OUTCOME:
            outcome, offered = {"success": True, "summary": "done"}, _OUTCOME_FUNCTIONS.intersection(names)
            item = [(offered.pop(), outcome)] if offered else json.dumps(outcome)
        if isinstance(item, str):
            return 200, build(item, [])
        return 200, build(None, [(f"call_{len(self.offered)}_{n}", *call) for n, call in enumerate(item)])


def _list_tools(request: dict[str, Any]) -> list[dict[str, Any]]:
    if "toolConfig" in request and "tools" not in request:  # Bedrock; Gemini has both
        specs = (tool["toolSpec"] for tool in request["toolConfig"]["tools"] if "cachePoint" not in tool)
        return [spec | {"input_schema": spec["inputSchema"]["json"]} for spec in specs]
    groups = (tool.get("functionDeclarations") or [tool.get("function", tool)] for tool in request["tools"])
    return [tool for group in groups for tool in group]


def _walk(schema: Any) -> Iterator[dict[str, Any]]:
    """Yield a schema and its subschemas."""
    if isinstance(schema, dict):
        yield schema
        named = [*schema.get("properties", {}).values(), *schema.get("$defs", {}).values()]
        for child in [*named, *schema.get("anyOf", schema.get("any_of", ())), schema.get("items")]:
            yield from _walk(child)


def _get_json_schema(tool: dict[str, Any]) -> dict[str, Any] | None:
    keys = ("input_schema", "parametersJsonSchema", "parameters_json_schema", "parameters")
    schema = next((tool[key] for key in keys if key in tool), None)
    return None if schema is None or schema.get("type") == "OBJECT" else schema  # that is Gemini's own format


def _check_tools(tools: list[dict[str, Any]]) -> Iterator[str]:
    if len({tool["name"] for tool in tools}) != len(tools) or len(tools) > 128:
        yield "duplicate or too many tools"
    for tool in tools:
        if not _NAME.fullmatch(tool["name"]):
            yield f"invalid name {tool['name']}"
        if schema := _get_json_schema(tool):
            Draft202012Validator.check_schema(schema)
            if schema.get("type") != "object" or schema.keys() & {"anyOf", "oneOf", "allOf"}:
                yield f"{tool['name']} does not take a plain object"


def _check_pairs(events: list[tuple[str, Any]]) -> Iterator[str]:
    """Each call has one result before anything else is said, and the model does not have the last word."""
    unanswered, previous = [], ""
    for kind, call in events:
        if kind == "result" and call in unanswered:
            unanswered.remove(call)
        elif kind == "result" or (unanswered and (kind == "user" or previous == "result")):
            yield f"{kind} {call} is out of order"
        elif kind == "call":
            unanswered.append(call)
        previous = kind
    if unanswered or previous not in ("user", "result"):
        yield f"the conversation ends with {previous}, and {unanswered} have no result"


def _check_openai(request: dict[str, Any], tools: list[dict[str, Any]]) -> Iterator[str]:
    for tool in (tool for tool in tools if tool.get("strict")):
        for schema in _walk(tool["parameters"]):
            is_closed = schema.get("additionalProperties") is False
            is_complete = {*schema.get("required", ())} == {*schema.get("properties", ())}
            if (schema.get("type") == "object" and not (is_closed and is_complete)) or "default" in schema:
                yield f"{tool['name']} is not strict"
    events = []
    for item in request.get("messages") or request["input"]:
        if call := item.get("tool_call_id") or item.get("call_id"):
            events.append(("call" if item.get("type") == "function_call" else "result", call))
        else:
            events.append(("assistant" if item["role"] == "assistant" else "user", None))
            events += [("call", call["id"]) for call in item.get("tool_calls") or ()]
    yield from _check_pairs(events)


def _check_anthropic(request: dict[str, Any], tools: list[dict[str, Any]]) -> Iterator[str]:
    strict = [tool for tool in tools if tool.get("strict")]
    unions = sum("anyOf" in schema for tool in strict for schema in _walk(tool["input_schema"]))
    if len(strict) > 20 or unions > 16:
        yield f"{len(strict)} strict tools with {unions} unions"
    events = []
    for message in request["messages"]:
        content = message["content"]
        for block in (
            [{"type": "text", "text": content}] if isinstance(content, str) or not content else content
        ):
            kind = {"tool_use": "call", "tool_result": "result"}.get(block["type"], message["role"])
            events.append((kind, block.get("id") or block.get("tool_use_id")))
            if block["type"] == "text" and not block["text"]:
                yield "empty text"
    yield from _check_pairs(events)


def _check_gemini(request: dict[str, Any], tools: list[dict[str, Any]]) -> Iterator[str]:
    for tool in tools:
        for schema in _walk(tool.get("parameters")):
            is_empty = schema.get("type") == "OBJECT" and not schema.get("properties")
            if is_empty or (schema.get("type") == "ARRAY" and not schema.get("items")):
                yield f"{tool['name']} has an {schema['type']} without members"
    events, open_calls = [], 0
    for content in request["contents"]:
        calls = [part for part in content["parts"] if "functionCall" in part]
        if sum("functionResponse" in part for part in content["parts"]) != open_calls:
            yield "the responses are not in the turn after their calls"
        if calls and calls[0].get("thoughtSignature") != _SIGNATURE:
            yield "the thought signature was not returned"
        open_calls = len(calls)
        for part in content["parts"]:
            kind = (
                "call"
                if "functionCall" in part
                else "result"
                if "functionResponse" in part
                else content["role"]
            )
            events.append(
                (kind, (part.get("functionCall") or part.get("functionResponse") or {}).get("name"))
            )
    yield from _check_pairs(events)


def _check_bedrock(request: dict[str, Any], tools: list[dict[str, Any]]) -> Iterator[str]:
    """The roles alternate, and the rules of the hosted model, here Anthropic's, apply too."""

    def convert(block: dict[str, Any]) -> dict[str, Any]:
        ((key, value),) = block.items()
        kind = {"toolUse": "tool_use", "toolResult": "tool_result"}.get(key)
        return {"type": kind, "id": value["toolUseId"]} if kind else {"type": key, **block}

    messages = []
    for number, message in enumerate(request["messages"]):
        if message["role"] != ("user", "assistant")[number % 2]:
            yield "the roles do not alternate"
        blocks = [convert(block) for block in message["content"] if "cachePoint" not in block]
        messages.append(message | {"content": blocks})
    yield from _check_anthropic({"messages": messages}, tools)


def _build_chat(text: str | None, calls: list[Any]) -> dict[str, Any]:
    functions = [
        {"id": i, "type": "function", "function": {"name": n, "arguments": json.dumps(a)}}
        for i, n, a in calls
    ]
    message = {"role": "assistant", "content": text, "tool_calls": functions or None}
    choice = {"index": 0, "message": message, "finish_reason": "tool_calls" if calls else "stop"}
    return {"id": "chat", "object": "chat.completion", "created": 1, "model": "model", "choices": [choice]}


def _build_response(text: str | None, calls: list[Any]) -> dict[str, Any]:
    content = [{"type": "output_text", "text": text, "annotations": []}]
    output = [
        {"type": "function_call", "id": f"fc_{i}", "call_id": i, "name": n, "arguments": json.dumps(a)}
        for i, n, a in calls
    ]
    output = output or [
        {"type": "message", "id": "msg", "role": "assistant", "status": "completed", "content": content}
    ]
    settings = {"parallel_tool_calls": True, "tool_choice": "auto", "tools": []}
    return {
        "id": "resp",
        "object": "response",
        "created_at": 1,
        "model": "model",
        "output": output,
        **settings,
    }


def _build_anthropic(text: str | None, calls: list[Any]) -> dict[str, Any]:
    content = [{"type": "tool_use", "id": i, "name": n, "input": a} for i, n, a in calls]
    return {
        "id": "msg",
        "type": "message",
        "role": "assistant",
        "model": "model",
        "content": content or [{"type": "text", "text": text}],
        "stop_reason": "tool_use" if calls else "end_turn",
        "usage": {"input_tokens": 1, "output_tokens": 1},
    }


def _stream_anthropic(message: dict[str, Any]) -> str:
    events = [{"type": "message_start", "message": message | {"content": [], "stop_reason": None}}]
    for index, block in enumerate(message["content"]):
        if block["type"] == "text":
            start, delta = {"text": ""}, {"type": "text_delta", "text": block["text"]}
        else:
            start, delta = (
                {"input": {}},
                {"type": "input_json_delta", "partial_json": json.dumps(block["input"])},
            )
        events.append({"type": "content_block_start", "index": index, "content_block": block | start})
        events.append({"type": "content_block_delta", "index": index, "delta": delta})
        events.append({"type": "content_block_stop", "index": index})
    events.append(
        {"type": "message_delta", "delta": {"stop_reason": message["stop_reason"]}, "usage": message["usage"]}
    )
    return "".join(
        f"event: {event['type']}\ndata: {json.dumps(event)}\n\n"
        for event in [*events, {"type": "message_stop"}]
    )


def _build_gemini(text: str | None, calls: list[Any]) -> dict[str, Any]:
    parts = [{"functionCall": {"name": name, "args": arguments}} for _, name, arguments in calls] or [
        {"text": text}
    ]
    parts[0]["thoughtSignature"] = _SIGNATURE
    return {"candidates": [{"content": {"role": "model", "parts": parts}, "finishReason": "STOP"}]}


def _build_bedrock(text: str | None, calls: list[Any]) -> dict[str, Any]:
    content = [{"toolUse": {"toolUseId": i, "name": n, "input": a}} for i, n, a in calls]
    return {
        "output": {"message": {"role": "assistant", "content": content or [{"text": text}]}},
        "stopReason": "tool_use" if calls else "end_turn",
        "usage": {"inputTokens": 1, "outputTokens": 1, "totalTokens": 2},
        "metrics": {"latencyMs": 1},
    }


def _stream_bedrock(response: dict[str, Any]) -> Iterator[bytes]:
    yield _encode_aws_event("messageStart", role="assistant")
    for index, block in enumerate(response["output"]["message"]["content"]):
        delta = block
        if call := block.get("toolUse"):
            delta = {"toolUse": {"input": json.dumps(call.pop("input"))}}
            yield _encode_aws_event("contentBlockStart", contentBlockIndex=index, start=block)
        yield _encode_aws_event("contentBlockDelta", contentBlockIndex=index, delta=delta)
        yield _encode_aws_event("contentBlockStop", contentBlockIndex=index)
    yield _encode_aws_event("messageStop", stopReason=response["stopReason"])
    yield _encode_aws_event("metadata", usage=response["usage"])


def _encode_aws_event(kind: str, **fields: Any) -> bytes:
    """Encode a frame of an AWS event stream: two lengths, a checksum, string headers, the payload and a checksum."""
    headers = b"".join(
        bytes([len(name)]) + name + struct.pack(">BH", 7, len(value)) + value
        for name, value in ((b":message-type", b"event"), (b":event-type", kind.encode()))
    )
    content = headers + json.dumps(fields).encode()
    lengths = struct.pack(">II", 16 + len(content), len(headers))
    frame = lengths + zlib.crc32(lengths).to_bytes(4) + content
    return frame + zlib.crc32(frame).to_bytes(4)


_APIS = {
    "/chat/completions": (_check_openai, _build_chat),
    "/responses": (_check_openai, _build_response),
    "/messages": (_check_anthropic, _build_anthropic),
    ":generateContent": (_check_gemini, _build_gemini),
    "/converse": (_check_bedrock, _build_bedrock),
}


@contextmanager
def serve_endpoint() -> Generator[Endpoint]:
    endpoint = Endpoint()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            request = json.loads(self.rfile.read(int(self.headers["content-length"])))
            status, response = endpoint.respond(self.path, request)
            endpoint.authorization = self.headers.get("authorization", "")
            if status == 200 and request.get("stream"):
                content_type, body = "text/event-stream", _stream_anthropic(response).encode()
            elif status == 200 and self.path.endswith("/converse-stream"):
                content_type, body = "application/vnd.amazon.eventstream", b"".join(_stream_bedrock(response))
            else:
                content_type, body = "application/json", json.dumps(response).encode()
            self.send_response(status)
            self.send_header("content-type", content_type)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        endpoint.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever).start()
        try:
            yield endpoint
        finally:
            server.shutdown()
