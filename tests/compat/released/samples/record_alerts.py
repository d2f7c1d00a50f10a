"""Record the JSON that the alert webhook receives for each kind of alert."""

import asyncio
import threading
from pathlib import Path
from typing import Any

from rescind.reconciliation import Alert, Question, Severity
from tests.compat.released.compare import format_json
from tests.rescind.alerts.test_url_channels import Hook, open_channel

_FINDING = Question(key="second-undo/refund#1", what="refunded twice", world="overpaid", to_do="check")
_SAGA = {"reference": "order", "saga": "order/run", "url": "https://console.invalid/saga"}
_STUCK = {"severity": Severity.CRITICAL, "group_key": "undo-failed/charge", **_SAGA}
_ALERTS = {
    "stuck": Alert(key="a", number=1, total=1, **_STUCK),
    "all-clear": Alert(key="b", number=0, **_STUCK),
    "sent once": Alert(key="c", number=1, total=1, severity=Severity.LOW, questions=[_FINDING], **_SAGA),
    "sweep": Alert(
        key="d", number=1, total=1, severity=Severity.HIGH, questions=[_FINDING], reference="sweep"
    ),
}


async def post_alert(alert: Alert) -> dict[str, Any]:
    """Return the body that a webhook receives. Its two texts for people may be reworded, so only their type is kept."""
    with Hook() as hook:
        threading.Thread(target=hook.handle_request, daemon=True).start()
        await open_channel("http://{}/", hook).send(alert)
    (body,) = hook.bodies
    return body | {name: type(body[name]).__name__ for name in ("headline", "text")}


def record_alerts(folder: Path) -> None:
    """Write each alert and its body to a release's folder."""
    samples = {
        name: {"alert": alert.model_dump(mode="json"), "body": asyncio.run(post_alert(alert))}
        for name, alert in _ALERTS.items()
    }
    (folder / "alert_webhook.json").write_text(format_json(samples) + "\n")
