"""Sagas are traced by the SDK's `OpenTelemetryPlugin`, as docs/monitoring.md describes."""

from collections import Counter

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from temporalio.client import Client, WorkflowFailureError
from temporalio.contrib.opentelemetry import OpenTelemetryPlugin, create_tracer_provider
from temporalio.worker import Worker

from rescind import RescindPlugin, get_saga_report
from tests.system.operations.deployment import Deployment
from tests.system.operations.traced_order import PAYMENTS, TracedOrder, charge_traced, refund_traced

pytestmark = pytest.mark.release

EXPECTED_SPANS = {
    "shop.charge": ("RunActivity:charge_traced", 1),
    "shop.lookup": ("RunActivity:find_traced", 2),
    "shop.refund": ("RunActivity:refund_traced", 1),
    "rescind.ledger.begin": ("StartActivity:charge_traced.step", 1),
    "rescind.ledger.undo_finish": ("StartActivity:charge_traced.undo", 1),
}
"""Each span's parent if the plugin adds Temporal's spans, and how often it occurs."""


@pytest.mark.parametrize(
    ("is_rescind_first", "add_temporal_spans"), [(True, True), (False, True), (False, False)]
)
async def test_rollback_is_one_trace_without_repeated_spans(
    deployment: Deployment, monkeypatch: pytest.MonkeyPatch, is_rescind_first: bool, add_temporal_spans: bool
) -> None:
    """The worker has no cache, so every workflow task replays the earlier ones."""
    exporter, provider = InMemorySpanExporter(), create_tracer_provider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)  # the public setter cannot be reverted
    settings = deployment.environment
    plugins = [
        RescindPlugin(ledger=settings["RESCIND_LEDGER_DSN"], sweeping=None, strict_sandbox=True),
        OpenTelemetryPlugin(add_temporal_spans=add_temporal_spans),
    ]
    client = await Client.connect(
        settings["TEMPORAL_ADDRESS"],
        namespace=settings["TEMPORAL_NAMESPACE"],
        plugins=plugins if is_rescind_first else plugins[::-1],
    )
    activities = [charge_traced, refund_traced]
    async with Worker(
        client, task_queue="traced", workflows=[TracedOrder], activities=activities, max_cached_workflows=0
    ):
        with trace.get_tracer(__name__).start_as_current_span("shop.request") as request:
            handle = await client.start_workflow(TracedOrder.run, id="order-17", task_queue="traced")
        with pytest.raises(WorkflowFailureError):
            await handle.result()
        assert (await get_saga_report(handle)).is_fully_undone
    assert not PAYMENTS

    spans = exporter.get_finished_spans()
    assert {span.context.trace_id for span in spans} == {request.get_span_context().trace_id}
    names = {span.context.span_id: span.name for span in spans}
    assert len(names) == len(spans)
    found = Counter((span.name, names[span.parent.span_id]) for span in spans if span.parent)
    for name, (parent, count) in EXPECTED_SPANS.items():
        assert found[name, parent if add_temporal_spans else "shop.order"] == count, name
