"""A fake HTTP API with group members, plans, contacts, loyalty points and messages.

In your application, `api` is an `httpx.Client` with your provider's address and a timeout.
"""

import json
import threading

import httpx

records: dict[str, object] = {}  # the members, plans and contacts, by path
entries: dict[str, dict] = {}  # the changes of points, by idempotency key
messages: dict[str, dict] = {}  # the sent messages, by idempotency key
lock = threading.Lock()


def answer_record(request: httpx.Request) -> httpx.Response:
    """Store, read or delete the record at a path. Deleting a missing record succeeds."""
    path = request.url.path
    if request.method == "DELETE":
        records.pop(path, None)
        return httpx.Response(204)
    if request.method == "PUT":
        records[path] = json.loads(request.content) if request.content else {"id": path}
    return httpx.Response(200, json=records[path]) if path in records else httpx.Response(404)


def answer_log(request: httpx.Request, log: dict[str, dict]) -> httpx.Response:
    """Add an item once for each idempotency key, or find it by that key. A search omits an item that was reversed."""
    if request.method == "POST":
        key = request.headers["Idempotency-Key"]
        return httpx.Response(201, json=log.setdefault(key, {"id": key, **json.loads(request.content)}))
    key = request.url.params["key"]
    is_reversed = any(item.get("reverses") == key for item in log.values())
    return httpx.Response(200, json=[log[key]] if key in log and not is_reversed else [])


def answer(request: httpx.Request) -> httpx.Response:
    with lock:
        if request.url.path == "/entries":
            return answer_log(request, entries)
        if request.url.path == "/messages":
            return answer_log(request, messages)
        return answer_record(request)


def read_balance(customer: str) -> int:
    with lock:
        return sum(entry["points"] for entry in entries.values() if entry["customer"] == customer)


def count_messages(to: str) -> int:
    with lock:
        return sum(message["to"] == to for message in messages.values())


api = httpx.Client(base_url="http://provider.invalid", transport=httpx.MockTransport(answer))
