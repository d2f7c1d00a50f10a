"""The environment variables that point a program at the local servers."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rescind_dev.state import Description

CONFIGURED_BY = ("TEMPORAL_ADDRESS", "TEMPORAL_PROFILE", "TEMPORAL_CONFIG_FILE", "RESCIND_LEDGER_DSN")
"""Setting any of these variables turns discovery off."""


def settings(found: Description) -> dict[str, str]:
    """Return the variables from which workers, clients and the CLI read the Temporal address and ledger DSNs."""
    from rescind_dev import postgres  # noqa: PLC0415 - needs the `dev` extra

    port = found.services["postgres"].port
    secret = found.password
    return {
        "TEMPORAL_ADDRESS": found.services["temporal"].address,
        "TEMPORAL_NAMESPACE": "default",
        "RESCIND_LEDGER_DSN": postgres.dsn(port, postgres.LEDGER_LOGIN, secret, "ledger"),
        "RESCIND_LEDGER_ADMIN_DSN": postgres.dsn(port, postgres.ADMIN, secret, "ledger"),
    }
