"""A compensation that the workflow calls itself runs once."""

import pytest
from temporalio.exceptions import ApplicationError

from rescind import Saga
from tests.rescind.steps.app import App, call, in_saga
from tests.rescind.steps.bank import Bank


@pytest.mark.parametrize("fail", [True, False])
async def test_inside_the_block(app: App, fail: bool) -> None:
    async def body() -> str:
        first = await call("charge", "ada")
        await call("charge", "bob")
        return await call("refund", first, "own")

    bank = Bank()
    bank.declare()
    async with app.serve(*bank.activities):
        assert await app.run(in_saga(body, fail=fail)) == ("Later" if fail else "refunded")
    remaining = [payment[:3] for payment in bank.payments]
    assert (remaining, bank.refunds) == (([], ["own", "rollback"]) if fail else (["bob"], ["own"]))


@pytest.mark.parametrize(("key", "error"), [(None, ApplicationError), ("order", ValueError)])
async def test_after_the_block(app: App, key: str | None, error: type[Exception]) -> None:
    async def body() -> None:
        try:
            async with Saga(key=key):
                payment = await call("charge", "ada")
                raise error("no courier")
        except error:
            await call("refund", payment, "own")
            await call("refund", "another payment", "unrelated")

    bank = Bank()
    bank.declare()
    async with app.serve(*bank.activities):
        assert await app.run(body) is None
    assert (bank.payments, bank.refunds) == ({}, ["rollback", "unrelated"])


async def test_after_a_savepoint(app: App) -> None:
    async def body() -> None:
        async with Saga() as saga:
            try:
                async with saga.savepoint():
                    payment = await call("charge", "ada")
                    raise ApplicationError("no courier")
            except ApplicationError:
                await call("refund", payment, "own")
            await saga.commit()

    bank = Bank()
    bank.declare()
    async with app.serve(*bank.activities):
        assert await app.run(body) is None
    assert (bank.payments, bank.refunds) == ({}, ["rollback"])
