"""A workflow's own partial refund is not the undo of the payment."""

import pytest
from temporalio import activity

from rescind import Saga, undoable
from tests.rescind.steps.app import BODIES, App, RunBody, call, in_saga


@pytest.mark.parametrize(
    ("amount", "where", "expected"),
    [
        (10, "block", [10, 90]),
        ("10", "block", [10, 90]),
        (100, "block", [100]),
        (10, "after the undo", [100]),
        pytest.param(10, "child", [10, 90], marks=pytest.mark.slow),
    ],
)
async def test_the_rest_is_refunded(app: App, amount: int | str, where: str, expected: list[int]) -> None:
    refunds: list[int] = []

    @activity.defn
    async def pay(cents: int) -> str:
        return f"payment of {cents}"

    @activity.defn
    async def refund(_payment: str, cents: int | str | None = None) -> None:
        refunds.append(100 - sum(refunds) if cents is None else int(cents))

    async def body() -> None:
        async with Saga() as saga:
            step = saga.child(RunBody.run, None, id=app.queue) if where == "child" else call(pay, 100)
            payment = await step
            if where != "after the undo":
                await call(refund, payment, amount)
            await saga.rollback()
        if where == "after the undo":
            await call(refund, payment, amount)

    BODIES[app.queue] = in_saga(lambda: call(pay, 100))
    undoable(pay, undo=refund, undo_args=lambda _, payment: [payment])
    async with app.serve(pay, refund):
        assert await app.run(body) is None
    assert refunds == expected
