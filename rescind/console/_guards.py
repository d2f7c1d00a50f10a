"""Rejects requests for other hosts, from other sites, of excessive size or without the token; sets security headers."""

import secrets
from collections.abc import Mapping
from urllib.parse import parse_qsl, urlsplit

from starlette.datastructures import Headers, MutableHeaders
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from rescind.console._config import ConsoleConfig, is_loopback
from rescind.console._cookies import Session
from rescind.console._token import check_token

HEALTH_PATH = "/health"
CODEC_PATH = "/codec"

_MAX_FORM_BYTES = 64 * 1024
_MAX_QUERY_BYTES = 16 * 1024

_SECURITY_HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; style-src 'self'; img-src 'self'; script-src 'self'; connect-src 'self'; "
        "form-action 'self'; frame-ancestors 'none'; base-uri 'none'"
    ),
    "X-Frame-Options": "DENY",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",  # with `no-referrer`, browsers send `Origin: null` with forms
}


class GuardMiddleware:
    """Checks every request before it reaches a route."""

    def __init__(self, app: ASGIApp, config: ConsoleConfig) -> None:
        self._app = app
        self._config = config

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Pass the request on, or reject it."""

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                headers.update(_SECURITY_HEADERS)
                headers.setdefault("Cache-Control", "no-store")
            await send(message)

        await (self._check(scope) or self._app)(scope, receive, send_with_headers)

    def _check(self, scope: Scope) -> Response | None:
        if scope["type"] == "lifespan":  # not a request; its end closes the ledger's connections
            return None
        headers = Headers(scope=scope)
        path = scope["path"]
        if path == HEALTH_PATH:  # orchestrators probe by IP address
            return None
        if not self._is_own_host(headers.get("host", "").lower()):
            return PlainTextResponse(f"Unknown host. Open the console at {self._config.url}.", 400)
        if len(scope["query_string"]) > _MAX_QUERY_BYTES:
            return PlainTextResponse("The URL is too long. Nothing was changed.", 414)
        if not path.startswith(f"{CODEC_PATH}/") and not self._is_own_request(scope["method"], headers):
            return PlainTextResponse("The request came from another site. Nothing was changed.", 403)
        return check_token(self._config, Request(scope))

    def _is_own_host(self, host: str) -> bool:
        """Reject other names, through which a site could reach a loopback console by DNS rebinding."""
        if self._config.has_login:
            return host == urlsplit(self._config.url).netloc
        name, _, port = host.rpartition(":")  # any port, for tunnels and published container ports
        return is_loopback((name if port.isdigit() else host).strip("[]"))

    def _is_own_request(self, method: str, headers: Headers) -> bool:
        """Allow other sites only to link to a page."""
        is_same_origin = headers.get("sec-fetch-site", "none") in ("same-origin", "none")
        if method in ("GET", "HEAD"):
            return is_same_origin or headers.get("sec-fetch-dest") == "document"
        origin = f"{urlsplit(self._config.url).scheme}://{headers['host'].lower()}"
        return is_same_origin and headers.get("origin", origin) == origin


async def read_body(request: Request, limit: int) -> bytes:
    """Return the request's body. Raise `HTTPException` as soon as it exceeds `limit` bytes."""
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > limit:
            raise HTTPException(413, f"The request is larger than {limit // 1024} kB. Nothing was changed.")
    return bytes(body)


async def read_form(request: Request, limit: int = _MAX_FORM_BYTES) -> dict[str, str]:
    """Return a submitted form. It stays in `request.state`, so that an error page can offer it again."""
    request.state.form = dict(parse_qsl((await read_body(request, limit)).decode(errors="replace")))
    return {**request.state.form}


def check_csrf_token(form: Mapping[str, str], session: Session) -> None:
    """Raise `HTTPException` unless a form carries the session's token. A restart of the console can end a session."""
    if not secrets.compare_digest(form.get("csrf_token", "").encode(), session.csrf_token.encode()):
        raise HTTPException(403, "The form had expired. Nothing was sent. Check it, and submit it again.")
