"""The same with Rescind, as an application has it that keeps its activities: a line beside each, and a block."""

from temporalio import workflow

from rescind import Saga, undoable

with workflow.unsafe.imports_passed_through():
    from tests.rescind.testing.orders.by_hand import (
        SOON,
        TRIES,
        Order,
        book_courier,
        cancel_courier,
        charge,
        confirm,
        refund,
        release,
        reserve,
    )

undoable(reserve, undo=release, undo_if_unsure=True, idempotent=True, undo_idempotent=True, creates=True)
undoable(charge, undo=refund, undo_if_unsure=True, idempotent=True, undo_idempotent=True, creates=True)
undoable(
    book_courier,
    undo=cancel_courier,
    undo_args=lambda _, booking: [booking],
    idempotent=True,
    undo_idempotent=True,
    creates=True,
)


@workflow.defn
class PlaceOrder:
    """The same, and a block around its calls."""

    @workflow.run
    async def run(self, order: Order) -> None:
        async with Saga() as saga:
            for each in (reserve, charge, book_courier, confirm):
                await workflow.execute_activity(each, order, start_to_close_timeout=SOON, retry_policy=TRIES)
            await saga.commit()
