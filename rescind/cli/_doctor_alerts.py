"""The messages that `doctor --test-alert` sends."""

import secrets

from rescind._core.alerts._models import (
    Alert,
    AlertConfig,
    Severity,
    SweepFinding,
    resolve_console_url,
)
from rescind._core.protocol._keys import provider_key


def build_test_alerts() -> dict[str, Alert]:
    """Return a test alert and its all-clear by name. The random reference gives them an incident of their own.

    Raises:
        ValueError: `RESCIND_CONSOLE_URL` is malformed.
    """
    reference = f"[TEST {secrets.token_hex(3)}] Rescind's test alert"
    all_clear = Alert(
        key=provider_key(f"{reference}/0"),
        number=0,
        severity=Severity.HIGH,
        reference=reference,
        group_key="test",
    )
    all_clear = AlertConfig(console_url=resolve_console_url(None)).add_link(all_clear, None)
    finding = SweepFinding(
        key="test",
        what="this is only a test of the alert channels",
        world="no saga is affected",
        to_do="none. An all-clear follows.",
    )
    fields = {"key": provider_key(f"{reference}/1"), "number": 1, "total": 1, "questions": [finding]}
    return {"test alert": all_clear.model_copy(update=fields), "all-clear": all_clear}
