"""Error classifier for the Stripe client, based on the HTTP status or the underlying connection error.

Sources: Stripe's API reference, "Errors" and "Idempotent requests" (a key still in use returns 409; a key reused with
other parameters returns 400 and has no effect). Stripe's `HTTPXClient` keeps the httpx error as the cause.
"""

import stripe

from rescind.evidence._classification import Evidence
from rescind.evidence._http_status import proves_status
from rescind.evidence.http import proves as http_proves


def proves(error: BaseException) -> Evidence | None:
    """Classify a Stripe client error for the request that raised it. Return None if it is inconclusive."""
    if not isinstance(error, stripe.StripeError):
        return None
    if error.http_status is not None:
        headers = {str(name).lower(): str(value) for name, value in (error.headers or {}).items()}
        return proves_status(error.http_status, headers)
    return http_proves(error.__cause__) if error.__cause__ is not None else None
