"""Metrics, spans and alert rules, from real sagas and with a real Prometheus."""

import asyncio
import re
import shutil
import signal
import subprocess
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

import httpx
import psycopg
import pytest
import yaml
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from temporalio.client import Client
from temporalio.contrib.opentelemetry import TracingInterceptor
from temporalio.runtime import PrometheusConfig, Runtime, TelemetryConfig

from rescind._core._timings import TIMINGS
from rescind_dev._temporary import _start_server, _stop_server
from rescind_dev.ports import LOOPBACK, answers, any_free
from rescind_dev.processes import Program
from tests.compat.discovery import ROOT
from tests.docs.pages import text
from tests.rescind.encryption import vault
from tests.rescind.sagas import until
from tests.system.operations.deployment import QUEUE, Deployment

pytestmark = pytest.mark.ci

RULES = ROOT / "deploy/prometheus/rules.yml"
PAGE = text("docs/monitoring.md")

needs_prometheus = pytest.mark.skipif(not shutil.which("promtool"), reason="Prometheus is not installed")


@needs_prometheus
def test_each_rule_has_a_passing_test_and_a_runbook_entry() -> None:
    tests = RULES.with_name("rules_test.yml")
    subprocess.run([shutil.which("promtool"), "test", "rules", tests], check=True)
    cases = [case for test in yaml.safe_load(tests.read_text())["tests"] for case in test["alert_rule_test"]]
    alerts = re.findall(r"alert: (\w+)", RULES.read_text())
    assert (
        alerts
        == [case["alertname"] for case in cases if "exp_alerts" in case]
        == re.findall(r"### (\w+)", PAGE)
    )


def serve_metrics() -> tuple[Runtime, str]:
    address = f"{LOOPBACK}:{any_free()}"
    return Runtime(telemetry=TelemetryConfig(metrics=PrometheusConfig(address))), address


@contextmanager
def run_prometheus(folder: Path, target: str) -> Generator[str]:
    """Run Prometheus with the documented configuration and the unchanged rules, and yield its query URL."""
    shutil.copy(RULES, folder)
    config = PAGE.split("```yaml")[1].split("```")[0].replace("127.0.0.1:9464", target)
    (folder / "config.yml").write_text(config + "global: {scrape_interval: 1s, evaluation_interval: 1s}")

    def build_program() -> Program:
        port = any_free()
        command = [shutil.which("prometheus"), f"--config.file={folder}/config.yml"]
        command += [f"--storage.tsdb.path={folder}/data", f"--web.listen-address={LOOPBACK}:{port}"]
        return Program("prometheus", command, port, lambda: answers(port), {})

    server = _start_server(build_program, folder / "log")
    try:
        yield f"http://{LOOPBACK}:{server.program.port}/api/v1/query"
    finally:
        _stop_server(server, signal.SIGKILL)


async def run_sagas(client: Client, *scripts: str) -> None:
    runs = (
        client.execute_workflow(vault.Deposits.run, script.split(), id=f"PLANTED {script}", task_queue=QUEUE)
        for script in scripts
    )
    await asyncio.gather(*runs, return_exceptions=True)


@pytest.mark.release
@needs_prometheus
async def test_stuck_saga_fires_an_alert(
    deployment: Deployment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The alert ends when the step is resolved. Replays count nothing twice, and no label has an ID or a value."""
    monkeypatch.setattr(TIMINGS, "gauge_interval_seconds", 0.5)
    runtime, address = serve_metrics()
    alert = 'ALERTS{alertname="RescindStepUnresolved", alertstate="firing"}'

    async def wait_for(query: str) -> None:
        async def has_result() -> bool:
            response = await http.get(url, params={"query": query})
            return response.is_success and bool(response.json()["data"]["result"])

        await until(has_result)

    with run_prometheus(tmp_path, address) as url:
        async with (
            deployment.run_worker(vault.Deposits, runtime=runtime) as client,
            httpx.AsyncClient(trust_env=False, timeout=30) as http,
        ):
            await wait_for(f"rescind_ledger_up == 1 unless on () {alert}")
            await run_sagas(client, "ok conflict rejected")
            await wait_for(alert)
            await wait_for('rescind_step_attempts{activity_type="deposit", outcome="applied"} == 2')
            await wait_for('rescind_step_attempts{outcome="rejected"} == 1')
            await wait_for('count(rescind_compensation_attempts{outcome=~"undone|conflict"} == 1) == 2')
            await wait_for('rescind_ledger_call_milliseconds_bucket{operation="begin", le=~"500(.0)?"}')
            await deployment.cli("waive", "PLANTED ok conflict rejected", "conflict#1", "--note", "accepted")
            await wait_for(f"rescind_steps_stuck == 0 unless on () {alert}")

            with psycopg.connect(
                deployment.environment["RESCIND_LEDGER_ADMIN_DSN"], autocommit=True
            ) as admin:
                admin.execute("revoke usage on schema rescind from worker")
                await wait_for('ALERTS{alertname="RescindLedgerUnavailable"}')
                await wait_for('ALERTS{alertname="RescindLedgerErrors"}')
                admin.execute("grant usage on schema rescind to worker")
            await wait_for("rescind_ledger_up == 1")
            exposed = (await http.get(f"http://{address}/metrics")).text

    assert not re.findall("HIDDEN|PLANTED", exposed)
    names = set(re.findall(r"# TYPE (rescind_\w+)", exposed))
    assert names == set(re.findall(r"`(rescind_\w+)`", PAGE))
    assert names >= {name.removesuffix("_bucket") for name in re.findall(r"rescind_\w+", RULES.read_text())}


@pytest.mark.release
async def test_ledger_spans_nest_under_activities_and_leak_no_data(
    deployment: Deployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ledger spans are children of activities and hold no data. In all spans, errors are masked."""
    exporter, provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)  # the public setter cannot be reverted
    async with deployment.run_worker(vault.Deposits, interceptors=[TracingInterceptor()]) as client:
        await run_sagas(client, "ok", "card conflict rejected", "unknown", "ok fail", "read fail")

    spans = {span.context.span_id: span for span in exporter.get_finished_spans()}
    calls = [span for span in spans.values() if span.name.startswith("rescind.ledger.")]
    assert {(spans[span.parent.span_id].name, span.name) for span in calls} >= {
        ("RunActivity:deposit", "rescind.ledger.begin"),
        ("RunActivity:deposit", "rescind.ledger.remember"),
        ("RunActivity:refund_deposit", "rescind.ledger.undo_finish"),
    }
    assert not [span.name for span in calls if "PLANTED" in span.to_json()]
    assert any("PLANTED-error" in span.to_json() for span in spans.values())
    assert any("PLANTED-failure" in span.to_json() for span in spans.values())
    leaks = {
        (span.name, leak)
        for span in spans.values()
        for leak in re.findall(r".{0,80}HIDDEN-\w+", span.to_json())
    }
    assert leaks == set()
