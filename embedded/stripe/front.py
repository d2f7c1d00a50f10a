"""A proxy that adds idempotency keys and a persistent journal to localstripe."""

import asyncio
import hashlib
import json
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from urllib.parse import parse_qsl, urlsplit

from psycopg.rows import DictRow
from psycopg.types.json import Jsonb
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import ASGIApp

from embedded.sandbox.faults import Fault
from embedded.sandbox.misbehave import Answer, Misbehaving
from embedded.sandbox.operations import stripe_operation
from embedded.sandbox.plans import Plans
from embedded.sandbox.storage import Connection, Storage, find, find_all, is_stale, put
from embedded.stripe._localstripe import JournaledWrite, Localstripe, run_localstripe

SYSTEM = "stripe"
KEPT_HOURS = 24  # docs.stripe.com/api/idempotent_requests: keys can be removed after they are 24 hours old
DUMP_EVERY = 500  # writes between dumps, which bounds the replay at startup
NEVER_EXECUTED = (400, 401, 404, 405)  # Stripe does not store these responses under the key
PASSED_ON = ("authorization", "content-type")


@dataclass(frozen=True)
class Asked:
    """A write request."""

    method: str
    target: str
    headers: dict[str, str]
    body: bytes
    key: str | None

    def digest(self) -> str:
        """Return a hash of the request that ignores parameter order."""
        fields = sorted(parse_qsl(self.body.decode(errors="replace"), keep_blank_values=True))
        return hashlib.sha256(json.dumps([self.method, self.target, fields]).encode()).hexdigest()


class Front:
    """A Stripe account. Writes are serialized and committed before the response is sent."""

    def __init__(self, storage: Storage) -> None:
        self._storage = storage
        self._write_lock = asyncio.Lock()
        self._stripe: Localstripe | None = None

    @asynccontextmanager
    async def open(self) -> AsyncGenerator[None]:
        """Run localstripe with its restored state inside the block."""
        async with run_localstripe() as self._stripe:
            await self._restore()
            yield

    async def serve(self, request: Request) -> Response:
        """Handle a Stripe API request."""
        headers = {name: value for name, value in request.headers.items() if name in PASSED_ON}
        target = request.url.path + (f"?{request.url.query}" if request.url.query else "")
        if request.method == "GET":
            return await self._handle_read(target, headers)
        key = request.headers.get("idempotency-key") if request.method == "POST" else None
        write = Asked(request.method, target, headers, await request.body(), key)
        async with self._write_lock:
            try:
                async with self._storage.transaction() as connection:
                    return await self._handle_write(connection, write)
            except BaseException:
                # localstripe may have applied a write that was not committed.
                await asyncio.shield(self._restore())
                raise

    async def _handle_read(self, target: str, headers: dict[str, str]) -> Response:
        if target == "/v1/account":
            return await self._read_account()
        if is_stale() and (stale := await self._read_stale(target)):
            return stale
        return response(*await self._backend.send_request("GET", target, headers, b""))

    async def _read_account(self) -> Response:
        """Derive the account's ID from its database, so that it survives a restart and differs between instances."""
        [row] = await self._storage.rows(
            "select left(md5(system_identifier || current_database()), 16) as id from pg_control_system()"
        )
        return response(200, json.dumps({"object": "account", "id": f"acct_{row['id']}"}).encode())

    async def keep(self, method: str, target: str, body: bytes, key: str, answer: Answer) -> None:
        """Store an error under the key, as Stripe's API v1 does once execution has begun."""
        digest = Asked(method, target, {}, body, key).digest()
        payload = {"status": answer.status, "body": answer.body.decode()}
        await self._storage.rows(
            "insert into idempotency (system, key, digest, answer) values (%s, %s, %s, %s) "
            "on conflict (system, key) do update set answer = excluded.answer",
            *(SYSTEM, key, digest, Jsonb(payload)),
        )

    async def forget(self, key: str) -> None:
        """Expire the key, as Stripe does after a day."""
        await self._storage.rows("delete from idempotency where (system, key) = (%s, %s)", SYSTEM, key)

    async def _handle_write(self, connection: Connection, write: Asked) -> Response:
        if write.key and (
            previous := await self._find_stored_response(connection, write.key, write.digest())
        ):
            return previous
        cursor = await connection.execute("select nextval('stripe_journal_number_seq') as number")
        row = await cursor.fetchone()
        number, at = int(row["number"]) if row else 0, time.time()
        change = JournaledWrite(number, at, write.method, write.target, write.headers, write.body)
        status, body = await self._backend.apply_write(change)
        if status != 401:
            await connection.execute(
                "insert into stripe_journal (number, at, method, target, headers, body) "
                "overriding system value values (%s, %s, %s, %s, %s, %s)",
                (number, at, write.method, write.target, Jsonb(write.headers), write.body),
            )
        if status not in NEVER_EXECUTED:
            await self._store_invoice_version(connection, write, body)
            if write.key:
                await connection.execute(
                    "insert into idempotency (system, key, digest, answer) values (%s, %s, %s, %s)",
                    (SYSTEM, write.key, write.digest(), Jsonb({"status": status, "body": body.decode()})),
                )
        if number % DUMP_EVERY == 0:
            await self._dump(connection, number)
        return response(status, body)

    async def _find_stored_response(self, connection: Connection, key: str, digest: str) -> Response | None:
        """Return the key's response from the last 24 hours, or an error if the request differs."""
        await connection.execute(
            "delete from idempotency where system = %s and at < clock_timestamp() - make_interval(hours => %s)",
            (SYSTEM, KEPT_HOURS),
        )
        cursor = await connection.execute(
            "select digest, answer from idempotency where (system, key) = (%s, %s)", (SYSTEM, key)
        )
        row = await cursor.fetchone()
        if row is None:
            return None
        if row["digest"] != digest:
            return response(
                400,
                error(
                    "idempotency_error",
                    "Keys for idempotent requests can only be used with the "
                    f"same parameters they were first used with. The key was {key!r}.",
                ),
            )
        previous = response(row["answer"]["status"], row["answer"]["body"].encode())
        previous.headers["Idempotent-Replayed"] = "true"
        return previous

    async def _store_invoice_version(self, connection: Connection, write: Asked, body: bytes) -> None:
        """Store the current version of the changed invoice, for stale reads."""
        payload = json.loads(body)
        invoice_id = payload.get("id", "") if payload.get("object") == "invoice" else payload.get("invoice")
        if not isinstance(invoice_id, str) or not invoice_id.startswith("in_"):
            return
        if payload.get("deleted"):
            state = {"deleted": True}
        else:
            _, now = await self._backend.send_request("GET", f"/v1/invoices/{invoice_id}", write.headers, b"")
            state = json.loads(now)
        await put(connection, SYSTEM, invoice_id, state)

    async def _read_stale(self, target: str) -> Response | None:
        """Return a stale invoice or invoice list, or None for other targets."""
        parts = urlsplit(target)
        if parts.path == "/v1/invoices":
            query = dict(parse_qsl(parts.query))
            invoices = [
                invoice for invoice in await find_all(self._storage, SYSTEM) if not invoice.get("deleted")
            ]
            invoices.sort(key=lambda invoice: int(invoice["created"]), reverse=True)
            data = [invoice for invoice in invoices if query.get("customer") in (None, invoice["customer"])]
            page = {"object": "list", "url": parts.path, "has_more": False, "data": data}
            return response(200, json.dumps(page).encode())
        if stripe_operation("GET", parts.path) != "stripe.get_invoice":
            return None
        stale = await find(self._storage, SYSTEM, name=parts.path.rpartition("/")[2])
        if stale is None or stale["state"].get("deleted"):
            return response(404, error("invalid_request_error", "No such invoice"))
        return response(200, json.dumps(stale["state"]).encode())

    async def _restore(self) -> None:
        """Rebuild localstripe's state from the last dump and the journal."""
        dumps = await self._storage.rows("select number, content from stripe_dump")
        number, content = (dumps[0]["number"], bytes(dumps[0]["content"])) if dumps else (0, None)
        self._backend.load(content)
        changes = await self._storage.rows(
            "select number, at, method, target, headers, body from stripe_journal where number > %s order by number",
            number,
        )
        for row in changes:
            await self._backend.apply_write(change_of(row))

    async def _dump(self, connection: Connection, number: int) -> None:
        await connection.execute("delete from stripe_dump")
        await connection.execute("insert into stripe_dump values (%s, %s)", (number, self._backend.dump()))
        await connection.execute("delete from stripe_journal where number <= %s", (number,))

    @property
    def _backend(self) -> Localstripe:
        assert self._stripe is not None  # noqa: S101 - requests come only while it is open
        return self._stripe


def application(dsn: str) -> ASGIApp:
    """Build the application. It stores its state in `dsn` and waits for that database at startup."""
    storage = Storage(dsn, most=8)
    front = Front(storage)

    @asynccontextmanager
    async def lifespan(_app: Starlette) -> AsyncGenerator[None]:
        async with storage, front.open():
            yield

    async def health(_request: Request) -> Response:
        await storage.rows("select 1")
        return Response(b'{"status": "ok"}', media_type="application/json")

    routes = [Route("/health", health), Route("/{path:path}", front.serve, methods=["GET", "POST", "DELETE"])]
    return Misbehaving(
        Starlette(routes=routes, lifespan=lifespan), Plans(storage), stripe_operation, problem, keys=front
    )


def change_of(row: DictRow) -> JournaledWrite:
    """Parse a journal row."""
    fields = (row["number"], row["at"], row["method"], row["target"], row["headers"])
    return JournaledWrite(*fields, body=bytes(row["body"]))


def response(status: int, body: bytes) -> Response:
    """Build a Stripe response, adding the `resource_missing` code that localstripe omits."""
    if status == 404:
        body = error(
            "invalid_request_error", json.loads(body)["error"].get("message", ""), "resource_missing"
        )
    return Response(body, status, media_type="application/json")


def error(kind: str, message: str, code: str | None = None) -> bytes:
    """Build the body of a Stripe error."""
    return json.dumps(
        {"error": {"type": kind, "message": message, **({"code": code} if code else {})}}
    ).encode()


def problem(fault: Fault, seconds: float) -> Answer:
    """Build Stripe's error response for a fault."""
    headers = [(b"content-type", b"application/json")]
    wait = (b"retry-after", str(max(1, round(seconds))).encode())
    match fault:
        case Fault.REFUSE:
            return Answer(
                403, headers, error("invalid_request_error", "The key may not do this. Nothing was done.")
            )
        case Fault.THROTTLED:
            body = error("invalid_request_error", "Too many requests. Nothing was done.", "rate_limit")
            return Answer(429, [*headers, wait], body)
        case Fault.UNAVAILABLE:
            return Answer(503, [*headers, wait], error("api_error", "Try again later."))
        case _:
            return Answer(500, headers, error("api_error", "Something went wrong on our side."))
