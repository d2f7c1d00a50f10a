"""A sale, a subscription and a payout run, each with a deposit as its pivot. They use the bank in `transfer.py`."""

import asyncio
from contextlib import suppress
from datetime import timedelta

from temporalio import workflow
from temporalio.exceptions import ActivityError, ApplicationError

from rescind import Saga
from transfer import call, deposit, send_receipt, withdraw


@workflow.defn
class Sale:
    is_cancelled = False

    @workflow.signal
    def cancel(self) -> None:
        self.is_cancelled = True

    @workflow.run
    async def run(self, customer: str, seller: str) -> None:
        async with Saga(pivot=deposit, approved=[deposit, send_receipt]) as saga:
            await call(withdraw, customer, 50)
            await call(withdraw, customer, 30)
            if self.is_cancelled:
                raise ApplicationError("the customer cancelled")
            await call(deposit, seller, 27)  # the pivot
            await call(deposit, "ada", 3)
            await call(deposit, customer, 50)
            with suppress(ActivityError):
                async with saga.savepoint():
                    await call(send_receipt, customer)
            await saga.commit(final=True)


@workflow.defn
class Subscription:
    @workflow.run
    async def run(self, customer: str, months: list[str]) -> None:
        async with Saga(key=months[0], once=True, pivot=deposit, approved=[deposit]) as saga:
            await call(withdraw, customer, 5)
            await call(deposit, "ada", 5)
            await saga.commit(final=True)
        if months[1:]:
            await workflow.sleep(timedelta(days=30))
            workflow.continue_as_new(args=[customer, months[1:]])


@workflow.defn
class PayoutRun:
    @workflow.run
    async def run(self, amounts: dict[str, int]) -> list[str]:
        return await asyncio.gather(*(self.pay(*item) for item in amounts.items()))

    async def pay(self, seller: str, amount: int) -> str:
        try:
            async with Saga(key=seller, once=True, pivot=deposit, approved=[deposit]) as saga:
                await call(withdraw, "ada", amount)
                await call(deposit, seller, amount)
                await saga.commit(final=True)
        except ActivityError:
            return f"{seller}: rolled back"
        except ApplicationError as error:
            return f"{seller}: {error.type}"
        return f"{seller}: paid"
