"""The workload with a 4 kB argument. As in an application, the sandbox imports this module again for each run."""

from datetime import timedelta

from temporalio import workflow

with workflow.unsafe.imports_passed_through():
    from benchmarks.orders import Line, Order, book_order, cancel_order
    from benchmarks.workloads import WorkloadInput
    from rescind import Saga, undoable
    from tests.compat.keywords import new_keywords

_LINE_COUNT = 50
_TIMEOUT = timedelta(seconds=10)

undoable(
    book_order,
    undo=cancel_order,
    idempotent=True,
    refused=["Refused"],
    **new_keywords(creates=True, undo_idempotent=True),
)


def _build_orders(params: WorkloadInput) -> list[Order]:
    lines = [Line(f"sku-{n:06}", f"Article number {n}", 1, 100 + n) for n in range(_LINE_COUNT)]
    return [
        Order(f"{workflow.info().workflow_id}-{number}", lines, request.seconds, request.fails)
        for number, request in enumerate(params.build_requests())
    ]


@workflow.defn
class OrdersWithUndoable:
    """The orders as a saga."""

    @workflow.run
    async def run(self, params: WorkloadInput) -> None:
        """Run the steps."""
        async with Saga() as saga:
            for order in _build_orders(params):
                await workflow.execute_activity(book_order, order, start_to_close_timeout=_TIMEOUT)
            await saga.commit()


@workflow.defn
class OrdersByHand:
    """The baseline: plain activities and a list of compensations."""

    @workflow.run
    async def run(self, params: WorkloadInput) -> None:
        """Run the steps."""
        done: list[Order] = []
        try:
            for order in _build_orders(params):
                await workflow.execute_activity(book_order, order, start_to_close_timeout=_TIMEOUT)
                done.append(order)
        except Exception:
            for order in reversed(done):
                await workflow.execute_activity(cancel_order, order, start_to_close_timeout=_TIMEOUT)
            raise
