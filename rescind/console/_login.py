"""The OpenID Connect authorization-code flow with PKCE, which starts a session or proves one decision.

Each decision has a login of its own. With the session's token, the console or anyone who reads the workflow's history
could make other decisions in that person's name.
"""

import base64
import hashlib
import json
import secrets
from datetime import timedelta
from urllib.parse import quote_plus

import httpx
from pydantic import BaseModel, Field
from starlette.exceptions import HTTPException
from starlette.responses import Response

from rescind.console._cookies import SignedCookie
from rescind.console._forms import PendingDecision
from rescind.console._visit import Visit
from rescind.identity import Operator, ProofRejected

CALLBACK_PATH = "/login/callback"

_MAX_OPEN_LOGINS = 3
_TOKEN_TIMEOUT_SECONDS = 10.0


class LoginAttempt(BaseModel):
    """What the browser keeps while it visits the provider.

    Attributes:
        return_path: The page to show afterwards.
        nonce: The value that the ID token must contain.
        decision: The decision that the login proves, or None if it starts a session.
        csrf_token: The token of the session that submitted the decision.
        code_verifier: The PKCE secret.
    """

    return_path: str
    nonce: str = Field(default_factory=secrets.token_urlsafe)
    decision: PendingDecision | None = None
    csrf_token: str | None = None
    code_verifier: str = Field(default_factory=secrets.token_urlsafe)


LOGIN_COOKIE = SignedCookie("login-", LoginAttempt, timedelta(minutes=10))
"""Its name ends with the attempt's `state`, so that several tabs can log in at once."""


async def start_login(visit: Visit, attempt: LoginAttempt) -> Response:
    """Return a page that forwards to the provider. The CSP's `form-action` would block a redirect after a form."""
    state = secrets.token_urlsafe(16)
    challenge = base64.urlsafe_b64encode(hashlib.sha256(attempt.code_verifier.encode()).digest())
    query = {
        "response_type": "code",
        "client_id": _get_client_id(visit),
        "redirect_uri": f"{visit.config.url}{CALLBACK_PATH}",
        **await _request_claims(visit),
        "state": state,
        "nonce": attempt.nonce,
        "code_challenge": challenge.rstrip(b"=").decode(),
        "code_challenge_method": "S256",
    }
    if visit.session.name:
        query["login_hint"] = visit.session.name
    target = httpx.URL(await _fetch_endpoint(visit, "authorization_endpoint")).copy_merge_params(query)
    response = visit.render("login.html", target=str(target), is_decision=attempt.decision is not None)
    _drop_abandoned_logins(visit, response, keep=0 if attempt.decision else _MAX_OPEN_LOGINS - 1)
    LOGIN_COOKIE.write(visit.config, response, attempt, state)
    return response


def _drop_abandoned_logins(visit: Visit, response: Response, keep: int) -> None:
    """Keep the browser's cookies within the header limits of proxies. Browsers send the oldest first."""
    prefix = LOGIN_COOKIE.get_name(visit.config)
    states = [name.removeprefix(prefix) for name in visit.request.cookies if name.startswith(prefix)]
    for state in states[: max(0, len(states) - keep)]:
        LOGIN_COOKIE.delete(visit.config, response, state)


async def finish_login(visit: Visit, attempt: LoginAttempt) -> tuple[Operator, str]:
    """Redeem the provider's code, and return the operator and the ID token. Raise `ProofRejected` on failure."""
    assert visit.verifier  # noqa: S101  (the route exists only with a login)
    query = visit.request.query_params
    if "code" not in query:
        raise ProofRejected(
            f"the provider did not log you in ({query.get('error', 'no reason given')[:100]})"
        )
    fields = {
        "grant_type": "authorization_code",
        "code": query["code"],
        "redirect_uri": f"{visit.config.url}{CALLBACK_PATH}",
        "code_verifier": attempt.code_verifier,
    }
    id_token = await _request_id_token(visit, fields)
    return await visit.verifier.verify(id_token, nonce=attempt.nonce), id_token


async def _request_id_token(visit: Visit, fields: dict[str, str]) -> str:
    client_id = _get_client_id(visit)
    secret = visit.config.client_secret
    endpoint = await _fetch_endpoint(visit, "token_endpoint")
    auth = (quote_plus(client_id), quote_plus(secret)) if secret else None  # RFC 6749, section 2.3.1
    try:
        async with httpx.AsyncClient(auth=auth, timeout=_TOKEN_TIMEOUT_SECONDS) as client:
            response = await client.post(
                endpoint, data=fields if auth else {**fields, "client_id": client_id}
            )
        tokens = response.json()
        if response.is_success:
            return str(tokens["id_token"])
        reason = str(tokens["error"])[:100]
    except (httpx.HTTPError, ValueError, KeyError, TypeError) as error:
        reason = type(error).__name__
    raise ProofRejected(
        f"the provider issued no ID token ({reason}); if this persists, check the client's secret and redirect URI"
    )


def _get_client_id(visit: Visit) -> str:
    assert visit.config.policy and visit.config.policy.login  # noqa: S101, PT018  (only called with a login)
    return visit.config.policy.login.client_id


async def _request_claims(visit: Visit) -> dict[str, str]:
    """Return the parameters that ask for the policy's claims, as far as the provider advertises them.

    Scopes alone may put the claims only in UserInfo (OpenID Connect Core, section 5.4). Workers could not verify those.
    """
    assert visit.verifier and visit.config.policy and visit.config.policy.login  # noqa: S101, PT018  (only called with a login)
    login = visit.config.policy.login
    configuration = await visit.verifier.fetch_configuration()
    needs_groups = login.groups_claim and "groups" in (configuration.get("scopes_supported") or ())
    parameters = {"scope": "openid email profile groups" if needs_groups else "openid email profile"}
    if configuration.get("claims_parameter_supported") is True:
        # Without `email_verified`, an address that the provider has not verified would pass.
        names = (login.name_claim, login.name_claim == "email" and "email_verified", login.groups_claim)
        parameters["claims"] = json.dumps({"id_token": {name: None for name in names if name}})
    return parameters


async def _fetch_endpoint(visit: Visit, name: str) -> str:
    assert visit.verifier  # noqa: S101  (only called with a login)
    try:
        return await visit.verifier.fetch_endpoint(name)
    except ValueError as error:
        raise HTTPException(
            502, f"The login provider's {name} is invalid: {error}. Nothing was sent."
        ) from None
