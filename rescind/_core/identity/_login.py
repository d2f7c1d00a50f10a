"""Verifies OpenID Connect ID tokens against the provider's published keys.

A login proves a decision because its nonce is the hash of that decision's statement. `LoginVerifier.verify` checks the
token's signature, issuer and audience, then its other claims, and finally finds the person in the policy.
"""

from __future__ import annotations

import asyncio
import importlib.util
import math
import time
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, cast

from rescind._core._timings import TIMINGS
from rescind._core.contract._errors import truncate_and_escape
from rescind._core.identity._errors import PolicyError, ProofRejected
from rescind._core.identity._policy import Operator, OperatorPolicy, require_secure_url
from rescind._core.identity._statement import CLOCK_TOLERANCE
from rescind._core.protocol._operator_input import MAX_OPERATOR_NAME_CHARS

if TYPE_CHECKING:
    import jwt

_ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
"""Asymmetric only: a token must not be able to choose `none`, or an HMAC whose key is public."""


class LoginVerifier:
    """Verifies logins for a policy, and caches the provider's configuration and keys for five minutes.

    Raises:
        PolicyError: The policy has no login, or the extra `oidc` is not installed.
    """

    def __init__(self, policy: OperatorPolicy) -> None:
        if policy.login is None:
            raise PolicyError("The operator policy has no [login] section. Add one to accept logins.")
        if not all(map(importlib.util.find_spec, ("cryptography", "httpx", "jwt"))):
            raise PolicyError(
                "The operator policy has a login, which needs the extra `oidc`. Nothing was started. Install "
                "`rescind[oidc]`."
            )
        self._policy = policy
        self._login = policy.login
        self._configuration: dict[str, Any] = {}
        self._keys: list[dict[str, Any]] = []
        self._failure: str | None = None  # why the last fetch failed, or None if it succeeded
        self._fetched_at = -math.inf  # when the last fetch ended, even if it failed
        self._lock = asyncio.Lock()

    async def fetch_configuration(self) -> dict[str, Any]:
        """Return the provider's discovery document. Raise `ProofRejected` if the provider is unavailable."""
        await self._refresh(TIMINGS.login_keys_cache_seconds)
        return self._configuration

    async def fetch_endpoint(self, name: str) -> str:
        """Return a URL from the discovery document. Raise ValueError if it is missing or not secure."""
        return require_secure_url(str((await self.fetch_configuration()).get(name)))

    async def verify(self, id_token: str, *, nonce: str | None, now: datetime | None = None) -> Operator:
        """Return the operator whom an ID token identifies.

        Args:
            id_token: The token from the provider.
            nonce: The nonce of the login request. None skips that check, and must not be used for a decision.
            now: The time at which the token must be valid. Defaults to the current time.

        Raises:
            ProofRejected: The token is invalid or expired, the person is no operator, or the provider is unavailable.
        """
        claims = await self._decode(id_token)
        if nonce is not None and claims.get("nonce") != nonce:
            raise ProofRejected("the login was made for another decision")
        _require_current(claims, now or datetime.now(UTC))
        if claims.get("azp", self._login.client_id) != self._login.client_id:
            raise ProofRejected("the login was made for another application")
        name = self._read_name(claims)
        return self._policy.find_operator(
            name,
            self._read_groups(claims),
            groups_problem=_explain_missing_groups(claims, self._login.groups_claim),
        )

    def _read_name(self, claims: dict[str, Any]) -> str:
        """Return the person's name. Raise `ProofRejected` if it is unusable, or is an address marked as unverified."""
        name = claims.get(self._login.name_claim)
        if not isinstance(name, str) or not _is_usable_name(name):
            raise ProofRejected(
                f"the ID token has no usable claim {self._login.name_claim!r}; have the provider put it in ID "
                "tokens, not only in UserInfo, or change name_claim"
            )
        # `email_verified` is optional, and its value may be a string.
        is_email_verified = claims.get("email_verified", True) in (True, "true")
        if self._login.name_claim == "email" and not is_email_verified:
            raise ProofRejected(f"the provider has not verified the address {name}")
        return name

    def _read_groups(self, claims: dict[str, Any]) -> list[str]:
        """Return the groups in the token. The claim can hold a list or a single group, and only strings count."""
        groups: Any = claims.get(self._login.groups_claim or "")
        listed = cast("list[object]", groups if isinstance(groups, list) else [groups])
        return [group for group in listed if isinstance(group, str)]

    async def _decode(self, id_token: str) -> dict[str, Any]:
        """Return the token's claims if its signature, issuer and audience are valid. Its times are not checked."""
        import jwt  # noqa: PLC0415  (an optional dependency)

        try:
            header = jwt.get_unverified_header(id_token)
            if header.get("alg") not in _ALGORITHMS:
                raise ProofRejected("the ID token is not signed with a public-key algorithm")
            await self._refresh(TIMINGS.login_keys_cache_seconds)
            try:
                return self._decode_with_cached_keys(id_token, header)
            except jwt.InvalidSignatureError:  # the provider may have rotated its keys
                await self._refresh(TIMINGS.min_login_keys_refresh_seconds)
                return self._decode_with_cached_keys(id_token, header)
        except (jwt.PyJWTError, ValueError, TypeError, RecursionError) as error:
            raise ProofRejected(f"the ID token is not valid: {truncate_and_escape(str(error))}") from None

    def _decode_with_cached_keys(self, id_token: str, header: dict[str, Any]) -> dict[str, Any]:
        import jwt  # noqa: PLC0415  (an optional dependency)

        for key in self._list_candidate_keys(header):
            try:
                return jwt.decode(
                    id_token,
                    key,
                    algorithms=_ALGORITHMS,
                    audience=self._login.client_id,
                    issuer=self._login.issuer,
                    # Times are compared with the decision's, not with this worker's clock.
                    options={
                        "require": ["exp", "sub"],
                        "verify_exp": False,
                        "verify_iat": False,
                        "verify_nbf": False,
                    },
                )
            except jwt.InvalidSignatureError:
                continue
        raise jwt.InvalidSignatureError("no key of the provider signed it")

    def _list_candidate_keys(self, header: dict[str, Any]) -> list[jwt.PyJWK]:
        """Return the keys that may have signed a token. The standard makes `kid` and a key's `alg` optional."""
        import jwt  # noqa: PLC0415  (an optional dependency)

        keys: list[jwt.PyJWK] = []
        for key in self._keys:
            is_named = header.get("kid") in (None, key.get("kid"))
            is_for_signing = key.get("use", "sig") == "sig"
            has_same_algorithm = key.get("alg", header["alg"]) == header["alg"]
            if is_named and is_for_signing and has_same_algorithm:
                try:
                    keys.append(jwt.PyJWK(key, header["alg"]))
                except jwt.PyJWTError:  # a key of another type
                    continue
        return keys

    async def _refresh(self, max_age: float) -> None:
        """Fetch the configuration and the keys if they are older than `max_age` seconds.

        A failure is cached too, but only briefly. Until a fetch succeeds again, each call raises `ProofRejected`.
        """
        async with self._lock:
            if self._failure:
                max_age = TIMINGS.min_login_keys_refresh_seconds
            if time.monotonic() - self._fetched_at > max_age:
                self._failure = await self._fetch()
                self._fetched_at = time.monotonic()
        if self._failure:
            raise ProofRejected(
                f"cannot read the configuration of the login provider {self._login.issuer}: {self._failure}; try "
                "again, or sign with an SSH key"
            )

    async def _fetch(self) -> str | None:
        """Fetch the discovery document and the keys. Return why that failed, or None."""
        import httpx  # noqa: PLC0415  (an optional dependency)

        url = f"{self._login.issuer.rstrip('/')}/.well-known/openid-configuration"
        try:
            async with asyncio.timeout(TIMINGS.login_keys_fetch_seconds), httpx.AsyncClient() as client:
                configuration = (await client.get(url)).raise_for_status().json()
                if configuration["issuer"] != self._login.issuer:
                    return f"it calls itself {configuration['issuer']!r}"
                keys_url = require_secure_url(configuration["jwks_uri"])
                key_set = (await client.get(keys_url)).raise_for_status().json()
                # This raises for a malformed key set, so it comes before anything is cached.
                keys = [dict(key) for key in key_set["keys"]]
                self._configuration = configuration
                self._keys = keys
        except (httpx.HTTPError, TimeoutError, ValueError, KeyError, TypeError) as error:
            first_line = str(error).partition("\n")[0]
            return f"{type(error).__name__}: {first_line}"
        return None


def _is_usable_name(name: str) -> bool:
    return bool(name.strip()) and name.isprintable() and len(name) <= MAX_OPERATOR_NAME_CHARS


def _explain_missing_groups(claims: dict[str, Any], groups_claim: str | None) -> str:
    """Return why the token lacks the groups claim that the policy expects, or an empty string if nothing is missing."""
    if not groups_claim or groups_claim in claims:
        return ""
    # Entra ID signals too many groups with `hasgroups`, or by listing the claim among those that are stored elsewhere.
    elsewhere = claims.get("_claim_names")
    is_elsewhere = isinstance(elsewhere, dict) and (groups_claim in elsewhere or "groups" in elsewhere)
    if is_elsewhere or claims.get("hasgroups"):
        return (
            "The provider left the groups out of the ID token because there are too many (a group overage). Have it "
            "send only the groups that are assigned to this application"
        )
    return (
        f"The ID token has no claim {groups_claim!r}. To use groups from the provider, have it add that claim"
    )


def _require_current(claims: dict[str, Any], now: datetime) -> None:
    tolerance = CLOCK_TOLERANCE.total_seconds()
    starts = claims.get("nbf", 0)
    ends = claims["exp"]
    if not isinstance(starts, int | float) or not isinstance(ends, int | float):
        raise ProofRejected("the ID token is not valid: its times are not numbers")
    if not now.timestamp() < ends + tolerance:  # unlike `>=`, this also rejects an `exp` of NaN
        raise ProofRejected("the login has expired; log in again")
    if now.timestamp() < starts - tolerance:
        raise ProofRejected("the login is not valid yet; check the clocks of Temporal and the provider")
