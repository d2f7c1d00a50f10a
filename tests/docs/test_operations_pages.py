"""The samples in the runbook and in the pages on monitoring and security work as documented."""

import json
import os
import runpy
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import httpx
import pytest

from rescind.identity import OperatorPolicy, ProofRejected
from rescind.reconciliation import Alert, Severity
from rescind_dev.ports import LOOPBACK, any_free
from tests.docs.pages import find_blocks, run_python, write_files

SCRAPE_OWN_METRIC = """
import sys
import httpx
Runtime.default().metric_meter.create_counter("sample").add(1)
print(httpx.get(f"http://{sys.argv[1]}/metrics", trust_env=False, timeout=60).text)
"""


def test_metrics_sample_serves_default_runtimes_metrics(tmp_path: Path) -> None:
    [(_, code)] = find_blocks("docs/monitoring.md", "file")
    address = f"{LOOPBACK}:{any_free()}"
    program = code.replace("127.0.0.1:9464", address) + SCRAPE_OWN_METRIC
    assert "# TYPE sample counter" in run_python(tmp_path, dict(os.environ), "-c", program, address)


async def test_pager_sample_posts_alert_and_raises_on_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only a channel that raises is retried."""
    statuses, received = [503, 204], []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            received.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(statuses.pop(0))
            self.end_headers()

    write_files("docs/runbook.md", tmp_path)
    pager = runpy.run_path(str(tmp_path / "pager.py"))["Pager"]()
    alert = Alert(key="order-17/1", number=1, severity=Severity.HIGH, reference="Order 17")
    with HTTPServer((LOOPBACK, 0), Handler) as server:
        monkeypatch.setenv("PAGER_URL", f"http://{LOOPBACK}:{server.server_port}")
        monkeypatch.setenv("no_proxy", LOOPBACK)
        threading.Thread(target=server.serve_forever).start()
        try:
            with pytest.raises(httpx.HTTPStatusError):
                await pager.send(alert)
            await pager.send(alert)
        finally:
            server.shutdown()
    assert received == [{"dedup_key": alert.key, "text": alert.text}] * 2


def test_policy_sample_limits_finance_to_payments(tmp_path: Path) -> None:
    write_files("docs/security.md", tmp_path)
    policy = OperatorPolicy.load(tmp_path / "operators.toml")
    assert policy
    anna, ben = (policy.find_operator(f"{name}@example.com") for name in ("anna", "ben"))
    policy.require_permission(anna, ["payments.charge", "email.send"])
    policy.require_permission(ben, ["payments.charge"])
    with pytest.raises(ProofRejected, match="oncall"):
        policy.require_permission(ben, ["email.send"])
