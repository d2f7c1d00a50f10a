"""Logins through a provider that puts claims in its ID tokens only on request."""

import asyncio
import json
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlencode

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, RedirectResponse, Response
from starlette.routing import Route
from uvicorn import Config, Server

from rescind.cli import Server as TemporalServer
from rescind.console._backend import Backend
from rescind.console._server import listen
from rescind.identity import LoginVerifier, OperatorPolicy, ProofRejected
from tests.rescind.console.site import find_link, open_client, run_console

KEY = ec.generate_private_key(ec.SECP256R1())
ANNA = {"email": "anna@example.com", "email_verified": True}
OVERAGE = {"_claim_names": {"groups": "src1"}}


@dataclass
class Provider:
    """An OpenID Connect provider that logs in one person without asking."""

    on_request: dict[str, Any]
    supports_claims: bool = True
    issuer: str = ""
    query: dict[str, str] = field(default_factory=dict[str, str])

    def issue(self, claims: dict[str, Any]) -> str:
        required = {"iss": self.issuer, "sub": "1", "aud": "rescind", "exp": time.time() + 300}
        return jwt.encode(required | claims, jwt.Key.load(KEY, "ES256"))

    def make_policy(self) -> OperatorPolicy:
        return OperatorPolicy.model_validate(
            {
                "login": {"issuer": self.issuer, "client_id": "rescind", "groups_claim": "groups"},
                "people": {"anna@example.com": {}},
                "rules": [{"tools": "*", "groups": ["finance"]}],
            }
        )

    async def respond(self, request: Request) -> Response:
        match request.url.path:
            case "/keys":
                key = jwt.algorithms.ECAlgorithm.to_jwk(KEY.public_key(), as_dict=True)
                return JSONResponse({"keys": [key]})
            case "/authorization":
                self.query = dict(request.query_params)
                answer = urlencode({"code": "code", "state": self.query["state"]})
                return RedirectResponse(f"{self.query['redirect_uri']}?{answer}")
            case "/token":
                wanted = json.loads(self.query.get("claims", "{}")).get("id_token", ())
                claims = {name: value for name, value in self.on_request.items() if name in wanted}
                return JSONResponse({"id_token": self.issue(claims | {"nonce": self.query["nonce"]})})
            case _:
                urls = {f"{name}_endpoint": f"{self.issuer}/{name}" for name in ("authorization", "token")}
                urls |= {"issuer": self.issuer, "jwks_uri": f"{self.issuer}/keys"}
                return JSONResponse({**urls, "claims_parameter_supported": self.supports_claims})

    @asynccontextmanager
    async def serve(self) -> AsyncGenerator[None]:
        app = Starlette(routes=[Route("/{path:path}", self.respond, methods=["GET", "POST"])])
        server = Server(Config(app, log_config=None, ws="none", lifespan="off"))
        with listen("127.0.0.1", 0) as bound:
            self.issuer = f"http://127.0.0.1:{bound.getsockname()[1]}"
            # `serve` would replace pytest's signal handlers.
            task = asyncio.create_task(server._serve([bound]))
            try:
                yield
            finally:
                server.should_exit = True
                await task


async def connect_nowhere() -> TemporalServer:
    raise AssertionError("a login needs no Temporal server")


@pytest.mark.parametrize(
    ("provider", "rejection"),
    [
        (Provider(ANNA), None),
        (Provider({"email": "ben@example.com", "groups": ["finance"]}), None),
        (Provider(ANNA | {"email_verified": False}), "not verified the address"),
        (Provider(ANNA, supports_claims=False), "UserInfo"),
    ],
    ids=["listed", "in a group", "unverified", "no claims parameter"],
)
async def test_console_requests_the_policys_claims(provider: Provider, rejection: str | None) -> None:
    backend = Backend(connect_nowhere, "dbname=never_opened", "default")
    async with (
        provider.serve(),
        run_console(backend, policy=provider.make_policy()) as config,
        open_client(config.url) as web,
    ):
        granted = await web.get(find_link(await web.get("/"), "Continue"), follow_redirects=False)
        page = await web.get(granted.headers["location"], follow_redirects=False)
    assert ("claims" in provider.query) == provider.supports_claims
    assert page.is_error == bool(rejection)
    assert (rejection or "") in page.text


@pytest.mark.parametrize(
    ("claims", "cause"), [(OVERAGE, "overage"), ({"hasgroups": True}, "overage"), ({}, "no claim 'groups'")]
)
async def test_rejection_says_why_the_groups_are_missing(claims: dict[str, Any], cause: str) -> None:
    provider = Provider({})
    async with provider.serve():
        policy = provider.make_policy()
        verifier = LoginVerifier(policy)
        listed = await verifier.verify(provider.issue(ANNA | claims), nonce=None)
        with pytest.raises(ProofRejected, match=cause):
            policy.require_permission(listed, ["payments.refund"])
        with pytest.raises(ProofRejected, match=cause):
            await verifier.verify(provider.issue({"email": "ben@example.com"} | claims), nonce=None)
