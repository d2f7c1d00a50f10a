"""A sandboxed saga whose workflow, activities and lookup each open a span of their own."""

from datetime import timedelta

from opentelemetry import trace
from temporalio import activity, workflow
from temporalio.exceptions import ApplicationError

from rescind import Saga, idempotency_key, undoable

PAYMENTS: set[str] = set()


@activity.defn
async def charge_traced(order: str) -> str:
    with trace.get_tracer(__name__).start_as_current_span("shop.charge"):
        PAYMENTS.add(idempotency_key())
        return idempotency_key()


async def find_traced() -> str | None:
    with trace.get_tracer(__name__).start_as_current_span("shop.lookup"):
        return idempotency_key() if idempotency_key() in PAYMENTS else None


@activity.defn
async def refund_traced(payment: str) -> None:
    with trace.get_tracer(__name__).start_as_current_span("shop.refund"):
        PAYMENTS.discard(payment)


undoable(charge_traced, undo=refund_traced, lookup=find_traced, idempotent=True)


@workflow.defn
class TracedOrder:
    """Charges an order, and then fails."""

    @workflow.run
    async def run(self) -> None:
        assert workflow.unsafe.in_sandbox()
        with trace.get_tracer(__name__).start_as_current_span("shop.order"):
            async with Saga():
                timeout = timedelta(minutes=1)
                await workflow.execute_activity(charge_traced, "17", start_to_close_timeout=timeout)
                raise ApplicationError("out of stock")
