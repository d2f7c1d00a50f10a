"""Identifies the Stripe account and mode of the worker's API key."""

import re

import stripe

from rescind.evidence import before_writing
from rescind.evidence.stripe import proves
from rescind.tools._system_names import format_address
from rescind.tools.stripe._client import get_api_base, get_api_key, stripe_client

_ACCOUNT_ID_PATTERN = re.compile(r"\bacct_[A-Za-z0-9]+(?![\w*])")
_UNAVAILABLE_STATUSES = (400, 403, 404, 405, 501)
"""A restricted key may not read its account, and imitations of Stripe lack the endpoint."""

_accounts_by_configuration: dict[tuple[str, str], str] = {}


async def identify_account(_: object) -> str:
    """Return the account and mode, which stay the same when the key is rotated. Stripe is asked once for each key."""
    base = get_api_base()
    key = get_api_key()
    configuration = (base, key)
    mode = "live" if "_live_" in key else "test"
    account = _accounts_by_configuration.get(configuration) or await _fetch_account_id()
    if account is None:
        return f"an unidentified Stripe account at {format_address(base)} ({mode} mode)"
    _accounts_by_configuration[configuration] = account
    return f"the Stripe account {account} ({mode} mode)"


async def _fetch_account_id() -> str | None:
    async with stripe_client() as client:
        with before_writing(proves):
            try:
                return (await client.v1.accounts.retrieve_current_async()).id
            except stripe.StripeError as error:
                if error.http_status not in _UNAVAILABLE_STATUSES:
                    raise
                # The rejection of a restricted key names its account, in the message or the link to the request log.
                match = _ACCOUNT_ID_PATTERN.search(str(error.json_body))
                return match[0] if match else None
