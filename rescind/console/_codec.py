"""The codec server for Temporal's Web UI. It reveals sensitive fields, so it always needs a login."""

from urllib.parse import urlsplit

from google.protobuf import json_format
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.middleware.cors import CORSMiddleware
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Mount, Route
from temporalio.api.common.v1 import Payloads
from temporalio.converter import PayloadCodec

from rescind._core.encryption._keys import EncryptionError
from rescind.console._config import ConsoleConfig
from rescind.console._cookies import SESSION_COOKIE
from rescind.console._guards import CODEC_PATH, read_body

_MAX_BODY_BYTES = 8 * 1024 * 1024  # a gRPC message of 4 MiB in Base64, with a margin


def build_codec_routes(config: ConsoleConfig, codec: PayloadCodec | None, namespace: str) -> Mount:
    """Return `/codec/decode` and `/codec/encode`, which only the Web UI's origin may call from a browser."""
    web_ui = urlsplit(config.web_ui or "")
    origins = [f"{web_ui.scheme}://{web_ui.netloc}".lower()] if config.web_ui else []

    async def convert(request: Request) -> Response:
        try:
            _require_access(config, request, origins, namespace)
            payloads = _parse_payloads(await read_body(request, _MAX_BODY_BYTES))
            if codec:
                payloads = await _run_codec(codec, payloads, decode=request.url.path.endswith("/decode"))
        except HTTPException as error:
            return JSONResponse({"message": error.detail}, error.status_code)
        return JSONResponse(
            {"payloads": [json_format.MessageToDict(payload) for payload in payloads.payloads]}
        )

    cors = Middleware(
        CORSMiddleware,
        allow_origins=origins,
        allow_methods=["POST"],
        allow_headers=["Content-Type", "X-Namespace", "Authorization", "Authorization-Extras"],
        allow_credentials=True,
    )
    routes = [Route(path, convert, methods=["POST"]) for path in ("/decode", "/encode")]
    return Mount(CODEC_PATH, routes=routes, middleware=[cors])


def _require_access(config: ConsoleConfig, request: Request, origins: list[str], namespace: str) -> None:
    if not config.has_login:
        raise HTTPException(
            403, "The codec endpoint needs a login. Add a [login] section to the operator policy."
        )
    if "origin" in request.headers and request.headers["origin"] not in origins:
        raise HTTPException(403, "This origin may not use the codec endpoint. Check RESCIND_WEB_UI_URL.")
    if SESSION_COOKIE.read(config, request) is None:
        raise HTTPException(
            401, f"Log in at {config.url}, and let the Web UI include cross-origin credentials."
        )
    if request.headers.get("x-namespace", namespace) != namespace:
        raise HTTPException(403, f"This console serves only the namespace {namespace}.")


def _parse_payloads(body: bytes) -> Payloads:
    try:
        return json_format.Parse(body, Payloads(), ignore_unknown_fields=True)
    except json_format.ParseError, ValueError:
        raise HTTPException(400, 'Expected a JSON object of the form {"payloads": [...]}.') from None


async def _run_codec(codec: PayloadCodec, payloads: Payloads, *, decode: bool) -> Payloads:
    try:
        return Payloads(payloads=await (codec.decode if decode else codec.encode)(payloads.payloads))
    except EncryptionError as error:
        raise HTTPException(400, str(error)) from None
